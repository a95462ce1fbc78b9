//! A transactional outbox for SeaORM, on PostgreSQL, MySQL/MariaDB and SQLite.
//!
//! A save stores its rows **and** their events in one transaction. A relay then delivers the stored events to their
//! handlers.
//!
//! ```standalone_crate,no_run
//! use outbox_seaorm::prelude::*;
//! use sea_orm::{Database, Set};
//! use std::time::Duration;
//!
//! mod order {
//!     use sea_orm::entity::prelude::*;
//!
//!     #[sea_orm::model]
//!     #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
//!     #[sea_orm(table_name = "orders")]
//!     pub struct Model {
//!         #[sea_orm(primary_key)]
//!         pub id: i32,
//!         pub item: String,
//!     }
//! }
//!
//! #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
//! #[outbox(name = "orders.order-placed", version = 1)]
//! struct OrderPlaced {
//!     order_id: i32,
//!     item: String,
//! }
//!
//! #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
//! #[outbox(name = "orders.order-deleted", version = 1)]
//! struct OrderDeleted {
//!     order_id: i32,
//! }
//!
//! #[on_save(entity = order, name = "order")]
//! fn order_events(change: Change<'_, order::Model>, events: &mut EventBuffer<order::Model>) {
//!     if let Change::Inserted(order) = change {
//!         events.raise(OrderPlaced { order_id: order.id, item: order.item.clone() });
//!     } else if let Change::Deleted(order) = change {
//!         events.raise(OrderDeleted { order_id: order.id });
//!     }
//! }
//!
//! // One handler for each downstream system, so that it receives the events of an order in sequence.
//! #[derive(EventSet)]
//! enum OrderEvent {
//!     Placed(OrderPlaced),
//!     Deleted(OrderDeleted),
//! }
//!
//! #[handler(id = "mail.inform-customer", independent)] // its outage delays no other handler
//! async fn send_mail(event: OrderEvent) -> Result<(), HandlerError> {
//!     match event {
//!         OrderEvent::Placed(order) => println!("mail: thank you for order {}: {}", order.order_id, order.item),
//!         OrderEvent::Deleted(order) => println!("mail: order {} is cancelled", order.order_id),
//!     }
//!     Ok(()) // an error here means: try again later
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let db = Database::connect("sqlite::memory:").await?;
//!     db.get_schema_builder().register(order::Entity).apply(&db).await?;
//!     let relay = outbox_seaorm::start(&db).await?; // creates the outbox tables, and runs the handlers
//!
//!     let order = order::ActiveModel { item: Set("book".into()), ..Default::default() };
//!     let saved = order.insert(&db).await?; // one transaction: INSERT INTO orders, INSERT INTO outbox
//!     println!("saved: order {} and its event", saved.id);
//!
//!     tokio::time::sleep(Duration::from_secs(1)).await; // a service answers requests here
//!     Ok(relay.shutdown().await?)
//! }
//! ```
//!
//! # Layout
//!
//! This page has what most applications need:
//!
//! | items | purpose |
//! | --- | --- |
//! | [`OutboxEvent`](macro@OutboxEvent), [`Scheduled`] | an event that can be stored, and one that is due later |
//! | [`on_save`], [`WithEvents`], [`without_events`] | raise events on each save of an entity |
//! | [`Aggregate`](macro@Aggregate), [`EventBuffer`], [`Raise`] | raise events with a model, and save both together |
//! | [`OutboxConnection`] | replaces the bound `ConnectionTrait` in functions that save |
//! | [`append`], [`OutboxTransaction`] | store events in a transaction with other queries |
//! | [`handler`], [`State`], [`MessageContext`], [`HandlerError`] | handle an event |
//! | [`EventSet`](macro@EventSet), [`Batch`] | handle several types of events, or many events in one call |
//! | [`Tx`], [`Step`] | a handler whose changes happen exactly once, or whose call to a provider never repeats |
//! | [`start()`], [`StartOptions`], [`RelayConfig`], [`RouterBuilder`] | create the tables, and run the handlers |
//! | [`Publication`] | sends events to a message broker |
//!
//! The modules have the rest:
//!
//! | modules | purpose |
//! | --- | --- |
//! | [`prelude`] | the usual names, for one `use` |
//! | [`saving`], [`hooks`], [`bulk`] | several aggregates in one transaction, headers, SeaORM's entity hooks |
//! | `sqlx_tx` | events and the inbox in a transaction of sqlx |
//! | [`relay`] | a relay's health and policies, and the parts to assemble one yourself |
//! | [`publish`], [`consume`] | send events to a message broker, and receive them from one |
//! | [`inbox`] | ignores repeated messages |
//! | `notify` | wakes relays of other processes (PostgreSQL) |
//! | [`migration`] | the tables, for your own `Migrator` |
//! | [`operate`], [`observe`], [`doctor`], [`entity`] | inspect, monitor and repair an outbox |
//! | `testing` | a relay that a test controls, and assertions on events |
//! | [`errors`], [`extend`] | types that few programs have to name |
//!
//! # Features
//!
//! | feature | adds |
//! | --- | --- |
//! | `postgres`, `mysql`, `sqlite` | SeaORM's drivers. Enable at least one in your program; a library can leave the choice to it |
//! | `cron` | recurring events: `RouterBuilder::recurring` |
//! | `opentelemetry` | metrics and traces |
//! | `prometheus` | those metrics for Prometheus, with an exporter |
//! | `rust_decimal` | `Decimal` fields in events |
//! | `seal` | `Sealed<T>`: values that are stored encrypted |
//! | `testing` | a store in memory, a relay that a test controls, and assertions on events |
//! | `tower` | layers around handlers |
//!
//! Choose a runtime (`runtime-tokio…`) on your own `sea-orm` dependency.

