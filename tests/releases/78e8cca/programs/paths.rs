//! Imports the public names that are new in this release.

#![allow(deprecated, unused_imports)]

mod in_outbox_conformance {
    use outbox_conformance::history;
}
mod in_outbox_conformance_history {
    use outbox_conformance::history::a_delivery_is_kept_after_a_late_success_until_it_is_purged;
    use outbox_conformance::history::a_handler_selects_the_dead_letters_that_it_is_counted_for;
    use outbox_conformance::history::a_kept_delivery_gives_way_to_a_new_one;
    use outbox_conformance::history::a_scheduled_event_keeps_its_due_time_through_retries_and_hand_overs;
}
mod in_outbox_conformance_purge {
    use outbox_conformance::purge::a_skipped_event_is_kept_from_the_later_of_the_skip_and_its_due_time;
}
mod in_outbox_conformance_schedules {
    use outbox_conformance::schedules::an_occurrence_can_wait_for_all_rows_of_the_one_before;
}
mod in_outbox_core_operate {
    use outbox_core::operate::HandlerHistory;
    use outbox_core::operate::HandlerOutcome;
}
mod in_outbox_core_observe_otel {
    use outbox_core::observe::otel::Prometheus;
    use outbox_core::observe::otel::Propagation;
}
mod in_outbox_core_otel {
    use outbox_core::otel::Prometheus;
    use outbox_core::otel::Propagation;
}
mod in_outbox_seaorm {
    use outbox_seaorm::inbox;
    use outbox_seaorm::relay;
    use outbox_seaorm::saving;
}
mod in_outbox_seaorm_errors {
    use outbox_seaorm::errors::DecodeError;
    use outbox_seaorm::errors::EventError;
    use outbox_seaorm::errors::RouterError;
    use outbox_seaorm::errors::RouterErrors;
}
mod in_outbox_seaorm_extend {
    use outbox_seaorm::extend::Appendable;
    use outbox_seaorm::extend::Call;
    use outbox_seaorm::extend::EventName;
    use outbox_seaorm::extend::FromMessage;
    use outbox_seaorm::extend::Handler;
    use outbox_seaorm::extend::OutboxStore;
    use outbox_seaorm::extend::Upcast;
}
mod in_outbox_seaorm_inbox {
    use outbox_seaorm::inbox::Inbox;
    use outbox_seaorm::inbox::InboxError;
    use outbox_seaorm::inbox::Once;
}
mod in_outbox_seaorm_relay {
    use outbox_seaorm::relay::CircuitPolicy;
    use outbox_seaorm::relay::DeadLetter;
    use outbox_seaorm::relay::ErrorClass;
    use outbox_seaorm::relay::HandlerPool;
    use outbox_seaorm::relay::HealthStatus;
    use outbox_seaorm::relay::OutboxRow;
    use outbox_seaorm::relay::PassReport;
    use outbox_seaorm::relay::Relay;
    use outbox_seaorm::relay::RelayHealth;
    use outbox_seaorm::relay::Retention;
    use outbox_seaorm::relay::Router;
    use outbox_seaorm::relay::RowId;
    use outbox_seaorm::relay::SeaOrmStore;
    use outbox_seaorm::relay::Status;
    use outbox_seaorm::relay::start_for;
}
mod in_outbox_seaorm_saving {
    use outbox_seaorm::saving::Appended;
    use outbox_seaorm::saving::DueTime;
    use outbox_seaorm::saving::Envelope;
    use outbox_seaorm::saving::EventMetadata;
    use outbox_seaorm::saving::Outbox;
    use outbox_seaorm::saving::Raising;
    use outbox_seaorm::saving::ScheduleChange;
    use outbox_seaorm::saving::UnitOfWork;
    use outbox_seaorm::saving::append_for;
    use outbox_seaorm::saving::dropped_events;
    use outbox_seaorm::saving::save_all;
}
mod in_outbox_seaorm_sqlx_tx {
    use outbox_seaorm::sqlx_tx::record;
}
