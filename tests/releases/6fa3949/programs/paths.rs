//! Imports every public name of this release.

#![allow(deprecated, unused_imports)]

mod in_outbox_aws {
    use outbox_aws::EventBridge;
    use outbox_aws::Sns;
    use outbox_aws::Sqs;
    use outbox_aws::Subscription;
}
mod in_outbox_cli {
    use outbox_cli::Console;
    use outbox_cli::Exit;
    use outbox_cli::main;
    use outbox_cli::run;
}
mod in_outbox_contracts {
    use outbox_contracts::AsyncApi;
    use outbox_contracts::Broker;
    use outbox_contracts::CheckReport;
    use outbox_contracts::Compatibility;
    use outbox_contracts::ContractCheck;
    use outbox_contracts::ContractError;
    use outbox_contracts::ContractErrors;
    use outbox_contracts::Difference;
    use outbox_contracts::check;
    use outbox_contracts::check_received;
    use outbox_contracts::differences_between;
    use outbox_contracts::export;
}
mod in_outbox_core {
    use outbox_core::Appendable;
    use outbox_core::AtMostOnce;
    use outbox_core::Batch;
    use outbox_core::BatchArgument;
    use outbox_core::Call;
    use outbox_core::CallError;
    use outbox_core::CircuitPolicy;
    use outbox_core::CodeLocation;
    use outbox_core::ConfigError;
    use outbox_core::DeadLetter;
    use outbox_core::DecodeError;
    use outbox_core::DestinationErrors;
    use outbox_core::DueTime;
    use outbox_core::Envelope;
    use outbox_core::ErrorClass;
    use outbox_core::EventBuffer;
    use outbox_core::EventDescriptor;
    use outbox_core::EventError;
    use outbox_core::EventHandler;
    use outbox_core::EventMetadata;
    use outbox_core::EventName;
    use outbox_core::EventSet;
    use outbox_core::FromMessage;
    use outbox_core::Handler;
    use outbox_core::HandlerError;
    use outbox_core::HandlerFn;
    use outbox_core::HandlerService;
    use outbox_core::HealthStatus;
    use outbox_core::InvalidEventName;
    use outbox_core::Lag;
    use outbox_core::MessageContext;
    use outbox_core::MessageId;
    use outbox_core::Monitor;
    use outbox_core::OrderingPolicy;
    use outbox_core::OutboxEvent;
    use outbox_core::OutboxOperator;
    use outbox_core::OutboxRow;
    use outbox_core::OutboxStore;
    use outbox_core::PassReport;
    use outbox_core::Payload;
    use outbox_core::PayloadSchemas;
    use outbox_core::Raisable;
    use outbox_core::Relay;
    use outbox_core::RelayConfig;
    use outbox_core::RelayError;
    use outbox_core::RelayHandle;
    use outbox_core::RelayHealth;
    use outbox_core::Requirement;
    use outbox_core::ResultExt;
    use outbox_core::Retention;
    use outbox_core::RetryPolicy;
    use outbox_core::Router;
    use outbox_core::RouterBuilder;
    use outbox_core::RouterError;
    use outbox_core::RouterErrors;
    use outbox_core::RowId;
    use outbox_core::Scheduled;
    use outbox_core::State;
    use outbox_core::Status;
    use outbox_core::StoreError;
    use outbox_core::StoreErrorKind;
    use outbox_core::UnknownValue;
    use outbox_core::Unordered;
    use outbox_core::Upcast;
    use outbox_core::consume;
    use outbox_core::dropped_events;
    use outbox_core::handler;
    use outbox_core::observe;
    use outbox_core::operate;
    use outbox_core::otel;
    use outbox_core::publish;
    use outbox_core::registered_events;
    use outbox_core::sensitive;
    use outbox_core::stop_signal;
    use outbox_core::testing;
    use outbox_core::trace;
    use outbox_core::wake_relays;
}
mod in_outbox_core_operate {
    use outbox_core::operate::Absence;
    use outbox_core::operate::BlockCause;
    use outbox_core::operate::BlockedKey;
    use outbox_core::operate::BlockedSignals;
    use outbox_core::operate::CatchUp;
    use outbox_core::operate::CatchUpReport;
    use outbox_core::operate::Effect;
    use outbox_core::operate::EffectState;
    use outbox_core::operate::EventSignals;
    use outbox_core::operate::HandlerFailures;
    use outbox_core::operate::HandlerSets;
    use outbox_core::operate::HandlerSignals;
    use outbox_core::operate::HandlerState;
    use outbox_core::operate::Lease;
    use outbox_core::operate::ListFilter;
    use outbox_core::operate::ListPage;
    use outbox_core::operate::ListRequest;
    use outbox_core::operate::ListedAttempt;
    use outbox_core::operate::ListedRow;
    use outbox_core::operate::LiveRelay;
    use outbox_core::operate::OperateError;
    use outbox_core::operate::OperatorAction;
    use outbox_core::operate::OutboxOperator;
    use outbox_core::operate::Pause;
    use outbox_core::operate::PauseEntry;
    use outbox_core::operate::Progress;
    use outbox_core::operate::PublishAgain;
    use outbox_core::operate::Purge;
    use outbox_core::operate::PurgeReport;
    use outbox_core::operate::PurgeTarget;
    use outbox_core::operate::Refusal;
    use outbox_core::operate::ReplayPlan;
    use outbox_core::operate::ReplayReport;
    use outbox_core::operate::RowContents;
    use outbox_core::operate::RowDetails;
    use outbox_core::operate::RowState;
    use outbox_core::operate::SPAN_HINT;
    use outbox_core::operate::Signals;
    use outbox_core::operate::StateFilter;
    use outbox_core::operate::TIME_HINT;
    use outbox_core::operate::Throughput;
    use outbox_core::operate::UnreadableRow;
    use outbox_core::operate::parse_event;
    use outbox_core::operate::parse_span;
    use outbox_core::operate::parse_time;
    use outbox_core::operate::stored_word;
}
mod in_outbox_core_publish {
    use outbox_core::publish::DestinationProblem;
    use outbox_core::publish::HEADERS_ATTRIBUTE;
    use outbox_core::publish::Outgoing;
    use outbox_core::publish::PACKED_HEADERS;
    use outbox_core::publish::PUBLISH_TIMEOUT;
    use outbox_core::publish::Publication;
    use outbox_core::publish::PublicationDescriptor;
    use outbox_core::publish::PublishError;
    use outbox_core::publish::PublishedEvent;
    use outbox_core::publish::Publisher;
}
mod in_outbox_core_consume {
    use outbox_core::consume::BATCH_BYTES;
    use outbox_core::consume::Bytes;
    use outbox_core::consume::Consumer;
    use outbox_core::consume::ConsumerError;
    use outbox_core::consume::FormatError;
    use outbox_core::consume::InboundStore;
    use outbox_core::consume::Jump;
    use outbox_core::consume::KnownEvents;
    use outbox_core::consume::LocalPublisher;
    use outbox_core::consume::Position;
    use outbox_core::consume::PositionChange;
    use outbox_core::consume::Positions;
    use outbox_core::consume::Received;
    use outbox_core::consume::Source;
    use outbox_core::consume::SourceError;
    use outbox_core::consume::bytes_as_text;
}
mod in_outbox_core_observe {
    use outbox_core::observe::AttemptResult;
    use outbox_core::observe::ClaimedRow;
    use outbox_core::observe::Lag;
    use outbox_core::observe::Monitor;
    use outbox_core::observe::Observed;
    use outbox_core::observe::count_written;
    use outbox_core::observe::otel;
    use outbox_core::observe::written_events;
}
mod in_outbox_core_observe_otel {
    use outbox_core::observe::otel::METRICS;
    use outbox_core::observe::otel::MetricInfo;
    use outbox_core::observe::otel::Metrics;
    use outbox_core::observe::otel::propagate;
}
mod in_outbox_core_testing {
    use outbox_core::testing::DrainReport;
    use outbox_core::testing::FaultPoint;
    use outbox_core::testing::HistoryEntry;
    use outbox_core::testing::Inspect;
    use outbox_core::testing::MemoryBroker;
    use outbox_core::testing::MemoryStore;
    use outbox_core::testing::MemorySubscription;
    use outbox_core::testing::PassResult;
    use outbox_core::testing::Raised;
    use outbox_core::testing::Stored;
    use outbox_core::testing::StoredEvent;
    use outbox_core::testing::TestRelay;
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
mod in_outbox_core_otel {
    use outbox_core::otel::METRICS;
    use outbox_core::otel::MetricInfo;
    use outbox_core::otel::Metrics;
    use outbox_core::otel::propagate;
}
mod in_outbox_core_trace {
    use outbox_core::trace::AlreadySet;
    use outbox_core::trace::TRACEPARENT;
    use outbox_core::trace::TRACESTATE;
    use outbox_core::trace::TraceContext;
    use outbox_core::trace::set_linker;
    use outbox_core::trace::set_source;
}
mod in_outbox_derive {
    use outbox_derive::Aggregate;
    use outbox_derive::EventSet;
    use outbox_derive::OutboxEvent;
    use outbox_derive::SeaOrmEventSet;
    use outbox_derive::SeaOrmOutboxEvent;
    use outbox_derive::handler;
    use outbox_derive::on_save;
    use outbox_derive::seaorm_handler;
}
mod in_outbox_kafka {
    use outbox_kafka::Kafka;
    use outbox_kafka::Subscription;
    use outbox_kafka::Token;
}
mod in_outbox_loco {
    use outbox_loco::Ctx;
    use outbox_loco::Operator;
    use outbox_loco::OutboxInitializer;
    use outbox_loco::deliver;
    use outbox_loco::prelude;
    use outbox_loco::shutdown;
}
mod in_outbox_loco_prelude {
    use outbox_loco::prelude::Ctx;
    use outbox_loco::prelude::HandlerError;
    use outbox_loco::prelude::MessageContext;
    use outbox_loco::prelude::OutboxEntity;
    use outbox_loco::prelude::OutboxEvent;
    use outbox_loco::prelude::Raise;
    use outbox_loco::prelude::ResultExt;
    use outbox_loco::prelude::Tx;
    use outbox_loco::prelude::handler;
}
mod in_outbox_nats {
    use outbox_nats::ConnectOptions;
    use outbox_nats::Nats;
    use outbox_nats::Subscription;
}
mod in_outbox_rabbitmq {
    use outbox_rabbitmq::RabbitMq;
    use outbox_rabbitmq::Subscription;
}
mod in_outbox_seaorm {
    use outbox_seaorm::Aggregate;
    use outbox_seaorm::Appendable;
    use outbox_seaorm::Appended;
    use outbox_seaorm::AtMostOnce;
    use outbox_seaorm::Batch;
    use outbox_seaorm::BatchArgument;
    use outbox_seaorm::Call;
    use outbox_seaorm::Change;
    use outbox_seaorm::CircuitPolicy;
    use outbox_seaorm::CodeLocation;
    use outbox_seaorm::ConfigError;
    use outbox_seaorm::DeadLetter;
    use outbox_seaorm::DecodeError;
    use outbox_seaorm::DestinationErrors;
    use outbox_seaorm::DueTime;
    use outbox_seaorm::Envelope;
    use outbox_seaorm::ErrorClass;
    use outbox_seaorm::EventBuffer;
    use outbox_seaorm::EventDescriptor;
    use outbox_seaorm::EventError;
    use outbox_seaorm::EventMetadata;
    use outbox_seaorm::EventName;
    use outbox_seaorm::EventSet;
    use outbox_seaorm::FromMessage;
    use outbox_seaorm::Handler;
    use outbox_seaorm::HandlerError;
    use outbox_seaorm::HandlerFn;
    use outbox_seaorm::HandlerPool;
    use outbox_seaorm::HealthStatus;
    use outbox_seaorm::Inbox;
    use outbox_seaorm::InboxError;
    use outbox_seaorm::InvalidEventName;
    use outbox_seaorm::Lag;
    use outbox_seaorm::MessageContext;
    use outbox_seaorm::MessageId;
    use outbox_seaorm::MigrationState;
    use outbox_seaorm::Monitor;
    use outbox_seaorm::Once;
    use outbox_seaorm::OrderingPolicy;
    use outbox_seaorm::Outbox;
    use outbox_seaorm::OutboxEntity;
    use outbox_seaorm::OutboxEvent;
    use outbox_seaorm::OutboxOperator;
    use outbox_seaorm::OutboxRow;
    use outbox_seaorm::OutboxStore;
    use outbox_seaorm::OutboxTransaction;
    use outbox_seaorm::PassReport;
    use outbox_seaorm::Payload;
    use outbox_seaorm::PayloadSchemas;
    use outbox_seaorm::Publication;
    use outbox_seaorm::Raisable;
    use outbox_seaorm::Raise;
    use outbox_seaorm::Raising;
    use outbox_seaorm::Relay;
    use outbox_seaorm::RelayConfig;
    use outbox_seaorm::RelayError;
    use outbox_seaorm::RelayHandle;
    use outbox_seaorm::RelayHealth;
    use outbox_seaorm::Requirement;
    use outbox_seaorm::ResultExt;
    use outbox_seaorm::Retention;
    use outbox_seaorm::RetryPolicy;
    use outbox_seaorm::Router;
    use outbox_seaorm::RouterBuilder;
    use outbox_seaorm::RouterError;
    use outbox_seaorm::RouterErrors;
    use outbox_seaorm::RowId;
    use outbox_seaorm::SaveError;
    use outbox_seaorm::ScheduleChange;
    use outbox_seaorm::Scheduled;
    use outbox_seaorm::SeaOrmStore;
    use outbox_seaorm::State;
    use outbox_seaorm::Status;
    use outbox_seaorm::StoreError;
    use outbox_seaorm::StoreErrorKind;
    use outbox_seaorm::TableNames;
    use outbox_seaorm::Transaction;
    use outbox_seaorm::Tx;
    use outbox_seaorm::UnitOfWork;
    use outbox_seaorm::UnknownValue;
    use outbox_seaorm::Unordered;
    use outbox_seaorm::Upcast;
    use outbox_seaorm::append;
    use outbox_seaorm::append_for;
    use outbox_seaorm::consume;
    use outbox_seaorm::doctor;
    use outbox_seaorm::dropped_events;
    use outbox_seaorm::entity;
    use outbox_seaorm::handler;
    use outbox_seaorm::hooks;
    use outbox_seaorm::migrate;
    use outbox_seaorm::migrate_for;
    use outbox_seaorm::migration;
    use outbox_seaorm::migration_sql;
    use outbox_seaorm::migration_states;
    use outbox_seaorm::migrations;
    use outbox_seaorm::migrations_for;
    use outbox_seaorm::notify;
    use outbox_seaorm::observe;
    use outbox_seaorm::on_save;
    use outbox_seaorm::operate;
    use outbox_seaorm::otel;
    use outbox_seaorm::publish;
    use outbox_seaorm::registered_events;
    use outbox_seaorm::save_all;
    use outbox_seaorm::sensitive;
    use outbox_seaorm::stop_signal;
    use outbox_seaorm::testing;
    use outbox_seaorm::trace;
    use outbox_seaorm::wake_relays;
}
mod in_outbox_seaorm_doctor {
    use outbox_seaorm::doctor::Diagnosis;
    use outbox_seaorm::doctor::DoctorOptions;
    use outbox_seaorm::doctor::Finding;
    use outbox_seaorm::doctor::Severity;
    use outbox_seaorm::doctor::SkippedCheck;
    use outbox_seaorm::doctor::Subject;
    use outbox_seaorm::doctor::examine;
}
mod in_outbox_seaorm_entity {
    use outbox_seaorm::entity::ActiveModel;
    use outbox_seaorm::entity::Column;
    use outbox_seaorm::entity::ColumnIter;
    use outbox_seaorm::entity::Entity;
    use outbox_seaorm::entity::Model;
    use outbox_seaorm::entity::PrimaryKey;
    use outbox_seaorm::entity::PrimaryKeyIter;
    use outbox_seaorm::entity::Relation;
    use outbox_seaorm::entity::RelationIter;
    use outbox_seaorm::entity::find_for;
}
mod in_outbox_seaorm_migration {
    use outbox_seaorm::migration::MigrationState;
    use outbox_seaorm::migration::TABLE_FORMAT;
    use outbox_seaorm::migration::exclusively;
    use outbox_seaorm::migration::migrate;
    use outbox_seaorm::migration::migrate_for;
    use outbox_seaorm::migration::migration_sql;
    use outbox_seaorm::migration::migration_sql_from;
    use outbox_seaorm::migration::migration_states;
    use outbox_seaorm::migration::migrations;
    use outbox_seaorm::migration::migrations_for;
    use outbox_seaorm::migration::migrations_of;
}
mod in_outbox_seaorm_notify {
    use outbox_seaorm::notify::forward_wakeups;
    use outbox_seaorm::notify::forward_wakeups_for;
    use outbox_seaorm::notify::receive_wakeups;
    use outbox_seaorm::notify::receive_wakeups_for;
}
mod in_outbox_seaorm_testing {
    use outbox_seaorm::testing::raised;
    use outbox_seaorm::testing::raised_without_model;
}
mod in_outbox_seaorm_hooks {
    use outbox_seaorm::hooks::raise;
    use outbox_seaorm::hooks::raise_for;
    use outbox_seaorm::hooks::require_transaction;
}
mod in_outbox_web {
    use outbox_web::Action;
    use outbox_web::Console;
    use outbox_web::Operator;
}
mod in_outbox_webhooks {
    use outbox_webhooks::Endpoint;
    use outbox_webhooks::Endpoints;
    use outbox_webhooks::FAN_OUT;
    use outbox_webhooks::SEND;
    use outbox_webhooks::Secret;
    use outbox_webhooks::WebhookError;
    use outbox_webhooks::WebhookRequest;
    use outbox_webhooks::Webhooks;
    use outbox_webhooks::is_public;
}
