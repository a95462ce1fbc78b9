//! The kinds of rows in `outbox_control`. `docs/stored-format.md` describes their columns.
//!
//! Templates write `{kind relay}` for the literal `'relay'`. Only the released migrations have literals of their own.

use outbox_core::operate::Pause;

macro_rules! kinds {
    ($($(#[$doc:meta])+ $kind:ident = $text:literal,)+) => {
        /// The column `kind` of a row in `outbox_control`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum ControlKind {
            $($(#[$doc])+ $kind,)+
        }

        impl ControlKind {
            const ALL: &[Self] = &[$(Self::$kind),+];

            pub(crate) fn as_str(self) -> &'static str {
                match self {
                    $(Self::$kind => $text,)+
                }
            }
        }
    };
}

kinds! {
    /// The row that purges and catch-ups lock.
    Lock = "lock",
    /// The number that changes with the relays and the registry.
    Version = "version",
    /// The heartbeat of a running relay.
    Relay = "relay",
    /// The handlers of a service, also while it is stopped.
    Program = "program",
    /// The subscriptions of all handlers.
    Registry = "registry",
    /// A handler that accepts deliveries.
    Queue = "queue",
    /// A pause of everything.
    PauseAll = "pause-all",
    /// A pause of one event.
    PauseEvent = "pause-event",
    /// A pause of one handler.
    PauseHandler = "pause-handler",
    /// A pause of the events with a header.
    PauseHeader = "pause-header",
    /// An unfinished catch-up.
    CatchUp = "catch-up",
    /// The latest run of a backfill.
    Backfill = "backfill",
    /// The used part of a handler's rate limit.
    Rate = "rate",
    /// The stored occurrence of a recurring event.
    Schedule = "schedule",
    /// A consumer's offset in a partition.
    Position = "position",
    /// The requirement that purges have an archive.
    Archive = "archive",
    /// The time up to which finished rows may have been deleted.
    Deleted = "deleted",
    /// A submitted form of the console, with its result.
    Submission = "submission",
}

/// The start of each kind of pause. [`Pause::kind`] follows it.
const PAUSE_PREFIX: &str = "pause-";

impl ControlKind {
    /// Returns `None` for a kind of a later release.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.as_str() == text)
    }

    /// Returns the stored kind of a pause.
    pub(crate) fn text_of_pause(pause: &Pause) -> String {
        format!("{PAUSE_PREFIX}{}", pause.kind())
    }

    /// Returns the [`Pause::kind`] that this kind stores, if any.
    pub(crate) fn pause_kind(self) -> Option<&'static str> {
        self.as_str().strip_prefix(PAUSE_PREFIX)
    }
}
