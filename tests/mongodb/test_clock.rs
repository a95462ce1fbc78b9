//! The clock of a `TestRelay` on MongoDB.

use crate::harness::Mongo;
use outbox_tests::test_clock;

macro_rules! on_mongodb {
    ($($name:ident,)+) => { $(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() {
            let mongo = Mongo::new().await;
            test_clock::$name(&mongo).await;
            mongo.drop().await;
        }
    )+ };
}

on_mongodb! {
    new_rows_follow_the_clock,
    a_replay_follows_the_clock,
    an_expired_event_fails_the_assertions_of_its_drain,
    a_test_can_deliver_only_what_is_due,
    a_year_has_twelve_monthly_occurrences,
    a_requested_delay_holds_back_new_events_until_a_crash,
}
