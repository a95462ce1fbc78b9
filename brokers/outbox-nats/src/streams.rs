//! Finds streams that are missing or could lose messages.

use crate::connection::Connection;
use async_nats::jetstream::{
    self, Context, ErrorCode,
    context::{GetStreamByNameError, GetStreamByNameErrorKind, RequestError, RequestErrorKind},
    stream::{Config, DiscardPolicy, PersistenceMode, RetentionPolicy, StorageType},
};
use outbox_core::publish::{DestinationProblem, PublishError};
use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    fmt::Display,
    time::Duration,
};
use tokio::time::timeout;

/// The timeout for looking up a subject's stream. NATS never replies to a request that the login may not make.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) const NO_JETSTREAM: &str = "the server has no JetStream";
pub(crate) const NO_STREAM: &str = "no stream stores these messages";

/// Sets the remedy of each missing-stream problem to a `nats stream add` command. Subjects with the same first token
/// share one stream.
pub(crate) fn add_remedies(problems: &mut [DestinationProblem]) {
    let mut subjects: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for DestinationProblem { destination, .. } in problems.iter().filter(|found| found.problem == NO_STREAM) {
        subjects.entry(default_config(destination).name).or_default().push(destination.clone());
    }
    for found in problems.iter_mut().filter(|found| found.problem == NO_STREAM) {
        let name = default_config(&found.destination).name;
        let subjects = subjects[&name].join(",");
        found.remedy =
            format!("run `nats stream add {name} --subjects {subjects}`, or call `.declare()` for tests");
    }
}

/// Checks that a subject has a stream that won't lose messages. Creates a missing stream if `declares` is set.
///
/// # Errors
///
/// If the server doesn't respond, or the login lacks permission.
pub(crate) async fn check(
    connection: &Connection,
    subject: &str,
    declares: bool,
    lossy: &BTreeSet<String>,
) -> Result<Option<DestinationProblem>, PublishError> {
    let context = connection.context();
    let problem = |problem: String, remedy: &str| {
        Ok(Some(DestinationProblem { destination: subject.to_owned(), problem, remedy: remedy.to_owned() }))
    };
    if !crate::message::is_subject(subject) {
        return problem(
            "it isn't a valid subject".to_owned(),
            "use names with dots between them, without wildcards",
        );
    }
    if connection.safe.contains(subject) {
        return Ok(None);
    }
    let found = match connection.api_request("STREAM.NAMES", context.stream_by_subject(subject)).await {
        // The subject's stream is unknown, so it can be any that was accepted.
        Err(PublishError::Rejected(_)) if !lossy.is_empty() => return Ok(None),
        found => found?,
    };
    let name = match found {
        Ok(name) => name,
        Err(error) => match error.kind() {
            GetStreamByNameErrorKind::NotFound if declares => {
                match connection
                    .api_request("STREAM.CREATE", context.create_stream(default_config(subject)))
                    .await?
                {
                    Ok(_) => return Ok(None),
                    Err(error) => {
                        let name = default_config(subject).name;
                        let text = format!("the stream {name:?} can't be created for it: {error}");
                        return problem(text, "add the subject to that stream, or create another one");
                    }
                }
            }
            // `add_remedies` fills in the remedy.
            GetStreamByNameErrorKind::NotFound => return problem(NO_STREAM.to_owned(), ""),
            _ if has_no_jetstream(&error) => {
                let remedy = "start it with `nats-server --jetstream`, and enable JetStream for the account";
                return problem(NO_JETSTREAM.to_owned(), remedy);
            }
            _ => return Err(PublishError::unavailable(format!("JetStream doesn't answer: {error}"))),
        },
    };
    if lossy.contains(&name) {
        return Ok(None);
    }
    let stream = connection.api_request(&format!("STREAM.INFO.{name}"), context.get_stream(&name)).await?;
    let config = stream.map_err(PublishError::unavailable)?.cached_info().config.clone();
    let loss_risk = loss_risk(&config);
    if loss_risk.is_none() {
        connection.safe.add(config.subjects);
    }
    Ok(loss_risk.map(|(reason, remedy)| DestinationProblem {
        destination: subject.to_owned(),
        problem: format!("its stream {name:?} can lose messages: {reason}"),
        remedy: format!("{remedy}, or call `.accept_loss({name:?})`"),
    }))
}

