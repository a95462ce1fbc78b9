use super::execute;
use outbox_seaorm::{
    Envelope, Inbox, MessageId, Outbox, UnitOfWork, extend::Transaction, prelude::*, saving::append_for,
};
use outbox_tests::{
    database::count,
    entities::{FullOrder, Order, orders},
    events::OrderPlaced,
};
use sea_orm::{Set, TransactionTrait, entity::prelude::*};
use tokio::{sync::Notify, task::yield_now};

pub(super) mod memo {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "memos")]
    pub(crate) struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: i32,
        pub text: String,
        #[sea_orm(default_value = 0)]
        pub version: i32,
    }
}

/// The same table, with hooks that raise its event by hand.
mod own_memo {
    use outbox_seaorm::hooks;
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "memos")]
    pub(crate) struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: i32,
        pub text: String,
    }

    #[async_trait::async_trait]
    impl ActiveModelBehavior for ActiveModel {
        async fn before_save<C: ConnectionTrait>(self, db: &C, _: bool) -> Result<Self, DbErr> {
            hooks::require_transaction(db, "memo").map(|()| self)
        }

        async fn after_save<C: ConnectionTrait>(model: Model, db: &C, _: bool) -> Result<Model, DbErr> {
            hooks::raise(db, "memo", model.id, super::MemoChanged {}).await.map(|_| model)
        }
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "memos.memo-changed", version = 1)]
struct MemoChanged {}

static IS_STUCK: Notify = Notify::const_new();

/// Lets the `before_save` of a memo with the text "waiting" succeed, or the `after_save` of one with "rejected" fail.
pub(super) static MAY_CONTINUE: Notify = Notify::const_new();

#[on_save(memo_events, name = "memo", version = version)]
impl ActiveModelBehavior for memo::ActiveModel {
    async fn before_save<C: ConnectionTrait>(self, _: &C, _: bool) -> Result<Self, DbErr> {
        if self.text == Set("waiting".to_owned()) {
            IS_STUCK.notify_one();
            MAY_CONTINUE.notified().await;
        }
        yield_now().await;
        Ok(self)
    }

    async fn after_save<C: ConnectionTrait>(
        model: memo::Model,
        _: &C,
        _: bool,
    ) -> Result<memo::Model, DbErr> {
        if model.text == "stuck" {
            IS_STUCK.notify_one();
            std::future::pending::<()>().await;
        }
        if model.text == "rejected" {
            IS_STUCK.notify_one();
            MAY_CONTINUE.notified().await;
            return Err(DbErr::Custom("rejected".into()));
        }
        yield_now().await;
        Ok(model)
    }
}

fn memo_events(_: Change<'_, memo::Model>, events: &mut EventBuffer<memo::Model>) {
    events.raise(MemoChanged {});
}

pub(super) async fn create_table(db: &DatabaseConnection) {
    db.get_schema_builder().register(memo::Entity).apply(db).await.unwrap();
}

/// A memo whose `after_save` never returns.
pub(super) fn stuck() -> memo::ActiveModel {
    memo::ActiveModel { id: Set(0), text: Set("stuck".into()), ..Default::default() }
}

/// Saves a memo whose `after_save` waits for [`MAY_CONTINUE`], and then makes the save roll back.
pub(super) async fn save_rejected(tx: &impl OutboxConnection) -> Result<memo::Model, DbErr> {
    memo::ActiveModel { text: Set("rejected".into()), ..stuck() }.raising(MemoChanged {}).insert(tx).await
}

pub(super) async fn until_stuck(save: impl Future<Output: std::fmt::Debug>) {
    tokio::select! {
        result = save => panic!("the save has ended: {result:?}"),
        () = IS_STUCK.notified() => {}
    }
}

/// The ways to store one event in a transaction. All but the last two also change one row.
#[derive(Clone, Copy, Debug)]
pub(super) enum Form {
    Aggregate,
    /// An aggregate, which a plain transaction saves through a `DatabaseExecutor`.
    Executor,
    Children,
    Unit,
    Raising,
    Insert,
    Update,
    Delete,
    ModelEx,
    GenericInsert,
    GenericUpdate,
    GenericDelete,
    OwnHooks,
    BulkInsert,
    BulkUpdate,
    BulkDelete,
    Upsert,
    /// An effect of `Inbox::once` with two statements, which only the inbox keeps together.
    Inbox,
    AppendFor,
    Append,
    AppendOnce,
}

impl Form {
    pub(super) const ALL: [Self; 20] = [
        Self::Aggregate,
        Self::Children,
        Self::Unit,
        Self::Raising,
        Self::Insert,
        Self::Update,
        Self::Delete,
        Self::ModelEx,
        Self::GenericInsert,
        Self::GenericUpdate,
        Self::GenericDelete,
        Self::OwnHooks,
        Self::BulkInsert,
        Self::BulkUpdate,
        Self::BulkDelete,
        Self::Upsert,
        Self::Inbox,
        Self::AppendFor,
        Self::Append,
        Self::AppendOnce,
    ];

