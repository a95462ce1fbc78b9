//! Declares queues, and finds those that lose messages.

use crate::link::{Link, LinkError};
use amq_protocol::{
    protocol::{
        AMQPClass as Class, exchange,
        queue::{AMQPMethod as Method, Bind, Declare, DeclareOk},
    },
    types::{AMQPValue, FieldTable, ShortString},
};

pub(crate) const ACCESS_REFUSED: u16 = 403;
pub(crate) const NOT_FOUND: u16 = 404;
pub(crate) const RESOURCE_LOCKED: u16 = 405;
pub(crate) const PRECONDITION_FAILED: u16 = 406;

/// The lowest `x-delivery-limit` that is accepted. Each restart or reconnection of a consumer that can't store uses one delivery, so
/// this outlasts a day with one every ten seconds.
const MIN_DELIVERY_LIMIT: i64 = 10_000;

const DEFAULT_LIMIT: (&str, &str) = (
    "it has no `x-delivery-limit`, so RabbitMQ deletes a message that this service fails to store in 20 redeliveries. Policies are \
     invisible to a consumer, so accept the queue if one sets a high `delivery-limit` or a `dead-letter-exchange`",
    "otherwise create it with a limit of 2147483647 or with an `x-dead-letter-exchange`",
);

/// Of an argument and a policy, the lower limit applies.
const LOW_LIMIT: (&str, &str) = (
    "its `x-delivery-limit` deletes messages that this service repeatedly fails to store, and no policy can raise it. Policies are \
     invisible to a consumer, so accept the queue if one sets a `dead-letter-exchange`",
    "otherwise create it with a limit of 2147483647 or with an `x-dead-letter-exchange`",
);

pub(crate) const UNKNOWN: (&str, &str) = (
    "its settings can't be read, and since RabbitMQ 4 a quorum queue deletes a message after 20 redeliveries by default",
    "give the login the permission to configure the queue, shorten a very long name, or check its arguments and policies yourself",
);

/// The maximum number of declarations that are tried to discover a queue's settings. It exceeds the number of arguments
/// that a queue can have.
const MAX_GUESSES: usize = 30;

pub(crate) const STREAM: (&str, &str) = (
    "its `x-queue-type` is `stream`, so it skips what arrives while this service is away",
    "bind a quorum queue instead",
);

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

/// Whether the server limits the deliveries of a quorum queue that has no `x-delivery-limit`.
pub(crate) fn has_default_limit(link: &Link) -> bool {
    link.version.is_none_or(|major| major >= 4)
}

/// Returns how a queue can silently lose messages, and the remedy, or `None` if no risk is found.
pub(crate) fn loss_risk(queue: &Declare, has_default_limit: bool) -> Option<(&'static str, &'static str)> {
    let has = |name: &str| queue.arguments.contains_key(name);
    let is = |name: &str, value: &str| {
        queue.arguments.inner().get(name) == Some(&AMQPValue::LongString(value.into()))
    };
    // A quorum queue treats `reject-publish-dlx` like `drop-head`.
    let rejects = is("x-overflow", "reject-publish")
        || (is("x-overflow", "reject-publish-dlx") && !is("x-queue-type", "quorum"));
    let limit_risk = match queue.arguments.inner().get("x-delivery-limit") {
        // A negative limit means none.
        Some(limit) => matches!(limit, AMQPValue::LongLongInt(0..MIN_DELIVERY_LIMIT)).then_some(LOW_LIMIT),
        None => (has_default_limit && is("x-queue-type", "quorum")).then_some(DEFAULT_LIMIT),
    };
    if is("x-queue-type", "stream") {
        Some(STREAM)
    } else if queue.auto_delete {
        Some(("`auto_delete` deletes it when this service stops", "create it without `auto_delete`"))
    } else if !queue.durable {
        Some(("it isn't `durable`, so a restart of the server deletes it", "create it as a durable queue"))
    } else if has("x-expires") {
        Some(("`x-expires` deletes it while this service is away", "create it without `x-expires`"))
    } else if has("x-dead-letter-exchange") {
        None
    } else if (has("x-max-length") || has("x-max-length-bytes")) && !rejects {
        Some((
            "it drops old messages at its `x-max-length` or `x-max-length-bytes`",
            "set `x-overflow` to `reject-publish`",
        ))
    } else if has("x-message-ttl") {
        Some(("`x-message-ttl` deletes messages that wait", "give it an `x-dead-letter-exchange`"))
    } else {
        limit_risk
    }
}