/// Returns the problem of a subject whose check the login isn't permitted to make.
pub(crate) fn unchecked(subject: &str, denial: &impl Display) -> DestinationProblem {
    DestinationProblem {
        destination: subject.to_owned(),
        problem: format!("its stream could lose messages, and can't be checked: {denial}"),
        remedy: "or check the stream yourself, and call `.accept_loss(STREAM)`".to_owned(),
    }
}

/// Returns the name of the stream that stores a subject, or that will be created for it if `declares` is set.
pub(crate) async fn name_of(
    connection: &Connection,
    subject: &str,
    declares: bool,
) -> Result<Option<String>, PublishError> {
    match connection.api_request("STREAM.NAMES", connection.context().stream_by_subject(subject)).await? {
        Ok(name) => Ok(Some(name)),
        Err(error) if matches!(error.kind(), GetStreamByNameErrorKind::NotFound) => {
            Ok(declares.then(|| default_config(subject).name))
        }
        Err(error) => Err(PublishError::unavailable(error)),
    }
}

/// Returns whether the server confirms that no stream stores this subject. A failed lookup returns `false`.
pub(crate) async fn is_missing(context: &Context, subject: &str) -> bool {
    let found = timeout(LOOKUP_TIMEOUT, context.stream_by_subject(subject)).await;
    matches!(found, Ok(Err(error)) if matches!(error.kind(), GetStreamByNameErrorKind::NotFound))
}

fn has_no_jetstream(error: &GetStreamByNameError) -> bool {
    let disabled = [ErrorCode::JETSTREAM_NOT_ENABLED, ErrorCode::JETSTREAM_NOT_ENABLED_FOR_ACCOUNT];
    let mut cause = error.source();
    while let Some(error) = cause {
        let has_no_responders = |error: &RequestError| error.kind() == RequestErrorKind::NoResponders;
        let is_disabled = |error: &jetstream::Error| disabled.contains(&error.error_code());
        if error.downcast_ref().is_some_and(has_no_responders)
            || error.downcast_ref().is_some_and(is_disabled)
        {
            return true;
        }
        cause = error.source();
    }
    false
}

/// Returns how a stream can lose confirmed messages, and the remedy, or `None` if no risk is found. Expiry by age
/// doesn't count as loss.
fn loss_risk(config: &Config) -> Option<(&'static str, &'static str)> {
    let is_limited = config.max_messages > 0 || config.max_bytes > 0 || config.max_messages_per_subject > 0;
    if config.no_ack {
        Some(("it confirms nothing", "set `no_ack` to false"))
    } else if config.storage == StorageType::Memory {
        Some(("it is kept in memory", "use file storage"))
    } else if is_limited && config.discard == DiscardPolicy::Old {
        Some(("it drops old messages when it is full", "set `discard` to `new`"))
    } else if config.max_messages_per_subject > 0 && !config.discard_new_per_subject {
        Some((
            "`max_msgs_per_subject` drops the old messages of a subject",
            "set `discard_new_per_subject` to true",
        ))
    } else if config.persist_mode == Some(PersistenceMode::Async) {
        Some(("it confirms messages before it writes them", "create it with the `persist_mode` `default`"))
    } else if config.retention == RetentionPolicy::Interest {
        Some(("it drops messages while it has no consumers", "set `retention` to `limits`"))
    } else {
        None
    }
}

/// Returns the reason why a subscription can't read a stream, with the remedy, or `None` if it can.
pub(crate) fn unreadable(config: &Config, accepts_loss: bool) -> Option<String> {
    let name = &config.name;
    let remedy = "subscribe to a stream with the `retention` `limits`";
    match config.retention {
        RetentionPolicy::WorkQueue => Some(format!(
            "stream {name:?} has the `retention` `workqueue`, which a subscription can't read in order; {remedy}"
        )),
        RetentionPolicy::Interest if !accepts_loss => Some(format!(
            "stream {name:?} has the `retention` `interest`, so it drops messages while this service is away; {remedy}, \
             or call `.accept_loss({name:?})`"
        )),
        _ => None,
    }
}

/// Returns the configuration with which a missing stream for `subject` is created. The stream stores all subjects with
/// the same first token.
pub(crate) fn default_config(subject: &str) -> Config {
    let first = subject.split('.').next().unwrap_or_default();
    Config {
        name: first.to_owned(),
        subjects: vec![first.to_owned(), format!("{first}.>")],
        storage: StorageType::File,
        ..Config::default()
    }
}
