//! Reports messages that may have expired in a broker without offsets.
//!
//! The consumer stores the time up to which it has received all messages. If that time is older than the broker's retention, the
//! messages that were sent just after it are gone. Nothing shows whether there were any.

use super::{ReceiveEnd, Receiver};
use crate::{
    consume::{
        InboundStore, Positions, Source, SourceError,
        jump::{Expiry, missed_messages},
    },
    origin::log,
    wake::wake_relays_of,
};
use chrono::{DateTime, Utc};
use tokio::sync::watch;

/// The partition under which the time is stored like a position, in seconds since 1970.
const RECEIVED_UNTIL: &str = "received-until";
/// The most writes of that time during one period of retention.
const WRITES_PER_RETENTION: u64 = 100;

impl<C: Source, S: InboundStore + Clone> Receiver<C, S> {
    /// Stores a report if messages may have expired. The broker has no further messages from before `reached`.
    pub(super) async fn track_retention(
        &mut self,
        stop: &mut watch::Receiver<bool>,
        reached: Option<DateTime<Utc>>,
    ) -> Result<(), ReceiveEnd> {
        let Some(retention) = self.source.retention().map(|time| time.as_secs()) else { return Ok(()) };
        if self.accepted.contains(&missed_messages(self.source.name())) {
            return Ok(());
        }
        let now = seconds(Utc::now());
        let Some(&until) = self.positions.get(RECEIVED_UNTIL) else {
            return self.store_received_until(stop, now).await;
        };
        let oldest_kept = now.saturating_sub(retention);
        if until < oldest_kept {
            let expiry = Expiry { sent_from: time(until), sent_until: time(oldest_kept) };
            self.store_at(stop, &[expiry.envelope(self.source.name())], Positions::new(), false).await?;
            log!(error, subscription = self.source.name(), "{expiry}");
            wake_relays_of(self.store.outbox_name().as_ref());
            // A consumer that stays this far behind would otherwise report each batch.
            self.store_received_until(stop, now).await?;
        } else if let Some(reached) = reached.map(|reached| seconds(reached).min(now))
            && reached > until + retention / WRITES_PER_RETENTION
        {
            self.store_received_until(stop, reached).await?;
        }
        Ok(())
    }

    /// Stores the time, or adopts the time that another instance has stored meanwhile.
    async fn store_received_until(
        &mut self,
        stop: &mut watch::Receiver<bool>,
        time: u64,
    ) -> Result<(), ReceiveEnd> {
        match self.store_at(stop, &[], [(RECEIVED_UNTIL.to_owned(), time)].into(), false).await {
            Err(ReceiveEnd::Failed(SourceError::Standby)) => {
                self.positions = self.read_positions(stop).await?;
            }
            stored => return stored.map(drop),
        }
        Ok(())
    }
}

fn seconds(time: DateTime<Utc>) -> u64 {
    u64::try_from(time.timestamp()).unwrap_or_default()
}

fn time(seconds: u64) -> DateTime<Utc> {
    DateTime::from_timestamp(seconds.cast_signed(), 0).unwrap_or_default()
}
