//! Declares queues, and discovers their settings.

use crate::link::{Link, LinkError};
use amq_protocol::{
    protocol::{
        AMQPClass as Class, exchange,
        queue::{AMQPMethod as Method, Bind, Declare, DeclareOk},
    },
    types::{AMQPValue, FieldTable, ShortString},
};
use std::collections::BTreeMap;

pub(crate) const ACCESS_REFUSED: u16 = 403;
pub(crate) const NOT_FOUND: u16 = 404;
pub(crate) const RESOURCE_LOCKED: u16 = 405;
pub(crate) const PRECONDITION_FAILED: u16 = 406;

/// The maximum number of declarations that are tried to discover a queue's settings. It exceeds the number of arguments
/// that a queue can have.
const MAX_GUESSES: usize = 30;

pub(crate) async fn declare(link: &mut Link, request: Declare) -> Result<DeclareOk, LinkError> {
    match link.call(Class::Queue(Method::Declare(request))).await? {
        Class::Queue(Method::DeclareOk(state)) => Ok(state),
        _ => Err(LinkError::Lost("RabbitMQ has answered another request".to_owned())),
    }
}

/// Fetches a queue's message and consumer counts with a passive declaration.
pub(crate) async fn state(link: &mut Link, queue: &ShortString) -> Result<DeclareOk, LinkError> {
    declare(link, Declare { queue: queue.clone(), passive: true, ..Declare::default() }).await
}

/// Returns the declaration that this crate recommends: a durable quorum queue with practically no delivery limit.
pub(crate) fn recommended(queue: &ShortString) -> Declare {
    let mut arguments = FieldTable::default();
    arguments.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
    // By default, RabbitMQ 4 deletes a message after 20 redeliveries, which consumer restarts can cause.
    arguments.insert("x-delivery-limit".into(), AMQPValue::LongInt(i32::MAX));
    Declare { queue: queue.clone(), durable: true, arguments, ..Declare::default() }
}

/// Creates an exchange, and a queue that gets all of its messages.
pub(crate) async fn create(
    link: &mut Link,
    exchange: ShortString,
    queue: &ShortString,
) -> Result<(), LinkError> {
    let topic = exchange::Declare {
        exchange: exchange.clone(),
        kind: "topic".into(),
        durable: true,
        ..Default::default()
    };
    link.call(Class::Exchange(exchange::AMQPMethod::Declare(topic))).await?;
    declare(link, recommended(queue)).await?;
    let bind = Bind { queue: queue.clone(), exchange, routing_key: "#".into(), ..Bind::default() };
    link.call(Class::Queue(Method::Bind(bind))).await.map(drop)
}

/// Discovers the settings of an existing queue. Returns `None` if the login may not configure the queue, or if the
/// server's error text is truncated.
///
/// AMQP has no request for a queue's settings. But when a queue is redeclared with different settings, the server
/// changes nothing and reports the first difference. So `guess` is corrected until the server accepts it.
pub(crate) async fn settings(link: &mut Link, mut guess: Declare) -> Result<Option<Declare>, LinkError> {
    for _ in 0..MAX_GUESSES {
        match declare(link, guess.clone()).await {
            Ok(_) => return Ok(Some(guess)),
            Err(LinkError::Refused(_, text)) if correct(&mut guess, &text).is_some() => {}
            Err(LinkError::Refused(..)) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// Updates `guess` with the actual setting that the server's error reports, or returns `None` if the error can't be
/// parsed. It has the form
/// `inequivalent arg 'x-expires' for …: received none but current is the value '9' of type 'signedint'`.
fn correct(guess: &mut Declare, refusal: &str) -> Option<()> {
    let (name, rest) = refusal.split_once("inequivalent arg '")?.1.split_once('\'')?;
    let current: Vec<_> = rest.split_once(" but current is ")?.1.split('\'').collect();
    let value = match current[..] {
        ["none"] => None,
        [_, text, _, "longstr", ""] => Some(AMQPValue::LongString(text.into())),
        [_, text, ""] | [_, text, _, _, ""] => Some(match (text.parse(), text.parse()) {
            (Ok(number), _) => AMQPValue::LongLongInt(number),
            (_, Ok(flag)) => AMQPValue::Boolean(flag),
            _ => AMQPValue::LongString(text.into()),
        }),
        _ => return None,
    };
    match name {
        "durable" => guess.durable = !guess.durable,
        "auto_delete" => guess.auto_delete = !guess.auto_delete,
        _ => {
            let mut arguments = guess.arguments.inner().clone();
            arguments.remove(name);
            arguments.extend(ShortString::try_new(name).ok().zip(value));
            guess.arguments = arguments.into();
        }
    }
    Some(())
}

/// Returns the settings that [`settings`] has discovered as text.
pub(crate) fn as_text(queue: &Declare) -> BTreeMap<String, String> {
    let text = |value: &AMQPValue| match value {
        AMQPValue::LongString(text) => text.to_string(),
        AMQPValue::LongLongInt(number) => number.to_string(),
        AMQPValue::LongInt(number) => number.to_string(),
        _ => String::new(),
    };
    let arguments = queue.arguments.inner().iter().map(|(name, value)| (name.to_string(), text(value)));
    let flags = [("durable", queue.durable), ("auto_delete", queue.auto_delete)];
    arguments.chain(flags.map(|(name, flag)| (name.to_owned(), flag.to_string()))).collect()
}
