//! Which handlers are owed new events: the start of any process of their build subscribes them, and
//! only a command or a rule ends that.

use crate::{
    history::Process,
    scenario::{Build, Event, Handler, Kind},
};
use std::collections::{BTreeMap, BTreeSet};

/// What a command or a rule ends for a handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    All,
    V2,
}

impl Scope {
    pub(super) fn includes(self, event: Event) -> bool {
        self == Self::All || event.is_v2
    }
}

#[derive(Default)]
pub(super) struct Subscriptions {
    subscribed: BTreeSet<(Handler, Kind)>,
    /// Handlers that only a process which runs them subscribes again.
    retired: BTreeSet<Handler>,
    read_v2: BTreeSet<Handler>,
    ignore_v2: BTreeSet<Handler>,
    /// The processes that haven't ended. Their rules can take effect at any moment.
    alive: BTreeMap<Process, Build>,
    /// Processes that were there when something was ended, so their start may have come before it.
    overruled: BTreeSet<(Process, Handler, Scope)>,
}

/// What the router of a build ends.
pub(super) fn rules(build: &Build) -> impl Iterator<Item = (Handler, Scope)> {
    let ignoring = build.handlers.iter().filter(|_| build.ignores_v2).map(|handler| (*handler, Scope::V2));
    build.retired.iter().map(|handler| (*handler, Scope::All)).chain(ignoring)
}

impl Subscriptions {
    pub(super) fn launch(&mut self, process: Process, build: &Build) {
        let in_force = self.alive.values().flat_map(rules);
        self.overruled.extend(in_force.map(|(handler, scope)| (process, handler, scope)));
        self.alive.insert(process, build.clone());
    }

    pub(super) fn start(&mut self, process: Process) {
        // The tasks of a killed process can still begin a claim.
        let Some(own) = self.alive.get(&process) else { return };
        let build = own.whole();
        for handler in build.handlers.iter().copied() {
            if own.elsewhere.contains(&handler) && self.retired.contains(&handler) {
                continue;
            }
            let counts = |scope| !self.overruled.contains(&(process, handler, scope));
            if counts(Scope::All) {
                self.retired.remove(&handler);
                let reads = |kind: &Kind| build.handlers_of(*kind).any(|own| own == handler);
                self.subscribed.extend(Kind::ALL.into_iter().filter(reads).map(|kind| (handler, kind)));
            }
            if build.reads_v2 && counts(Scope::All) && counts(Scope::V2) {
                self.read_v2.insert(handler);
                self.ignore_v2.remove(&handler);
            }
        }
    }

    pub(super) fn exit(&mut self, process: Process) {
        self.alive.remove(&process);
    }

    pub(super) fn end(&mut self, handler: Handler, scope: Scope) {
        self.overruled.extend(self.alive.keys().map(|process| (*process, handler, scope)));
        self.read_v2.remove(&handler);
        match scope {
            Scope::All => {
                self.retired.insert(handler);
                self.subscribed.retain(|(other, _)| *other != handler);
            }
            Scope::V2 => drop(self.ignore_v2.insert(handler)),
        }
    }

    pub(super) fn is_owed(&self, handler: Handler, event: Event) -> bool {
        self.subscribed.contains(&(handler, event.kind)) && !self.ignores(handler, event)
    }

    pub(super) fn ignores(&self, handler: Handler, event: Event) -> bool {
        event.is_v2 && self.ignore_v2.contains(&handler)
    }

    /// Whether some build of the handler has read this version.
    pub(super) fn has_read(&self, handler: Handler, event: Event) -> bool {
        self.is_owed(handler, event) && (!event.is_v2 || self.read_v2.contains(&handler))
    }
}
