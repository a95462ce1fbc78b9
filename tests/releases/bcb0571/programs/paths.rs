//! Imports every public name of this release.

#![allow(deprecated, unused_imports)]

mod in_outbox_cli {
    use outbox_cli::Console;
    use outbox_cli::Exit;
    use outbox_cli::main;
    use outbox_cli::run;
}
mod in_outbox_core {
    use outbox_core::Envelope;
    use outbox_core::ErrorClass;
    use outbox_core::EventBuffer;
    use outbox_core::EventDescriptor;
    use outbox_core::EventError;
    use outbox_core::EventHandler;
    use outbox_core::FromMessage;
    use outbox_core::Handler;
    use outbox_core::HandlerError;
    use outbox_core::Lag;
    use outbox_core::MessageContext;
    use outbox_core::MessageId;
    use outbox_core::Monitor;
    use outbox_core::Ordering;
    use outbox_core::OutboxEvent;
    use outbox_core::OutboxRow;
    use outbox_core::OutboxStore;
    use outbox_core::Relay;
    use outbox_core::RelayConfig;
    use outbox_core::RelayError;
    use outbox_core::ResultExt;
    use outbox_core::RetryPolicy;
    use outbox_core::Router;
    use outbox_core::RouterBuilder;
    use outbox_core::RouterErrors;
    use outbox_core::RowId;
    use outbox_core::State;
    use outbox_core::Status;
    use outbox_core::StoreError;
    use outbox_core::backoff;
    use outbox_core::buffer;
    use outbox_core::catalog;
    use outbox_core::decide;
    use outbox_core::envelope;
    use outbox_core::event;
    use outbox_core::fate;
    use outbox_core::handler;
    use outbox_core::observe;
    use outbox_core::otel;
    use outbox_core::relay;
    use outbox_core::router;
    use outbox_core::row;
    use outbox_core::sensitive;
    use outbox_core::store;
    use outbox_core::testing;
    use outbox_core::trace;
    use outbox_core::wake;
}
mod in_outbox_core_catalog {
    use outbox_contracts::catalog::Breaks;
    use outbox_contracts::catalog::CatalogError;
    use outbox_contracts::catalog::CatalogErrors;
    use outbox_contracts::catalog::Check;
    use outbox_contracts::catalog::Checked;
    use outbox_contracts::catalog::Difference;
    use outbox_contracts::catalog::check;
    use outbox_contracts::catalog::differences_between;
    use outbox_contracts::catalog::export;
}
mod in_outbox_core_event {
    use outbox_core::event::DecodeError;
    use outbox_core::event::EventDescriptor;
    use outbox_core::event::EventError;
    use outbox_core::event::MAX_AGGREGATE_ID_BYTES;
    use outbox_core::event::MAX_AGGREGATE_TYPE_BYTES;
    use outbox_core::event::MAX_CORRELATION_ID_BYTES;
    use outbox_core::event::MAX_HEADERS_BYTES;
    use outbox_core::event::MAX_ORDERING_KEY_BYTES;
    use outbox_core::event::MAX_PAYLOAD_BYTES;
    use outbox_core::event::MAX_PAYLOAD_DEPTH;
    use outbox_core::event::Ordering;
    use outbox_core::event::OutboxEvent;
    use outbox_core::event::Payload;
    use outbox_core::event::PayloadSchemas;
    use outbox_core::event::Reader;
    use outbox_core::event::Upcast;
    use outbox_core::event::aggregate_key;
    use outbox_core::event::catalog;
    use outbox_core::event::decode_json;
    use outbox_core::event::field_key;
    use outbox_core::event::lane;
    use outbox_core::event::named_key;
}
mod in_outbox_core_sensitive {
    use outbox_core::sensitive::AlreadyInstalled;
    use outbox_core::sensitive::KeyError;
    use outbox_core::sensitive::KeyRing;
    use outbox_core::sensitive::KeySource;
    use outbox_core::sensitive::Redacted;
    use outbox_core::sensitive::SealError;
    use outbox_core::sensitive::Sealed;
    use outbox_core::sensitive::SealingKey;
    use outbox_core::sensitive::SensitiveField;
    use outbox_core::sensitive::install;
    use outbox_core::sensitive::with_keys;
}
mod in_outbox_core_trace {
    use outbox_core::trace::SourceIsSet;
    use outbox_core::trace::TRACEPARENT;
    use outbox_core::trace::TRACESTATE;
    use outbox_core::trace::TraceContext;
    use outbox_core::trace::set_linker;
    use outbox_core::trace::set_source;
}
mod in_outbox_core_buffer {
    use outbox_core::buffer::EventBuffer;
    use outbox_core::buffer::LastSave;
    use outbox_core::buffer::dropped_events;
}
mod in_outbox_core_envelope {
    use outbox_core::envelope::Envelope;
    use outbox_core::envelope::MessageId;
}
mod in_outbox_core_fate {
    use outbox_core::fate::End;
    use outbox_core::fate::Ending;
    use outbox_core::fate::Fate;
}
mod in_outbox_core_backoff {
    use outbox_core::backoff::RetryPolicy;
}
mod in_outbox_core_decide {
    use outbox_core::decide::AttemptOutcome;
    use outbox_core::decide::Expiry;
    use outbox_core::decide::FailedAttempt;
    use outbox_core::decide::Failure;
    use outbox_core::decide::HandlerReport;
    use outbox_core::decide::LEASE_EXPIRED;
    use outbox_core::decide::MAX_ERROR_CHARS;
    use outbox_core::decide::Problem;
    use outbox_core::decide::RowState;
    use outbox_core::decide::SKIPPED;
    use outbox_core::decide::Transition;
    use outbox_core::decide::decide;
    use outbox_core::decide::decide_expired;
    use outbox_core::decide::decide_unreadable;
    use outbox_core::decide::order;
}
mod in_outbox_core_decide_order {
    use outbox_core::decide::order::Standing;
    use outbox_core::decide::order::prefix;
    use outbox_core::decide::order::rows_per_key;
}
mod in_outbox_core_row {
    use outbox_core::row::ClaimedRow;
    use outbox_core::row::DeadLetter;
    use outbox_core::row::ErrorClass;
    use outbox_core::row::HandlerState;
    use outbox_core::row::Lease;
    use outbox_core::row::LeaseToken;
    use outbox_core::row::Operated;
    use outbox_core::row::OutboxRow;
    use outbox_core::row::Progress;
    use outbox_core::row::RowId;
    use outbox_core::row::Status;
    use outbox_core::row::UnknownText;
    use outbox_core::row::UnreadableRow;
}
mod in_outbox_core_store {
    use outbox_core::store::Announcement;
    use outbox_core::store::BlockedKey;
    use outbox_core::store::BlockedSignals;
    use outbox_core::store::Cause;
    use outbox_core::store::ClaimRequest;
    use outbox_core::store::Claimed;
    use outbox_core::store::Contents;
    use outbox_core::store::Control;
    use outbox_core::store::EventSignals;
    use outbox_core::store::Finished;
    use outbox_core::store::HandlerSets;
    use outbox_core::store::ListFilter;
    use outbox_core::store::ListRequest;
    use outbox_core::store::ListedAttempt;
    use outbox_core::store::ListedRow;
    use outbox_core::store::LiveRelay;
    use outbox_core::store::Mark;
    use outbox_core::store::MarkReport;
    use outbox_core::store::OperateError;
    use outbox_core::store::OutboxOperator;
    use outbox_core::store::OutboxStore;
    use outbox_core::store::Page;
    use outbox_core::store::Pause;
    use outbox_core::store::PauseEntry;
    use outbox_core::store::Purge;
    use outbox_core::store::Purged;
    use outbox_core::store::Renewal;
    use outbox_core::store::Renewed;
    use outbox_core::store::Replay;
    use outbox_core::store::ReplayPlan;
    use outbox_core::store::Replayed;
    use outbox_core::store::Route;
    use outbox_core::store::Shown;
    use outbox_core::store::Signals;
    use outbox_core::store::Standing;
    use outbox_core::store::StoreError;
    use outbox_core::store::StoreErrorKind;
}
mod in_outbox_core_handler {
    use outbox_core::handler::ByStruct;
    use outbox_core::handler::Call;
    use outbox_core::handler::EventHandler;
    use outbox_core::handler::Finish;
    use outbox_core::handler::FromMessage;
    use outbox_core::handler::Handled;
    use outbox_core::handler::Handler;
    use outbox_core::handler::HandlerDescriptor;
    use outbox_core::handler::HandlerError;
    use outbox_core::handler::HandlerFuture;
    use outbox_core::handler::MessageContext;
    use outbox_core::handler::Requirement;
    use outbox_core::handler::ResultExt;
    use outbox_core::handler::Source;
    use outbox_core::handler::State;
}
mod in_outbox_core_router {
    use outbox_core::router::CallError;
    use outbox_core::router::CircuitPolicy;
    use outbox_core::router::HandlerService;
    use outbox_core::router::Router;
    use outbox_core::router::RouterBuilder;
    use outbox_core::router::RouterError;
    use outbox_core::router::RouterErrors;
}
mod in_outbox_core_observe {
    use outbox_core::observe::Observed;
    use outbox_core::observe::RowEnd;
    use outbox_core::observe::count_written;
    use outbox_core::observe::written_events;
}
mod in_outbox_core_relay {
    use outbox_core::relay::ConfigError;
    use outbox_core::relay::HealthStatus;
    use outbox_core::relay::PassReport;
    use outbox_core::relay::Relay;
    use outbox_core::relay::RelayConfig;
    use outbox_core::relay::RelayError;
    use outbox_core::relay::RelayHealth;
    use outbox_core::relay::Retention;
}
mod in_outbox_core_wake {
    use outbox_core::wake::OwnCommits;
    use outbox_core::wake::committed;
    use outbox_core::wake::heard;
}
mod in_outbox_core_otel {
    use outbox_core::otel::METRICS;
    use outbox_core::otel::MetricInfo;
    use outbox_core::otel::Metrics;
    use outbox_core::otel::propagate;
}
mod in_outbox_core_testing {
    use outbox_core::testing::Drained;
    use outbox_core::testing::FaultPoint;
    use outbox_core::testing::HistoryEntry;
    use outbox_core::testing::Inspect;
    use outbox_core::testing::MemoryStore;
    use outbox_core::testing::Passed;
    use outbox_core::testing::Raised;
    use outbox_core::testing::Stored;
    use outbox_core::testing::StoredEvent;
    use outbox_core::testing::TestRelay;
}
mod in_outbox_seaorm {
    use outbox_seaorm::Aggregate;
    use outbox_seaorm::Appended;
    use outbox_seaorm::EventBuffer;
    use outbox_seaorm::Inbox;
    use outbox_seaorm::InboxError;
    use outbox_seaorm::InboxPurge;
    use outbox_seaorm::MigrationState;
    use outbox_seaorm::Once;
    use outbox_seaorm::Outbox;
    use outbox_seaorm::OutboxTransaction;
    use outbox_seaorm::SaveError;
    use outbox_seaorm::SeaOrmStore;
    use outbox_seaorm::TableNames;
    use outbox_seaorm::Transaction;
    use outbox_seaorm::Transactions;
    use outbox_seaorm::Tx;
    use outbox_seaorm::UnitOfWork;
    use outbox_seaorm::append;
    use outbox_seaorm::doctor;
    use outbox_seaorm::hooks;
    use outbox_seaorm::migrate;
    use outbox_seaorm::migration;
    use outbox_seaorm::migration_states;
    use outbox_seaorm::migrations;
    use outbox_seaorm::migrations_for;
    use outbox_seaorm::notify;
    use outbox_seaorm::save_all;
    use outbox_seaorm::testing;
}
mod in_outbox_seaorm_hooks {
    use outbox_seaorm::hooks::raise;
    use outbox_seaorm::hooks::raise_to;
    use outbox_seaorm::hooks::require_transaction;
}
mod in_outbox_seaorm_migration {
    use outbox_seaorm::migration::MigrationState;
    use outbox_seaorm::migration::exclusively;
    use outbox_seaorm::migration::migrate;
    use outbox_seaorm::migration::migration_states;
    use outbox_seaorm::migration::migrations;
    use outbox_seaorm::migration::migrations_for;
}
mod in_outbox_seaorm_notify {
    use outbox_seaorm::notify::listen;
    use outbox_seaorm::notify::tell;
}
mod in_outbox_seaorm_doctor {
    use outbox_seaorm::doctor::Diagnosis;
    use outbox_seaorm::doctor::DoctorOptions;
    use outbox_seaorm::doctor::Finding;
    use outbox_seaorm::doctor::Severity;
    use outbox_seaorm::doctor::examine;
}
mod in_outbox_seaorm_testing {
    use outbox_seaorm::testing::raised;
    use outbox_seaorm::testing::raised_without_model;
}
