//! Operators, their permissions, and the audit records of their actions.

/// The person who uses the console. Your application inserts it into the extensions of each request.
///
/// An operator has read-only access until you grant more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operator {
    name: String,
    rights: Vec<Permission>,
}

/// A permission beyond read-only access.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permission {
    Act,
    SeePayloads,
    Purge,
}

impl Permission {
    /// Returns the name of the [`Operator`] method that grants this permission.
    pub(crate) fn method(self) -> &'static str {
        match self {
            Self::Act => "may_act",
            Self::SeePayloads => "may_see_payloads",
            Self::Purge => "may_purge",
        }
    }

    /// Returns the flag of `outbox web` that grants this permission.
    pub(crate) fn flag(self) -> &'static str {
        match self {
            Self::Act | Self::Purge => "--write",
            Self::SeePayloads => "--payload",
        }
    }
}

impl Operator {
    /// Creates an operator who may see everything except payloads. The name is stored with each action.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), rights: Vec::new() }
    }

    /// Sets whether the operator may replay, skip, retry, release, pause and resume.
    #[must_use]
    pub fn may_act(self, granted: bool) -> Self {
        self.with(Permission::Act, granted)
    }

    /// Sets whether the operator may see payloads and headers, and select events by any header. Each view is logged.
    #[must_use]
    pub fn may_see_payloads(self, granted: bool) -> Self {
        self.with(Permission::SeePayloads, granted)
    }

    /// Sets whether the operator may delete finished events.
    #[must_use]
    pub fn may_purge(self, granted: bool) -> Self {
        self.with(Permission::Purge, granted)
    }

    fn with(mut self, permission: Permission, granted: bool) -> Self {
        self.rights.retain(|other| *other != permission);
        self.rights.extend(granted.then_some(permission));
        self
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn has(&self, permission: Permission) -> bool {
        self.rights.contains(&permission)
    }
}

/// Something that an operator did, for an audit trail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Action<'a> {
    /// The operator's name.
    pub by: &'a str,
    /// The kind of action: `replay`, `skip`, `retry-now`, `release`, `catch-up`, `pause`, `resume`, `purge` or
    /// `show-payload`.
    pub verb: &'static str,
    /// The event's id, or what was paused, sent again or deleted.
    pub target: &'a str,
    /// The reason that the operator gave.
    pub reason: Option<&'a str>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_right_can_be_granted_and_taken_back() {
        let ann = Operator::new("ann").may_act(true).may_purge(true).may_act(false);
        assert_eq!(
            [Permission::Act, Permission::SeePayloads, Permission::Purge]
                .map(|permission| ann.has(permission)),
            [false, false, true]
        );
    }
}