// Only docs.rs sets this. It shows which feature an item needs.
#![cfg_attr(docsrs, feature(doc_cfg))]

#[doc(hidden)]
pub mod __private;
pub mod backfill;
/// The builders of [`WithEvents`].
pub mod bulk {
    pub use crate::save::on_save::{DeleteWithEvents, InsertWithEvents, UpdateWithEvents, WithoutEvents};
}
mod connection;
pub mod doctor;
pub mod entity;
pub mod errors;
pub mod extend;
mod handler_pool;
mod handler_tx;
pub mod inbox;
pub mod migration;
#[cfg(feature = "postgres")]
pub mod notify;
mod parts;
pub mod prelude;
pub mod relay;
mod save;
pub mod saving;
mod setup;
mod sql;
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
pub mod sqlx_tx;
mod start;
mod store;
#[cfg(feature = "testing")]
pub mod testing;

pub use backfill::Backfill;
pub use handler_tx::Tx;
#[doc(inline)]
pub use migration::migrate;
#[doc(inline)]
pub use outbox_core::__private::{EventSet, OutboxEvent};
#[cfg(feature = "opentelemetry")]
pub use outbox_core::otel;
pub use outbox_core::{
    Batch, EventBuffer, HandlerError, MessageContext, MessageId, RelayConfig, RelayHandle, ResultExt,
    RetryPolicy, RouterBuilder, Scheduled, State, Step, StepCall, consume, observe, operate,
    publish::{self, Publication},
    sensitive, stop_signal, trace, wake_relays,
};
pub use save::{
    Aggregate, Change, OutboxConnection, OutboxEntity, OutboxTransaction, Raise, SaveError, WithEvents,
    append, hooks, without_events,
};
pub use sql::names::TableNames;
pub use start::{StartOptions, start, start_with};

// The guides use these names from here, and the API reference describes them in their modules.
#[doc(no_inline)]
pub use {
    errors::StartError,
    extend::{Call, EventName, FromMessage},
    inbox::{Inbox, Once},
    migration::migrations,
    observe::{Lag, Monitor},
    operate::OutboxOperator,
    relay::{
        CircuitPolicy, ErrorClass, HandlerPool, Relay, Retention, Router, SeaOrmStore, Status, start_for,
    },
    saving::{
        Envelope, EventMetadata, Outbox, ScheduleChange, UnitOfWork, append_for, dropped_events, save_all,
    },
};

/// Makes a struct or an enum an event that can be stored in the outbox.
///
/// ```
/// use outbox_seaorm::OutboxEvent;
/// use schemars::JsonSchema;
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
/// #[outbox(name = "orders.order-placed", version = 1)]
/// struct OrderPlaced {
///     order_id: i32,
///     total_cents: i64,
/// }
/// ```
#[doc = outbox_core::__outbox_event_attributes!()]
pub use outbox_derive::SeaOrmOutboxEvent as OutboxEvent;

