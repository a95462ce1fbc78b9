//! Building blocks for stores and other adaptors. **Not stable:** anything here can change in any release.
//!
//! `outbox-seaorm` is built on these names. Applications don't need them.

pub use crate::{
    address::{HIDDEN_ADDRESS, hide_logins, password_at, shown_url, without_login},
    clock::{moved_test_time, test_time, wall_time},
    consume::row_writer::RowWriter,
    event::{
        MAX_AGGREGATE_ID_BYTES, MAX_AGGREGATE_TYPE_BYTES, MAX_CORRELATION_ID_BYTES, MAX_HEADERS_BYTES,
        MAX_ORDERING_KEY_BYTES, MAX_PAYLOAD_BYTES, MAX_PAYLOAD_DEPTH, PayloadReader, aggregate_key,
        decode_json, field_key, lane, named_key,
    },
    handler::{
        BatchArguments, Canceller, Deadline, DeadlinePause, Dispatch, Finish, HandledRow, HandlerFuture,
        HandlerOutput, States, Verdict, Verdicts,
    },
    mask::mask,
    observe::{
        count_written, dead_letter_observer,
        gauges::{Gauge, GaugeValue, gauges},
        written_events,
    },
    operate::{
        allowed::{Refusal, RowState},
        both_tables::{candidates_of_both, list_among_both, list_both, only_for_events, shown_effects},
        calls::{AffectedCalls, CallAction},
        cause::{MaskValues, cause_of},
        dead_groups::{DeadGroup, DeadGroups},
        errors::{ErrorFilter, ErrorScope, LastFailure, RowErrors},
        handlers::update_fully,
        matches::rows_by_id,
        outages::FailingRows,
        parse::{SPAN_HINT, TIME_HINT, parse_event, parse_span, parse_time, parse_until, stored_word},
        purge::{PurgeStop, purge_in_batches},
        repair::RepairSteps,
        replay_order::ReplayOrder,
        search::{as_listed, search, search_page},
        tools::forget_handlers,
    },
    origin::{Origin, command_line, log},
    panics::catch_panic,
    printed::{code, code_parts, key_list, one_line, prose, shell, visible},
    publish::{cached::Cached, cloud_event::outgoing, dial::connect_to_any, rabbitmq::rabbitmq_queue_risks},
    raise::{ReceiverIds, buffer::LastSave, transaction_outcome::*},
    risk::RiskScope,
    router::HandlerDescriptor,
    row::{
        AttemptOutcome, FailedAttempt, Failure, HandlerReport, Isolation, LeaseToken, MAX_ERROR_CHARS,
        NOT_CALLED, Recovered, Recovery, SKIPPED, TOO_LATE, Transition, decide, decide_unreadable, isolation,
        key_order, last_error,
    },
    start::{Assembled, Preparation, Startup, Stores},
    store::{
        Announcement, BLOCKED, BackfillDefinition, Behind, CLOCK_TOLERANCE, ClaimReport, ClaimRequest,
        Claimed, Consent, Control, EffectChange, Ended, JUST_CLAIMED, LockedRow, MAX_CANDIDATES, Mark,
        MarkReport, MarksHeldUp, PermitRequest, Permits, PurgeCursor, PurgePart, Queue, QueuedRow,
        RAISED_AGGREGATE_HEADER, RAISED_HEADER_PREFIX, Rate, Registry, RegistryUpdate, Renewal,
        RenewalReport, Replays, RetryFailing, RetryReport, ScheduleAdvance, ScheduleCursors, Selection,
        UnfinishedRow, WITHOUT_TURN, catch_up, delivery, shown_as_uncertain, with_time_limit,
    },
    time_span::{exact_span, span},
    tuning::{MANY_ROUTES, MAX_LOOKS, MAX_RUN, MAX_WINDOW, STORE_TIMEOUT},
    wake::{LocalCommits, OutboxName, wake_local_relays, wake_local_relays_of, wake_relays_of},
};

#[cfg(feature = "tls")]
pub use crate::publish::tls::tls_config;
#[cfg(feature = "testing")]
pub use crate::testing::side_work::{SideStep, SideWork};

/// Pure row operations for stores that read a whole row, change it and write it back.
pub mod store_rules {
    pub use crate::store_rules::*;
}

/// The doctor's checks that work with each store, and the types of a store's own checks.
pub mod doctor {
    pub use crate::operate::tools::doctor::{
        AffectedRows, CheckFailed, CheckResult, Context, DeliveryProblems, ExpiredLease, LateRows,
        UnhandledEvents, check_backfills, check_catch_ups, check_delivery, check_received,
        no_aggregate_index, purge_behind, time,
    };
}
