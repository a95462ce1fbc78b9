//! Operator actions. GET shows a confirmation page, and only POST changes anything.

mod already_replayed;
pub(crate) mod catch_up;
mod counted;
pub(crate) mod once;
pub(crate) mod pause;
pub(crate) mod purge;
pub(crate) mod release;
mod repair;
pub(crate) mod replay;
mod replay_many;
pub(crate) mod result;
pub(crate) mod resume;
pub(crate) mod retry;
mod selected;
pub(crate) mod skip;
mod steps;

use axum::Form;

/// The fields of a form, in their order.
type Fields = Form<Vec<(String, String)>>;
