use super::brokers::{
    amqp::AmqpBroker,
    aws::{BusBroker, SnsBroker, SqsBroker},
    kafka::KafkaBroker,
    nats::NatsBroker,
    rabbitmq::RabbitMqBroker,
};
use outbox_tests::{
    broker::Broker,
    conformance::{consume, foreign, publish, unreadable},
    database::unique_name,
};

/// Runs each test of the conformance suite on all brokers that can publish and receive, and on those in brackets.
macro_rules! for_each_broker {
    ($($suite:ident :: $name:ident $([$($module:ident $broker:ident),+])?),+ $(,)?) => { $(
        mod $name {
            $($(for_each_broker!(@one $suite, $name, $module, $broker);)+)?
            for_each_broker!(@one $suite, $name, amqp, AmqpBroker);
            for_each_broker!(@one $suite, $name, sqs, SqsBroker);
            for_each_broker!(@one $suite, $name, kafka, KafkaBroker);
            for_each_broker!(@one $suite, $name, nats, NatsBroker);
            for_each_broker!(@one $suite, $name, rabbitmq, RabbitMqBroker);
        }
    )+ };
    (@one $suite:ident, $name:ident, $module:ident, $broker:ident) => {
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $module() {
            let test = concat!(module_path!(), "::", stringify!($module));
            super::with_destination(test, super::$suite::$name::<super::$broker>).await;
        }
    };
}

for_each_broker! {
    publish::a_consumer_receives_a_cloud_event [sns SnsBroker, eventbridge BusBroker],
    publish::only_a_message_that_is_too_large_is_rejected [sns SnsBroker, eventbridge BusBroker],
    publish::a_missing_destination_delays_only_its_own_messages [sns SnsBroker, eventbridge BusBroker],
    publish::events_of_a_key_stay_in_order_through_outages [sns SnsBroker],
    publish::without_confirmations_a_publisher_gives_up_in_time [sns SnsBroker, eventbridge BusBroker],
    consume::received_events_are_handled_once_and_in_order,
    consume::instances_take_over_from_each_other_without_loss_or_repetition,
    consume::a_destination_that_is_created_again_is_received_from_its_beginning,
    consume::a_message_that_is_not_an_event_holds_up_no_other,
    consume::a_missing_subscription_is_an_error_at_the_start,
    unreadable::unreadable_messages_of_a_key_are_replayed_in_order,
    foreign::the_cloud_events_sdk_reads_each_message_of_each_publication [sns SnsBroker, eventbridge BusBroker],
    foreign::ordinary_messages_of_other_programs_are_handled,
    foreign::any_bytes_end_as_an_event_or_a_dead_letter,
    foreign::any_headers_that_a_save_accepts_arrive_unchanged [eventbridge BusBroker],
    foreign::a_running_subscription_reads_a_replaced_destination_from_its_beginning,
    foreign::a_batch_is_limited_in_bytes,
}

/// Runs a test with an empty destination, and deletes it if the test succeeds.
pub(super) async fn with_destination<B: Broker>(test: &str, run: impl AsyncFnOnce(&B, &str)) {
    let (broker, destination) = (B::connect(&B::url()).await, unique_name(test));
    broker.delete(&destination).await;
    broker.create(&destination).await;
    run(&broker, &destination).await;
    broker.delete(&destination).await;
}
