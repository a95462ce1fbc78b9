use outbox_core::{Router, State, Step};
use outbox_seaorm::Tx;
use outbox_tests::{
    command::outbox,
    database::TestDatabase,
    events::OrderPlaced,
    for_each_database,
    payments::{CHARGE, Provider},
    subject::{Memory, Sql, Subject},
    unfinished_calls as checks,
};

for_each_database! {
    a_result_that_goes_unused_is_visible,
    a_result_that_changes_in_json_reaches_no_retry,
    two_steps_for_one_provider_fail_the_start,
    a_sealed_result_is_masked_in_the_first_attempt,
    the_last_attempt_of_another_handler_hides_no_call,
    a_shutdown_in_the_last_attempt_hides_no_call,
    expiry_in_a_build_without_the_handler_hides_no_call,
    a_result_outlasts_an_outage_of_the_database,
    a_catch_up_keeps_the_history_and_repeats_no_uncertain_call,
    commands_list_the_calls_and_need_a_flag_to_repeat_them,
}

async fn a_result_that_goes_unused_is_visible(database: &TestDatabase) {
    let subject = Sql::new(database);
    let charge =
        |_: OrderPlaced, step: Step, State(provider): State<Provider>, _: Tx| provider.pay_and_settle(step);
    let router = |provider: &Provider| {
        Router::builder().state(subject.store().handler_pool()).state(provider.clone()).on(CHARGE, charge)
    };
    checks::check_unused_result(&subject, router).await;
}

async fn a_result_that_changes_in_json_reaches_no_retry(database: &TestDatabase) {
    checks::check_changed_results(&Sql::new(database)).await;
}

async fn two_steps_for_one_provider_fail_the_start(database: &TestDatabase) {
    checks::check_shared_reference(&Sql::new(database)).await;
}

async fn a_sealed_result_is_masked_in_the_first_attempt(database: &TestDatabase) {
    checks::check_sealed_result(&Sql::new(database)).await;
}

async fn the_last_attempt_of_another_handler_hides_no_call(database: &TestDatabase) {
    checks::check_last_attempt(&Sql::new(database)).await;
}

async fn a_shutdown_in_the_last_attempt_hides_no_call(database: &TestDatabase) {
    checks::check_shutdown(&Sql::new(database)).await;
}

async fn expiry_in_a_build_without_the_handler_hides_no_call(database: &TestDatabase) {
    checks::check_expiry_elsewhere(&Sql::new(database)).await;
}

async fn a_result_outlasts_an_outage_of_the_database(database: &TestDatabase) {
    checks::check_outage_after_call(&Sql::new(database)).await;
}

async fn a_catch_up_keeps_the_history_and_repeats_no_uncertain_call(database: &TestDatabase) {
    checks::check_catch_up(&Sql::new(database)).await;
}

async fn commands_list_the_calls_and_need_a_flag_to_repeat_them(database: &TestDatabase) {
    checks::check_commands(&Sql::new(database), async |arguments| outbox(database, arguments).await).await;
}

#[outbox_tests::test]
async fn a_catch_up_in_memory_keeps_the_history_too() {
    checks::check_catch_up(&Memory::default()).await;
}