/// Turns an `async fn` into a handler that [`RouterBuilder::discover`] finds.
///
/// ```
/// # use outbox_seaorm::OutboxEvent;
/// # use schemars::JsonSchema;
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
/// # #[outbox(name = "orders.order-placed", version = 1)]
/// # struct OrderPlaced { order_id: i32 }
/// use outbox_seaorm::{HandlerError, MessageContext, State, handler};
///
/// #[derive(Clone)]
/// struct Mailer;
///
/// #[handler(id = "mail.confirm-order")]
/// async fn confirm(event: OrderPlaced, State(mailer): State<Mailer>, cx: &MessageContext) -> Result<(), HandlerError> {
///     let _ = (event.order_id, mailer, cx.message_id());
///     Ok(())
/// }
/// # fn main() {}
/// ```
#[doc = outbox_core::__handler_arguments!()]
pub use outbox_derive::seaorm_handler as handler;

/// Saves a SeaORM model and the events that it has raised in one transaction.
///
/// The struct has a field with the root (an `ActiveModel` or `ActiveModelEx`), one with the buffer of raised events, and any
/// others, which start with their `Default`. The derive adds
///
/// * `new(root)`, and `From` for a loaded model;
/// * `raise(event)`, `try_raise(event)`, and `raise_with(|saved| event)` for events that need a generated key;
/// * `insert`, `update`, `save` and `delete`, which return the model. Like SeaORM's own, they accept a pool, on which they
///   begin a transaction, or a transaction, in which they use a savepoint;
/// * `Deref` to the root, to read and set its fields.
///
/// So your own constructors need other names, such as `place` or `open`.
///
/// ```
/// # mod orders {
/// #     use sea_orm::entity::prelude::*;
/// #     #[sea_orm::model]
/// #     #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
/// #     #[sea_orm(table_name = "orders")]
/// #     pub struct Model { #[sea_orm(primary_key)] pub id: i32, pub status: String }
/// #     impl ActiveModelBehavior for ActiveModel {}
/// # }
/// # use outbox_core::OutboxEvent;
/// # use schemars::JsonSchema;
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
/// # #[outbox(name = "orders.order-placed", version = 1, ordering = none)]
/// # struct OrderPlaced { order_id: i32 }
/// use outbox_seaorm::{Aggregate, EventBuffer};
/// use sea_orm::Set;
///
/// #[derive(Debug, Aggregate)]
/// #[aggregate(name = "order")]
/// struct Order {
///     #[aggregate(root)]
///     root: orders::ActiveModel,
///     #[aggregate(events)]
///     events: EventBuffer<orders::Model>,
/// }
///
/// impl Order {
///     fn place() -> Self {
///         let mut order = Order::new(orders::ActiveModel { status: Set("placed".into()), ..Default::default() });
///         order.raise_with(|saved| OrderPlaced { order_id: saved.id });
///         order
///     }
/// }
///
/// async fn place(db: &sea_orm::DatabaseConnection) -> Result<orders::Model, outbox_seaorm::SaveError> {
///     Order::place().save(db).await
/// }
/// # fn main() {}
/// ```
///
/// # Guarantees
///
/// * The events are stored if and only if the root is.
/// * The buffer is emptied only after the commit. A failed or cancelled save keeps root and events with the same message
///   ids, so another try can't store duplicates.
/// * If the answer to a COMMIT is lost, the next save first checks whether the events are stored.
/// * After a save in your own transaction, the next save checks that this transaction was committed. If it was rolled back,
///   the save returns [`SaveError::RolledBack`], or [`SaveError::LastSaveUnknown`] if the database can't show that.
/// * Code that would lose events doesn't compile: cloning the aggregate, moving its root out, passing the root to
///   `Entity::insert`, or saving on a connection that can't begin a transaction.
///
/// In a transaction, saves run one at a time.
///
/// # Attributes
///
/// | attribute | meaning | default |
/// | --- | --- | --- |
/// | `name = "order"` | stored as `aggregate_type`; keep it when you rename the struct | required |
/// | `tables = TABLES` | a [`TableNames`] constant | the default names |
/// | `version = column` | optimistic locking: an integer column that counts the saves of the root. If the root was saved elsewhere since it was loaded, a save returns [`SaveError::Stale`]. Adds a statement to each save | none |
/// | `numbered` | gives its events [numbers without gaps](MessageContext::event_number). Adds two statements to each save with events | off |
/// | `headers(tenant = tenant_id)` | gives its events [headers from columns](OutboxEntity::HEADERS) of the root. Adds a statement to a delete, and on MySQL to an update without `version` | none |
/// | `crate = ::path` | path of `outbox_seaorm` | `::outbox_seaorm` |
/// | `#[aggregate(root)]` | on the field with the `ActiveModel` or `ActiveModelEx` | required |
/// | `#[aggregate(events)]` | on the field written `EventBuffer<your::Model>` (`ModelEx` for an `ActiveModelEx`) | required |
pub use outbox_derive::Aggregate;

