//! Checks for destinations that are missing, or that would accept messages and drop them.

use super::senders::Senders;
use crate::{
    broker::Product,
    connection::RESPONSE_TIMEOUT,
    fault::{BUSY_BACKOFF, Fault, Kind, Result},
};
use outbox_core::{SetupRisk, publish::PublishError};

const UNUSABLE: &str = "destination-unusable";

pub(crate) async fn risks(
    senders: &Senders,
    destinations: &[String],
) -> std::result::Result<Vec<SetupRisk>, PublishError> {
    let mut risks = Vec::new();
    for destination in destinations {
        match risks_of(senders, destination).await {
            Ok(found) => risks.extend(found),
            Err(fault) if risks.is_empty() => return Err(PublishError::unavailable(fault.text)),
            // Return the risks found so far: they stop a relay from starting, whereas an error wouldn't.
            Err(_) => break,
        }
    }
    Ok(risks)
}

async fn risks_of(senders: &Senders, name: &str) -> Result<Vec<SetupRisk>> {
    if let Some(risk) = mistake_in_settings(senders, name) {
        return Ok(vec![risk.fatal()]);
    }
    // Retry, because the connection may have been idle for too long, or the namespace may be busy.
    for _ in 0..2 {
        match risks_in_broker(senders, name).await {
            Err(Fault { kind: Kind::Ended, .. }) => {}
            Err(Fault { kind: Kind::Busy, .. }) => tokio::time::sleep(BUSY_BACKOFF).await,
            result => return result,
        }
    }
    risks_in_broker(senders, name).await
}

fn mistake_in_settings(Senders { broker, destinations, .. }: &Senders, name: &str) -> Option<SetupRisk> {
    let subscriptions = destinations.subscriptions(name);
    let mut names = [name].into_iter().chain(subscriptions.unwrap_or_default().iter().map(String::as_str));
    if let Some(fault) = names.find_map(|name| broker.check_name(name).err()) {
        return Some(SetupRisk::new(UNUSABLE, name, fault.text, "correct it"));
    }
    let entity = broker.entity.as_ref().filter(|entity| !entity.eq_ignore_ascii_case(name))?;
    let fix = "publish there, or use a connection string without `EntityPath`";
    Some(SetupRisk::new(UNUSABLE, name, format!("the connection string is only for {entity:?}"), fix))
}

async fn risks_in_broker(senders: &Senders, name: &str) -> Result<Vec<SetupRisk>> {
    let Senders { broker, destinations, .. } = senders;
    let send = async {
        let connection = senders.connection().await?;
        let node = destinations.node(broker, name);
        let _renewal = connection.authorize(&node).await?;
        let attached = connection.sender(&node, 0).await?;
        // A broker can accept a link, and then immediately detach it with an error.
        connection.await_response(RESPONSE_TIMEOUT, attached.link.close()).await.map(|()| connection)
    };
    let connection = match send.await {
        Ok(connection) => connection,
        // A disabled destination is an outage, which each publish reports. It can end at any time, so still check the
        // subscriptions.
        Err(Fault { kind: Kind::Disabled, .. }) => senders.connection().await?,
        Err(fault) => return Ok(vec![fatal_risk(fault, name, "it")?]),
    };
    let mut risks = Vec::new();
    if broker.product == Product::ServiceBus && destinations.subscriptions(name).is_none() {
        let problem = "it could be a topic, which accepts and drops what no subscription takes";
        let fix = format!("call `.queue({name:?})` or `.topic({name:?}, SUBSCRIPTION)` on the client");
        risks.push(SetupRisk::new("topic-undeclared", name, problem, fix));
    }
    for subscription in destinations.subscriptions(name).unwrap_or_default() {
        let node = broker.subscription(name, subscription);
        let receive = async {
            let _renewal = connection.authorize(&node).await?;
            connection.probe(&node).await
        };
        match receive.await {
            // These errors prove that the subscription exists. A disabled one still stores the messages of its topic.
            Ok(())
            | Err(Fault {
                kind: Kind::NeedsSessions | Kind::Forwards | Kind::ConsumerLimit | Kind::Disabled,
                ..
            }) => {}
            Err(Fault { kind: Kind::Denied, text }) => {
                let problem =
                    format!("its subscription {subscription:?} can't be checked with this login: {text}");
                let fix = "check the login, and allow it to receive from the subscription";
                risks.push(SetupRisk::new("topic-unchecked", name, problem, fix));
            }
            Err(fault) => risks.push(fatal_risk(fault, name, &format!("its subscription {subscription:?}"))?),
        }
    }
    Ok(risks)
}

/// Converts a fault that needs an operator into a risk of the destination `name`, and returns any other fault as the error.
/// `what` names the node.
fn fatal_risk(fault: Fault, name: &str, what: &str) -> Result<SetupRisk> {
    let (code, problem, fix) = match fault.kind {
        Kind::Missing => (
            "destination-missing",
            "doesn't exist",
            "create it. For a topic, call `.topic(NAME, SUBSCRIPTION)` on the client",
        ),
        Kind::Denied => {
            (UNUSABLE, "can't be used with this login", "check the login, and allow it to send to it")
        }
        Kind::NotAllowed => {
            (UNUSABLE, "can't be used", "check its name, and whether it is a queue or a topic")
        }
        _ => return Err(fault),
    };
    Ok(SetupRisk::new(code, name, format!("{what} {problem}: {}", fault.text), fix).fatal())
}
