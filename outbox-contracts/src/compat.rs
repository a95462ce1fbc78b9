//! Names of earlier releases, so that their programs still compile. All are deprecated and hidden.

use crate::{Compatibility, ContractCheck};
use outbox_core::EventDescriptor;

/// The former `outbox_core::catalog`. The core can't re-export it, because this crate depends on the core.
#[doc(hidden)]
pub mod catalog {
    use crate::{CheckReport, Compatibility, ContractCheck, ContractError, ContractErrors};
    pub use crate::{Difference, differences_between, export};
    use std::path::Path;

    #[deprecated(note = "use `Compatibility`")]
    pub type Breaks = Compatibility;
    #[deprecated(note = "use `ContractError`")]
    pub type CatalogError = ContractError;
    #[deprecated(note = "use `ContractErrors`")]
    pub type CatalogErrors = ContractErrors;
    #[deprecated(note = "use `ContractCheck`")]
    pub type Check = ContractCheck;
    #[deprecated(note = "use `CheckReport`")]
    pub type Checked = CheckReport;

    #[deprecated(note = "use `outbox_contracts::check`")]
    pub fn check(path: impl AsRef<Path>) -> Result<CheckReport, ContractErrors> {
        ContractCheck::new(path).run()
    }
}

#[expect(non_upper_case_globals, reason = "former variants")]
impl Compatibility {
    #[doc(hidden)]
    #[deprecated(note = "use `Backward`")]
    pub const StoredRows: Self = Self::Backward;
    #[doc(hidden)]
    #[deprecated(note = "use `Forward`")]
    pub const PreviousBuild: Self = Self::Forward;
    #[doc(hidden)]
    #[deprecated(note = "use `RoundTrip`")]
    pub const Itself: Self = Self::RoundTrip;
}

impl ContractCheck {
    #[doc(hidden)]
    #[deprecated(note = "use `only_crate`")]
    pub fn of_crate(self, name: &str) -> Self {
        self.only_crate(name)
    }

    #[doc(hidden)]
    #[deprecated(note = "use `with_events`")]
    pub fn of_events(self, events: impl IntoIterator<Item = &'static EventDescriptor>) -> Self {
        self.with_events(events)
    }

    #[doc(hidden)]
    #[deprecated(note = "use `update`")]
    pub fn updating(self, update: bool) -> Self {
        self.update(update)
    }
}
