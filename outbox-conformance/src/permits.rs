//! Permits for rate-limited handlers.

use super::When;
use crate::subject::Subject;
use outbox_core::{
    OutboxStore,
    spi::{PermitRequest, Permits, Rate},
};
use std::time::Duration;

/// Requests `wanted` permits from a token bucket that gains one permit every ten seconds and holds up to five.
async fn take(subject: &impl Subject, handler: &str, wanted: u32, second: i64) -> Permits {
    let rate = Rate::new(100, Duration::from_secs(1_000));
    subject.store().take_permits(&PermitRequest { handler, rate, wanted }).at(second).await.unwrap()
}

/// Checks that each handler has its own token bucket, and that a request for zero permits consumes none.
pub async fn each_handler_gets_permits_at_its_rate(subject: &impl Subject) {
    let permits = |taken, left, next| Permits { taken, left, next: Duration::from_secs(next) };
    assert_eq!(take(subject, "crm.sync", 0, 0).await, permits(0, 5, 10));
    assert_eq!(take(subject, "crm.sync", 2, 0).await, permits(2, 3, 10));
    assert_eq!(take(subject, "crm.sync", 9, 1).await, permits(3, 0, 9));
    assert_eq!(take(subject, "crm.sync", 1, 9).await, permits(0, 0, 1));
    assert_eq!(take(subject, "mail.send", 1, 9).await, permits(1, 4, 10));
    assert_eq!(take(subject, "crm.sync", 9, 25).await, permits(2, 0, 5));
}

/// Checks that concurrent requests never get the same rate limit permit, even on first use of a handler's token bucket.
pub async fn requests_at_the_same_instant_share_no_permit(subject: &impl Subject) {
    for round in 0..5 {
        let two = || take(subject, "crm.sync", 2, round * 100);
        let taken: [Permits; 5] = tokio::join!(two(), two(), two(), two(), two()).into();
        assert_eq!(taken.iter().map(|permits| permits.taken).sum::<u32>(), 5, "{taken:?}");
    }
}
