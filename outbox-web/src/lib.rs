//! The operator's console of an outbox, in the browser: an axum [`Router`](axum::Router) with everything that the
//! `outbox` command can do.
//!
//! Every page is closed until your application names the operator. Mount it behind your own login:
//!
//! ```
//! use axum::{Router, extract::Request, middleware::{Next, from_fn}, response::Response};
//! use outbox_seaorm::SeaOrmStore;
//! use outbox_web::{Console, Operator};
//!
//! fn app(store: SeaOrmStore) -> Router {
//!     let console = Console::new(store).name("shop", "production");
//!     // `nest` would not answer /ops/outbox/
//!     Router::new().nest_service("/ops/outbox", console.into_router().layer(from_fn(sign_in)))
//! }
//!
//! async fn sign_in(mut request: Request, next: Next) -> Response {
//!     // Ask your session, single sign-on or proxy for the user here, and refuse others.
//!     let operator = Operator::new("ann").may_act(true);
//!     request.extensions_mut().insert(operator);
//!     next.run(request).await
//! }
//! ```
//!
//! `docs/console.md` describes the pages, the permissions and the security.
//!
//! # Limits
//!
//! * Tenants are found among 50,000 failing rows. A tenant's backlog omits events that no relay has claimed yet.
//! * A search that no index supports reads for three seconds, and then offers to continue.
//! * A dead letter that was processed again on the command line appears as skipped.

mod access;
mod actions;
mod assets;
mod blocked;
mod chart;
mod console;
mod context;
mod failure;
mod filter;
mod guard;
mod history;
mod layout;
mod main_causes;
mod metrics;
mod pages;
mod params;
mod parts;
mod search;
mod shared;
mod text;
mod trend;

pub use access::{Action, Operator};
pub use console::Console;
