//! Finds out what an operator's action does with the calls that mustn't repeat. The command and the console both show this.

use super::{Effect, EffectState, ListedRow, OperateError, OutboxOperator, Repeat};
use crate::{row::RowId, store::Consent};
use std::collections::BTreeMap;

/// The most rows whose ids one line has.
const MAX_NAMED_ROWS: usize = 100;

/// An action that can repeat or abandon a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallAction {
    /// The replay of dead letters.
    Replay(Repeat),
    /// New events from these rows. Pass their deliveries too.
    ProcessAgain,
    /// A skip, or the retirement of the rows' handler.
    Abandon,
}

/// What becomes of a call. The most serious consequence sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Consequence {
    CallsAgain,
    StaysCharged,
    StaysUncertain,
    AsksFirst,
    UsesResult,
}

impl Consequence {
    /// Returns `None` if the action doesn't concern the call.
    fn of(action: CallAction, row: &ListedRow, effect: &Effect) -> Option<Self> {
        let class = row.error_class.as_deref().and_then(|class| class.parse().ok());
        let progress = &row.progress();
        let covers = |repeat| Consent { repeat, event_type: &row.event_type, class, progress }.covers(effect);
        Some(match action {
            // The new event has a new message id, so even a finished call is made again.
            CallAction::ProcessAgain => return (!row.id.is_delivery()).then_some(Self::CallsAgain),
            _ if !covers(Repeat::AllCalls) => return None,
            CallAction::Abandon => Self::StaysCharged,
            CallAction::Replay(repeat) if covers(repeat) => Self::CallsAgain,
            CallAction::Replay(_) if effect.has_result() && !effect.lacks_value() => Self::UsesResult,
            CallAction::Replay(_) if effect.settles_at().is_some() => Self::AsksFirst,
            CallAction::Replay(_) => Self::StaysUncertain,
        })
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::CallsAgain => "calls again",
            Self::StaysCharged => "stays charged",
            Self::StaysUncertain => "stays uncertain",
            Self::AsksFirst => "asks first",
            Self::UsesResult => "uses the stored result",
        }
    }
}

/// The calls that an action affects: for each consequence, handler and certainty of the effect, the number of rows and the first ids.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AffectedCalls(BTreeMap<(Consequence, String, bool), (usize, Vec<String>)>);

impl AffectedCalls {
    /// Adds the calls of these rows, which come from a search.
    ///
    /// # Errors
    ///
    /// The store's error.
    pub async fn add(
        &mut self,
        store: &dyn OutboxOperator,
        action: CallAction,
        rows: &[ListedRow],
    ) -> Result<(), OperateError> {
        for (row, effects) in rows.iter().zip(store.effects_of(rows).await?) {
            for effect in &effects {
                if let Some(consequence) = Consequence::of(action, row, effect) {
                    let has_happened = effect.has_result() || effect.state == EffectState::Done;
                    self.insert(consequence, &effect.handler, has_happened, row.id);
                }
            }

            // Without a record, nothing keeps a handler from repeating its call.
            let consequence = if action == CallAction::Abandon {
                Consequence::StaysCharged
            } else {
                Consequence::CallsAgain
            };
            let is_unrecorded = |id: &&String| effects.iter().all(|effect| effect.handler != **id);
            for handler in row.uncertain_handlers.iter().filter(is_unrecorded) {
                self.insert(consequence, handler, false, row.id);
            }
            if row.uncertain_handlers.is_empty() && row.is_uncertain() {
                self.insert(consequence, row.handler.as_deref().unwrap_or("a handler"), false, row.id);
            }
        }
        Ok(())
    }

    pub(super) fn insert(&mut self, consequence: Consequence, handler: &str, has_happened: bool, row: RowId) {
        let (count, ids) = self.0.entry((consequence, handler.to_owned(), has_happened)).or_default();
        *count += 1;
        ids.extend((ids.len() < MAX_NAMED_ROWS).then(|| row.to_string()));
    }

    /// Leaves out the calls of all other handlers.
    pub fn keep_only(&mut self, handler: &str) {
        self.0.retain(|(_, own, _), _| own == handler);
    }

    /// Whether the action calls again, and so needs the operator's explicit consent.
    pub fn calls_again(&self) -> bool {
        self.0.keys().any(|(consequence, ..)| *consequence == Consequence::CallsAgain)
    }

    /// Returns a line for each handler and consequence, the most serious first.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for ((consequence, handler, has_happened), (count, ids)) in &self.0 {
            let rows = if *count == 1 { "row" } else { "rows" };
            let ids = ids.join(", ") + if *count > ids.len() { ", and more" } else { "" };
            let call = match (has_happened, consequence) {
                (true, _) => "whose call has",
                (false, Consequence::StaysCharged) => "if its call has",
                (false, _) => "whose call may have",
            };
            let consequence = consequence.as_str();
            lines.push(format!("{handler} {consequence} in {count} {rows} ({ids}), {call} had its effect"));
        }
        lines
    }
}
