//! The librdkafka callbacks for errors, group rebalances and token requests.

use crate::record::Partition;
use parking_lot::Mutex;
use rdkafka::{
    ClientContext,
    client::OAuthToken,
    consumer::{BaseConsumer, ConsumerContext, Rebalance},
    error::{KafkaError, RDKafkaErrorCode as Code},
};
use std::{
    collections::BTreeSet,
    error::Error,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

/// A token for a login with `OAUTHBEARER`; see [`Kafka::with_tokens`](crate::Kafka::with_tokens).
#[derive(Clone)]
pub struct Token {
    value: String,
    expires_at: i64,
}

impl Token {
    /// Creates a token that expires at `expires_at`, in Unix milliseconds.
    pub fn new(value: impl Into<String>, expires_at: i64) -> Self {
        Self { value: value.into(), expires_at }
    }
}

/// Never shows the token.
impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token").field("expires_at", &self.expires_at).finish_non_exhaustive()
    }
}

pub(crate) type Tokens = Arc<dyn Fn() -> Result<Token, Box<dyn Error + Send + Sync>> + Send + Sync>;

#[derive(Clone)]
pub(crate) struct Callbacks {
    /// The reason for the last connection failure. It is recorded here because the errors that calls return omit it.
    last_error: Arc<Mutex<Option<String>>>,
    pub(crate) tokens: Option<Tokens>,
    /// The partitions that were assigned to a member, and whose stored positions it hasn't read since.
    pub(crate) assigned: Arc<Mutex<BTreeSet<Partition>>>,
}

impl Callbacks {
    pub(crate) fn new(tokens: Option<Tokens>) -> Self {
        Self { last_error: Arc::default(), tokens, assigned: Arc::default() }
    }

    /// Returns a copy with assignments of its own.
    pub(crate) fn for_member(&self) -> Self {
        Self { assigned: Arc::default(), ..self.clone() }
    }

    pub(crate) fn take_error(&self) -> Option<String> {
        self.last_error.lock().take()
    }
}

impl ClientContext for Callbacks {
    const ENABLE_REFRESH_OAUTH_TOKEN: bool = true;

    fn error(&self, error: KafkaError, reason: &str) {
        // `AllBrokersDown` follows the errors of the individual brokers, and would overwrite their reason.
        if error != KafkaError::Global(Code::AllBrokersDown) {
            *self.last_error.lock() = Some(reason.to_owned());
        }
    }

    fn generate_oauth_token(&self, _: Option<&str>) -> Result<OAuthToken, Box<dyn Error>> {
        let tokens = self.tokens.as_ref().ok_or("the login needs a token; use `Kafka::with_tokens`")?;
        // A panic would end the thread that reports confirmations.
        let token = catch_unwind(AssertUnwindSafe(|| tokens()))
            .map_err(|_| "the closure of `with_tokens` panicked")?;
        let Token { value, expires_at } = token.map_err(|error| error.to_string())?;
        // The broker takes the principal from the token.
        Ok(OAuthToken { token: value, principal_name: "outbox".to_owned(), lifetime_ms: expires_at })
    }
}

/// Records and logs changes to this instance's partition assignment. After a member crashes, no partitions are assigned until the
/// cluster has evicted that member.
impl ConsumerContext for Callbacks {
    fn post_rebalance(&self, _: &BaseConsumer<Self>, change: &Rebalance<'_>) {
        match change {
            Rebalance::Assign(partitions) => {
                self.assigned.lock().extend(partitions.to_topic_map().into_keys());
                tracing::info!(partitions = partitions.count(), "Kafka assigned partitions to this consumer");
            }
            Rebalance::Revoke(partitions) => {
                tracing::info!(partitions = partitions.count(), "Kafka gave partitions to another consumer");
            }
            Rebalance::Error(error) => tracing::warn!(%error, "Kafka couldn't assign partitions"),
        }
    }
}
