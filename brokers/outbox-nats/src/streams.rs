//! Finds streams that are missing or could lose messages.

use crate::connection::Connection;
use async_nats::jetstream::{
    self, Context, ErrorCode,
    context::{GetStreamByNameError, GetStreamByNameErrorKind, RequestError, RequestErrorKind},
    stream::{Config, DiscardPolicy, PersistenceMode, RetentionPolicy, StorageType},
};
use outbox_core::{SetupRisk, publish::PublishError};
use std::{error::Error, fmt::Display, time::Duration};
use tokio::time::timeout;

/// The timeout for looking up a subject's stream. NATS never replies to a request that the login may not make.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The code of a subject that has no stream.
pub(crate) const MISSING: &str = "destination-missing";
const UNUSABLE: &str = "destination-unusable";

/// Returns the risk of a subject that no stream stores. Its fix creates one stream for all `missing` subjects with the same first token.
pub(crate) fn without_stream(subject: &str, missing: &[&str]) -> SetupRisk {
    let name = default_config(subject).name;
    let subjects: Vec<_> = missing.iter().copied().filter(|each| default_config(each).name == name).collect();
    let subjects = subjects.join(",");
    let fix = format!("run `nats stream add {name} --subjects {subjects}`, or call `.declare()` for tests");
    SetupRisk::new(MISSING, subject, "no stream stores these messages", fix).fatal()
}

/// Returns the risks of a subject's stream, or `None` if it has no stream. Creates a missing stream if `declares` is set.
///
/// # Errors
///
/// If the server doesn't respond, or the login may not look up or create the stream.
pub(crate) async fn check(
    connection: &Connection,
    subject: &str,
    declares: bool,
) -> Result<Option<Vec<SetupRisk>>, PublishError> {
    let context = connection.context();
    let fatal =
        |code, problem: &str, fix: &str| Ok(Some(vec![SetupRisk::new(code, subject, problem, fix).fatal()]));
    if !crate::message::is_subject(subject) {
        let problem = format!("{subject:?} isn't a valid subject");
        return fatal(UNUSABLE, &problem, "use names with dots between them, without wildcards");
    }
    if connection.safe.contains(subject) {
        return Ok(Some(Vec::new()));
    }
    let name = match connection.api_request("STREAM.NAMES", context.stream_by_subject(subject)).await? {
        Ok(name) => name,
        Err(error) => match error.kind() {
            GetStreamByNameErrorKind::NotFound if declares => {
                let create = context.create_stream(default_config(subject));
                let Err(error) = connection.api_request("STREAM.CREATE", create).await? else {
                    return Ok(Some(Vec::new()));
                };
                let name = default_config(subject).name;
                let problem = format!("the stream {name:?} can't be created for it: {error}");
                return fatal(UNUSABLE, &problem, "add the subject to that stream, or create another one");
            }
            GetStreamByNameErrorKind::NotFound => return Ok(None),
            _ if has_no_jetstream(&error) => {
                let fix = "start it with `nats-server --jetstream`, and enable JetStream for the account";
                return fatal(MISSING, "the server has no JetStream", fix);
            }
            _ => return Err(PublishError::unavailable(format!("JetStream doesn't answer: {error}"))),
        },
    };
    let stream = match connection.api_request(&format!("STREAM.INFO.{name}"), context.get_stream(&name)).await
    {
        Err(PublishError::Rejected(denial)) => return Ok(Some(vec![unchecked(&name, &denial)])),
        stream => stream?,
    };
    let config = stream.map_err(PublishError::unavailable)?.cached_info().config.clone();
    let risks = loss_risks(&config);
    if risks.is_empty() {
        connection.safe.add(config.subjects);
    }
    Ok(Some(risks))
}

/// Returns the risk of a stream that the login may not inspect. `name` is a subject if the login may not even look up its stream.
pub(crate) fn unchecked(name: &str, denial: &impl Display) -> SetupRisk {
    let problem = format!("the stream could lose messages, and can't be checked: {denial}");
    SetupRisk::new("stream-unchecked", name, problem, "or check the stream yourself, and accept this risk")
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

/// Returns each way in which a stream can lose confirmed messages. Expiry by age doesn't count as loss.
fn loss_risks(config: &Config) -> Vec<SetupRisk> {
    let risk = |code, problem: &str, fix: &str| SetupRisk::new(code, &config.name, problem, fix);
    let mut risks = Vec::from_iter(interest(config));
    if config.no_ack {
        risks.push(risk(UNUSABLE, "the stream confirms nothing", "set `no_ack` to false").fatal());
    }
    if config.storage == StorageType::Memory {
        risks.push(risk(
            "stream-in-memory",
            "a restart of the server empties the stream",
            "use file storage",
        ));
    }
    if (config.max_messages > 0 || config.max_bytes > 0) && config.discard == DiscardPolicy::Old {
        risks.push(risk("stream-discards-old", "a full stream drops old messages", "set `discard` to `new`"));
    }
    // The server allows `discard_new_per_subject` only with `discard: new`.
    if config.max_messages_per_subject > 0 && !config.discard_new_per_subject {
        let fix = "set `discard` to `new`, and `discard_new_per_subject` to true";
        risks.push(risk("stream-subject-limit", "`max_msgs_per_subject` drops old messages", fix));
    }
    if config.persist_mode == Some(PersistenceMode::Async) {
        let fix = "create it with the `persist_mode` `default`";
        risks.push(risk("stream-async", "the stream confirms messages before it writes them", fix));
    }
    risks
}

fn interest(config: &Config) -> Option<SetupRisk> {
    let problem = "the stream drops messages while no consumer is connected";
    let risk = || SetupRisk::new("stream-interest", &config.name, problem, "set its `retention` to `limits`");
    (config.retention == RetentionPolicy::Interest).then(risk)
}

/// Returns the risk of a subscription to a stream.
pub(crate) fn risk_of_reading(config: &Config) -> Option<SetupRisk> {
    if config.retention != RetentionPolicy::WorkQueue {
        return interest(config);
    }
    let problem = "a subscription can't read a stream with the `retention` `workqueue` in order";
    Some(SetupRisk::new(UNUSABLE, &config.name, problem, "use the `retention` `limits`").fatal())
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
