//! Recurring events on MongoDB.

use crate::harness::Mongo;
use outbox_tests::schedules;

macro_rules! on_mongodb {
    ($($name:ident $(. $field:ident)?,)+) => { $(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() {
            let mongo = Mongo::new().await;
            schedules::$name(&mongo$(.$field)?).await;
            mongo.drop().await;
        }
    )+ };
}

on_mongodb! {
    an_occurrence_of_outdated_zone_rules_is_replaced_and_not_doubled,
    a_corrected_function_replaces_the_stored_payload_but_revives_no_skipped_one,
    after_downtime_the_newest_occurrence_runs_if_the_stored_one_has_expired,
    without_overlap_one_occurrence_is_unfinished_and_a_dead_letter_ends_nothing,
    missed_occurrences_are_made_up_one_after_the_other,
    nothing_is_made_up_during_a_pause_or_after_a_skip,
    only_the_newest_hundred_are_made_up_and_the_doctor_reports_the_others.store,
    a_relay_refuses_a_renamed_schedule.store,
    doctor_reports_an_occurrence_that_no_live_relay_declares.store,
}
