//! Reads the settings of a RabbitMQ queue from the server's management node, which needs no plugin.

use crate::{
    broker::Node,
    connection::{Connection, RESPONSE_TIMEOUT},
    fault::{Fault, Kind, Result},
    wire::{LINK_PAIR, Property, Sections, text},
};
use fe2o3_amqp::{
    Receiver, Sender, Session,
    types::{
        definitions::{Fields, SenderSettleMode::Settled},
        messaging::{Batch, Data, Message, Properties},
        primitives::Value,
    },
};
use outbox_core::{SetupRisk, spi::rabbitmq_queue_risks};

const MANAGEMENT_NODE: &str = "/management";

pub(super) async fn of_queue(connection: &Connection, queue: &Node) -> Result<Vec<SetupRisk>> {
    let mut session = connection.begin(Session::builder()).await?;
    let paired = Fields::from_iter([("paired".into(), Value::Bool(true))]);
    let requests = Sender::builder().name(LINK_PAIR[0]).source("outbox").target(MANAGEMENT_NODE);
    let responses = Receiver::builder().name(LINK_PAIR[1]).source(MANAGEMENT_NODE).target("outbox");
    let request = Properties::builder().message_id(0_u64).subject("GET").to(&*queue.address).reply_to("$me");
    let exchange = Box::pin(async {
        let requests = requests.sender_settle_mode(Settled).properties(paired.clone());
        let mut requests = requests.attach(&mut session).await?;
        let mut responses =
            responses.sender_settle_mode(Settled).properties(paired).attach(&mut session).await?;
        requests.send(Message::builder().properties(request.build()).value(Value::Null).build()).await?;
        Ok::<_, Fault>(Sections::joined(responses.recv::<Batch<Data>>().await?.into_body()))
    });
    let response = match connection.await_response(RESPONSE_TIMEOUT, exchange).await {
        Err(Fault { kind: Kind::Denied, text }) => {
            return Ok(vec![SetupRisk::new("queue-unchecked", &queue.name, text, "grant that permission")]);
        }
        response => response?,
    };
    let response = Sections::of(&response);
    match response.property(Property::Subject).map(text).as_deref() {
        Some("200") => {
            Ok(rabbitmq_queue_risks(&queue.name, &response.body_with("arguments").collect(), false))
        }
        Some("404") => Err(Fault::new(Kind::Missing, String::from_utf8_lossy(&response.body))),
        _ => Err(Fault::other(String::from_utf8_lossy(&response.body))),
    }
}
