//! Building blocks for stores and other adaptors. **Not stable:** anything here can change in any release.
//!
//! `outbox-seaorm` is built on these names. Applications don't need them.

pub use crate::{
    address::{HIDDEN_ADDRESS, without_login},
    event::{
        MAX_AGGREGATE_ID_BYTES, MAX_AGGREGATE_TYPE_BYTES, MAX_CORRELATION_ID_BYTES, MAX_HEADERS_BYTES,
        MAX_ORDERING_KEY_BYTES, MAX_PAYLOAD_BYTES, MAX_PAYLOAD_DEPTH, PayloadReader, aggregate_key,
        decode_json, field_key, lane, named_key,
    },
    handler::{
        BatchArguments, Deadline, DeadlinePause, Dispatch, Finish, HandledRow, HandlerFuture, HandlerOutput,
        States, Verdict, Verdicts,
    },
    observe::{
        count_written, dead_letter_observer,
        gauges::{Gauge, GaugeValue, gauges},
        written_events,
    },
    operate::purge::{PurgeStop, purge_in_batches},
    origin::{Origin, command_line, log},
    panics::catch_panic,
    printed::{code, code_parts, one_line, prose, shell, visible},
    publish::{cached::Cached, dial::connect_to_any},
    raise::{buffer::LastSave, transaction_outcome::*},
    router::HandlerDescriptor,
    row::{
        AttemptOutcome, ClaimedRow, DeadLetter, ErrorClass, FailedAttempt, Failure, HandlerReport,
        HandlerState, Isolation, Lease, LeaseToken, MAX_ERROR_CHARS, NOT_CALLED, OperatorAction, OutboxRow,
        Progress, Recovered, Recovery, RetryPolicy, RowId, SKIPPED, Status, TOO_LATE, Transition,
        UnknownValue, UnreadableRow, decide, decide_unreadable, isolation, key_order, last_error,
    },
    start::{Assembled, Startup, Stores},
    store::{
        Announcement, BLOCKED, Behind, CLOCK_TOLERANCE, ClaimRequest, Claimed, Control, Effect, EffectChange,
        EffectState, Ended, HandlerSets, JUST_CLAIMED, LiveRelay, LockedRow, Mark, MarkReport, MarksHeldUp,
        OutboxStore, Pause, PauseEntry, PermitRequest, Permits, Purge, PurgeReport, PurgeTarget, Queue,
        QueuedRow, Rate, Registry, RegistryUpdate, Renewal, RenewalReport, RetryFailing, RetryReport,
        ScheduleAdvance, ScheduleCursors, Selection, StoreError, StoreErrorKind, WITHOUT_TURN, catch_up,
        delivery, shown_as_uncertain, with_time_limit,
    },
    time_span::{exact_span, span},
    tools::forget_handlers,
    tuning::{MAX_LOOKS, MAX_RUN, MAX_WINDOW, STORE_TIMEOUT},
    wake::{LocalCommits, OutboxName, wake_local_relays, wake_local_relays_of, wake_relays_of},
};

#[cfg(feature = "tls")]
pub use crate::publish::tls::tls_config;
#[cfg(feature = "testing")]
pub use crate::testing::side_work::{SideStep, SideWork};

/// Pure row operations for stores that read a whole row, change it and write it back.
pub mod whole_rows {
    pub use crate::whole_rows::*;
}