    /// Deletes earlier events, and inserts the row that the form changes.
    pub(super) async fn prepare(self, db: &DatabaseConnection, id: i32) {
        execute(db, "DELETE FROM outbox").await;
        if !matches!(
            self,
            Self::Insert | Self::ModelEx | Self::GenericInsert | Self::OwnHooks | Self::BulkInsert
        ) {
            execute(db, &format!("INSERT INTO memos VALUES ({id}, 'old', 0)")).await;
        }
    }

    pub(super) async fn run<C>(self, tx: &C, id: i32) -> Result<(), SaveError>
    where
        C: Transaction + TransactionTrait<Transaction = C> + Send,
    {
        use memo::{Column, Entity};
        let code = id.to_string();
        let memo = memo::ActiveModel { id: Set(id), text: Set("new".into()), ..Default::default() };
        let event = OrderPlaced { order_id: id, total_cents: 0 };
        match self {
            Self::Aggregate | Self::Executor => drop(Order::place(&code).save(tx).await?),
            Self::Children => drop(FullOrder::place(&code, 1).save(tx).await?),
            Self::Unit => UnitOfWork::new().save(&mut Order::place(&code)).run(tx).await?,
            Self::Raising => {
                let order =
                    orders::ActiveModel { code: Set(code), status: Set("new".into()), ..Default::default() };
                order.raising(event).insert(tx).await?;
            }
            Self::Insert => drop(memo.insert(tx).await?),
            Self::Update => drop(memo.update(tx).await?),
            Self::Delete => assert_eq!(memo.delete(tx).await?.rows_affected, 1),
            Self::ModelEx => drop(memo.into_ex().insert(tx).await?),
            Self::GenericInsert => drop(ActiveModelTrait::insert(memo, tx).await?),
            Self::GenericUpdate => drop(ActiveModelTrait::update(memo, tx).await?),
            Self::GenericDelete => assert_eq!(ActiveModelTrait::delete(memo, tx).await?.rows_affected, 1),
            Self::OwnHooks => drop(own_memo::ActiveModel { id: Set(id), text: memo.text }.insert(tx).await?),
            Self::BulkInsert => drop(Entity::insert_with_events([memo]).exec(tx).await?),
            Self::BulkUpdate => {
                let update = Entity::update_with_events().col_expr(Column::Text, "new".into());
                update.filter(Column::Id.eq(id)).exec(tx).await?;
            }
            Self::BulkDelete => drop(Entity::delete_with_events().filter(Column::Id.eq(id)).exec(tx).await?),
            Self::Upsert => {
                Entity::insert_with_events([memo]).on_conflict([Column::Id], [Column::Text]).exec(tx).await?;
            }
            Self::Inbox => {
                let effect = async |tx: &C| {
                    tx.execute_unprepared(&format!("UPDATE memos SET text = 'new' WHERE id = {id}")).await?;
                    Outbox::new().append(tx, event).await
                };
                assert!(!Inbox::new().once(tx, &code, MessageId::new(), effect).await?.is_duplicate());
            }
            Self::AppendFor => {
                append_for(tx, &memo::Model { id, text: String::new(), version: 0 }, MemoChanged {}).await?;
            }
            Self::Append => {
                let envelope = Envelope::new(&event)?.with_ordering_key(&code);
                Outbox::new().append_envelopes(tx, &[envelope]).await?;
            }
            Self::AppendOnce => {
                Outbox::new().append_once(tx, MessageId::from_name(&code), event).await?;
            }
        }
        Ok(())
    }

    /// Whether the change of the row is stored, or `None` if the form changes no row.
    pub(super) async fn is_stored(self, db: &DatabaseConnection, id: i32) -> Option<bool> {
        let (rows, expected) = match self {
            Self::Append | Self::AppendOnce => return None,
            Self::Aggregate | Self::Executor | Self::Children | Self::Unit | Self::Raising => {
                (format!("orders WHERE code = '{id}'"), 1)
            }
            Self::Delete | Self::GenericDelete | Self::BulkDelete => (format!("memos WHERE id = {id}"), 0),
            Self::AppendFor => (format!("memos WHERE id = {id} AND version = 1"), 1),
            _ => (format!("memos WHERE id = {id} AND text = 'new'"), 1),
        };
        let is_stored = count(db, &rows).await.unwrap() == expected;
        if matches!(self, Self::Inbox) {
            let records = count(db, &format!("outbox_inbox WHERE consumer = '{id}'")).await;
            assert_eq!(records, Ok(i64::from(is_stored)), "the record of message {id}");
        }
        Some(is_stored)
    }
}