/// Lets one handler get several events: an enum with one variant for each.
///
/// ```
/// # use outbox_seaorm::OutboxEvent;
/// # use schemars::JsonSchema;
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
/// # #[outbox(name = "users.registered", version = 1)]
/// # struct Registered {}
/// # #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
/// # #[outbox(name = "users.renamed", version = 1)]
/// # struct Renamed {}
/// use outbox_seaorm::{EventSet, HandlerError, handler};
///
/// #[derive(EventSet)]
/// enum UserEvent {
///     Registered(Registered),
///     Renamed(Renamed),
/// }
///
/// #[handler(id = "search.index")]
/// async fn index(event: UserEvent) -> Result<(), HandlerError> {
///     match event {
///         UserEvent::Registered(_) | UserEvent::Renamed(_) => Ok(()),
///     }
/// }
/// # fn main() {}
/// ```
///
/// The enum is never stored, and has no name of its own. Each event is converted from its older versions as usual.
///
/// If you renamed or re-export this crate, put `#[outbox(crate = ::path)]` on the enum.
pub use outbox_derive::SeaOrmEventSet as EventSet;

/// Raises events on each save of an entity, with its callers unchanged.
///
/// Put it on a function in the entity's crate. It implements `ActiveModelBehavior` and [`OutboxEntity`] for the entity:
///
/// ```
/// # #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
/// # #[outbox(name = "users.registered", version = 1)]
/// # struct Registered { id: i32 }
/// # mod user {
/// #     use sea_orm::entity::prelude::*;
/// #     #[sea_orm::model]
/// #     #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
/// #     #[sea_orm(table_name = "users")]
/// #     pub struct Model { #[sea_orm(primary_key)] pub id: i32, pub email: String }
/// # }
/// use outbox_seaorm::prelude::*;
///
/// #[on_save(entity = user, name = "user")]
/// fn user_events(change: Change<'_, user::Model>, events: &mut EventBuffer<user::Model>) {
///     if let Change::Inserted(user) = change {
///         events.raise(Registered { id: user.id });
///     }
/// }
/// # fn main() {}
/// ```
///
/// | setting | meaning |
/// | --- | --- |
/// | `entity = user` | the module of the entity |
/// | `name = "user"` | [`OutboxEntity::NAME`] |
/// | `version = column` | [`OutboxEntity::VERSION_COLUMN`] |
/// | `tables = TABLES` | [`OutboxEntity::TABLES`] |
/// | `numbered` | [`OutboxEntity::NUMBERED`] |
/// | `headers(tenant = tenant_id, "customer-id" = customer_id)` | [`OutboxEntity::HEADERS`] |
/// | `unique_id` | the column `id` has `#[sea_orm(unique)]`, so SeaORM defines `delete_by_id` itself |
/// | `crate = ::path` | the path of `outbox_seaorm`, if you renamed or re-export it |
///
/// Each row's events have their own order. To keep a child's events behind its parent's, give both `ordering = key(parent_id)`.
///
/// If the entity has hooks, put `#[on_save(user_events, name = "user")]` on their `impl ActiveModelBehavior` instead. Without
/// `name`, implement [`OutboxEntity`] yourself.
///
/// The attribute adds the methods `insert`, `update`, `update_without_returning`, `save` and `delete` to `ActiveModel`, and
/// `delete` to `Model`. They hide SeaORM's and those of your own traits, and run SeaORM's in a transaction or a savepoint.
/// Generic code that calls SeaORM's
/// traits needs a transaction; on a pool, it gets an error before anything is written.
///
/// **`Entity::insert`, `update_many`, `delete_by_id` and the like run no hook, so they don't compile.** Use
/// [`WithEvents`], which also has the way to write without events. Follow SQL with [`append_for`].
pub use outbox_derive::on_save;
