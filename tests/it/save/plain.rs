use outbox_seaorm::{
    Aggregate, Change, EventBuffer, Outbox, OutboxEntity, OutboxEvent, OutboxTransaction, Raise, SaveError,
    on_save, saving::append_for,
};
use outbox_tests::{
    database::{Backend, TestDatabase},
    entities::{Order, orders, seats},
    events::OrderNumbered,
    for_each_database,
    statements::Statements,
    subject::{Sql, Subject},
};
use schemars::JsonSchema;
use sea_orm::{
    ActiveModelBehavior, ActiveModelTrait, ConnectionTrait, DbErr, EntityTrait, IntoActiveModel, ModelTrait,
    Set, TransactionTrait, sea_query::Expr,
};
use serde::{Deserialize, Serialize};
use std::assert_matches;

use super::key_locks::assert_waits;

for_each_database! {
    each_way_to_save_a_row_shares_its_key_and_version,
    callers_on_a_pool_raise_events_without_a_change,
    generic_code_needs_a_transaction,
    a_change_is_undone_if_its_event_fails_even_if_the_caller_commits,
    a_failed_write_raises_nothing_even_if_the_caller_commits,
    a_save_that_changes_nothing_raises_nothing,
    a_missing_or_stale_row_is_refused,
    children_of_a_cascading_save_raise_their_events,
    raising_saves_and_deletes_as_seaorm_does,
    events_of_a_bulk_update_wait_for_a_save_of_their_row,
    concurrent_saves_see_the_row_that_the_other_one_has_written,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "members.member-changed", version = 1)]
struct Changed(String);

mod clubs {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "clubs")]
    pub(super) struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub name: String,
        #[sea_orm(has_many)]
        pub members: HasMany<super::members::Entity>,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

mod members {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "members")]
    pub(super) struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        #[sea_orm(unique)]
        pub name: String,
        pub version: i32,
        pub club_id: Option<i32>,
        #[sea_orm(belongs_to, from = "club_id", to = "id")]
        pub club: BelongsTo<Option<super::clubs::Entity>>,
    }
}

impl OutboxEntity for members::Entity {
    const NAME: &str = "member";
    const VERSION_COLUMN: Option<&str> = Some("version");
}

#[on_save(member_events)]
#[sea_orm::prelude::async_trait::async_trait]
impl ActiveModelBehavior for members::ActiveModel {
    async fn before_save<C: ConnectionTrait>(mut self, _: &C, _: bool) -> Result<Self, DbErr> {
        if let Set(name) = &mut self.name {
            name.make_ascii_lowercase();
        }
        Ok(self)
    }

    async fn after_save<C>(
        model: <Self::Entity as EntityTrait>::Model,
        _: &C,
        _: bool,
    ) -> Result<members::Model, DbErr>
    where
        C: ConnectionTrait,
    {
        if model.name == "refused" { Err(DbErr::Custom("by the hook".into())) } else { Ok(model) }
    }
}

fn member_events(change: Change<'_, members::Model>, events: &mut EventBuffer<members::Model>) {
    let text = match change {
        Change::Inserted(new) => format!("+{}", new.name),
        Change::Updated { before, after } => format!("{}>{}", before.name, after.name),
        Change::Deleted(old) => format!("-{}", old.name),
    };
    events.raise(Changed(if text.contains("huge") { "x".repeat(2 << 20) } else { text }));
}

#[derive(Debug, Aggregate)]
#[aggregate(name = "member", version = version)]
struct Member {
    #[aggregate(root)]
    root: members::ActiveModel,
    #[aggregate(events)]
    events: EventBuffer<members::Model>,
}

fn member(name: &str) -> members::ActiveModel {
    members::ActiveModel { name: Set(name.into()), ..Default::default() }
}

fn renamed(model: &members::Model, name: &str) -> members::ActiveModel {
    members::ActiveModel { name: Set(name.into()), ..model.clone().into_active_model() }
}

/// Creates the tables, with a first member.
async fn ann(database: &TestDatabase) -> members::Model {
    let tables = database.db.get_schema_builder().register(clubs::Entity).register(members::Entity);
    tables.apply(&database.db).await.unwrap();
    member("Ann").insert(&database.db).await.unwrap()
}

/// Each stored event as `key version payload`.
async fn events(database: &TestDatabase) -> Vec<String> {
    let describe = |row: outbox_seaorm::relay::OutboxRow| {
        let outbox_seaorm::Envelope { ordering_key, aggregate_version, payload, .. } = row.envelope;
        format!("{} {} {}", ordering_key.unwrap(), aggregate_version.unwrap_or(0), payload.trim_matches('"'))
    };
    Sql::new(database).rows().await.into_iter().map(describe).collect()
}

async fn names(database: &TestDatabase) -> Vec<String> {
    let mut all = members::Entity::find().all(&database.db).await.unwrap();
    all.sort_by_key(|model| model.id);
    all.into_iter().map(|model| model.name).collect()
}

async fn each_way_to_save_a_row_shares_its_key_and_version(database: &TestDatabase) {
    let db = &database.db;
    let model =
        renamed(&ann(database).await, "bea").raising(Changed("raised".into())).update(db).await.unwrap();
    let mut aggregate = Member::from(model);
    aggregate.name = Set("cy".into());
    aggregate.raise(Changed("of the aggregate".into()));
    let model = aggregate.save(db).await.unwrap();
    let tx = db.begin().await.unwrap();
    <members::Entity as EntityTrait>::update_many()
        .col_expr(members::Column::Name, Expr::value("di"))
        .exec(&tx)
        .await
        .unwrap();
    append_for(&tx, &model, Changed("bulk".into())).await.unwrap();
    tx.commit().await.unwrap();
    aggregate.raise(Changed("late".into()));
    assert_matches!(aggregate.save(db).await, Err(SaveError::Stale { loaded: 3, stored: 4, .. }));
    let model = members::Entity::find().one(db).await.unwrap().unwrap();
    model
        .into_active_model()
        .raising_with(|old| Changed(format!("bye {}", old.name)))
        .delete(db)
        .await
        .unwrap();
    let expected =
        ["1 +ann", "2 ann>bea", "2 raised", "3 bea>cy", "3 of the aggregate", "4 bulk", "5 -di", "5 bye di"];
    assert_eq!(events(database).await, expected.map(|event| format!("member/1 {event}")));
}

async fn callers_on_a_pool_raise_events_without_a_change(database: &TestDatabase) {
    let (model, db) = (ann(database).await, database.db.clone());
    // The futures can be sent to other threads, as SeaORM's can.
    let calls = async move {
        let model = renamed(&model, "Bea").update(&db).await.unwrap();
        assert_eq!(renamed(&model, "cy").update_without_returning(&db).await.unwrap().rows_affected, 1);
        let by_id = members::ActiveModel { id: Set(model.id), ..member("di") };
        assert_eq!(by_id.save(&db).await.unwrap().version.unwrap(), 4);
        let other = member("eve").insert(&db).await.unwrap();
        assert_eq!(other.delete(&db).await.unwrap().rows_affected, 1);
        members::ActiveModel { id: Set(model.id), ..Default::default() }.delete(&db).await.unwrap();
    };
    tokio::spawn(calls).await.unwrap();
    let expected = ["1 1 +ann", "1 2 ann>bea", "1 3 bea>cy", "1 4 cy>di", "2 1 +eve", "2 2 -eve", "1 5 -di"];
    assert_eq!(events(database).await, expected.map(|event| format!("member/{event}")));
}

async fn generic_code_needs_a_transaction(database: &TestDatabase) {
    let (model, db) = (ann(database).await, &database.db);
    for refused in [
        ActiveModelTrait::insert(member("bea"), db).await.map(drop),
        ActiveModelTrait::update(renamed(&model, "bea"), db).await.map(drop),
        ActiveModelTrait::update_without_returning(renamed(&model, "bea"), db).await.map(drop),
        ModelTrait::delete(model.clone(), db).await.map(drop),
    ] {
        assert!(refused.unwrap_err().to_string().contains("begin a transaction and pass that"));
    }
    assert_eq!(names(database).await, ["ann"]);
    let tx = db.begin().await.unwrap();
    let other = ActiveModelTrait::insert(member("bea"), &tx).await.unwrap();
    ActiveModelTrait::update_without_returning(renamed(&model, "cy"), &tx).await.unwrap();
    ModelTrait::delete(other, &tx).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!(events(database).await[1..], ["member/2 1 +bea", "member/1 2 ann>cy", "member/2 2 -bea"]);
}

async fn a_change_is_undone_if_its_event_fails_even_if_the_caller_commits(database: &TestDatabase) {
    let (model, db) = (ann(database).await, &database.db);
    let huge = members::ActiveModel { version: Set(1), ..member("huge one") };
    let huge = <members::Entity as EntityTrait>::insert(huge).exec_with_returning(db).await.unwrap();
    let tx = db.begin().await.unwrap();
    for failed in [
        ActiveModelTrait::insert(member("huge"), &tx).await.map(drop),
        ActiveModelTrait::update(renamed(&model, "huge"), &tx).await.map(drop),
        ModelTrait::delete(huge, &tx).await.map(drop),
        renamed(&model, "bea").raising_with(|_| Changed("x".repeat(2 << 20))).update(&tx).await.map(drop),
    ] {
        assert!(failed.unwrap_err().to_string().contains("members.member-changed"));
    }
    tx.commit().await.unwrap();
    assert_eq!(renamed(&model, "refused").update(db).await, Err(DbErr::Custom("by the hook".into())));
    assert_eq!(names(database).await, ["ann", "huge one"]);
    assert_eq!(events(database).await, ["member/1 1 +ann"]);
}

async fn a_failed_write_raises_nothing_even_if_the_caller_commits(database: &TestDatabase) {
    ann(database).await;
    let bea = member("bea").insert(&database.db).await.unwrap();
    let carry_on = async |tx: &OutboxTransaction| {
        for taken in
            [member("ann").insert(tx).await, ActiveModelTrait::update(renamed(&bea, "ann"), tx).await]
        {
            assert_matches!(
                taken.unwrap_err().sql_err(),
                Some(sea_orm::SqlErr::UniqueConstraintViolation(_))
            );
        }
        renamed(&bea, "cy").update(tx).await
    };
    OutboxTransaction::run(&database.db, carry_on).await.unwrap();
    assert_eq!(events(database).await[2..], ["member/2 2 bea>cy"]);
}

async fn a_save_that_changes_nothing_raises_nothing(database: &TestDatabase) {
    let (model, db) = (ann(database).await, &database.db);
    assert_eq!(model.clone().into_active_model().update(db).await.unwrap(), model);
    let model = model.into_active_model().reset_all().update(db).await.unwrap();
    model.into_active_model().raising(Changed("alone".into())).update(db).await.unwrap();
    assert_eq!(events(database).await, ["member/1 1 +ann", "member/1 3 alone"]);
}

async fn a_missing_or_stale_row_is_refused(database: &TestDatabase) {
    let (stale, db) = (ann(database).await, &database.db);
    renamed(&stale, "bea").update(db).await.unwrap();
    let missing = members::Model { id: 7, ..stale.clone() };
    for model in [stale, missing.clone()] {
        let event = || Changed("wrong".into());
        for refused in [
            renamed(&model, "cy").update(db).await.map(drop),
            renamed(&model, "cy").raising(event()).update(db).await.map(drop),
            model.clone().into_active_model().raising(event()).delete(db).await.map(drop),
            model.delete(db).await.map(drop),
        ] {
            assert_eq!(refused, Err(DbErr::RecordNotUpdated));
        }
    }
    let tx = db.begin().await.unwrap();
    assert_matches!(append_for(&tx, &missing, Changed("wrong".into())).await, Err(SaveError::Gone { .. }));
    let seat = seats::Model { hall: "a".into(), number: 1, taken: false };
    assert_matches!(append_for(&tx, &seat, Changed("wrong".into())).await, Err(SaveError::Gone { .. }));
    tx.commit().await.unwrap();
    assert_eq!(events(database).await, ["member/1 1 +ann", "member/1 2 ann>bea"]);
}

async fn children_of_a_cascading_save_raise_their_events(database: &TestDatabase) {
    ann(database).await;
    let club =
        clubs::ActiveModel::builder().set_name("chess").add_member(member("bea")).add_member(member("cy"));
    let mut club = club.save(&database.db).await.unwrap();
    club.members[1].name = Set("di".into());
    club.save(&database.db).await.unwrap();
    assert_eq!(events(database).await[1..], ["member/2 1 +bea", "member/3 1 +cy", "member/3 2 cy>di"]);
}

async fn raising_saves_and_deletes_as_seaorm_does(database: &TestDatabase) {
    let db = &database.db;
    let new =
        orders::ActiveModel { code: Set("a".into()), status: Set("placed".into()), ..Default::default() };
    let numbered = |number| OrderNumbered { number };
    let saved =
        new.raising_with(move |order| numbered(order.id.cast_unsigned())).raising(numbered(2)).save(db).await;
    let by_id = orders::ActiveModel { id: Set(saved.unwrap().id.unwrap()), ..Default::default() };
    let paid = orders::ActiveModel { status: Set("paid".into()), ..by_id.clone() };
    assert_eq!(paid.raising(numbered(3)).save(db).await.unwrap().code.unwrap(), "a");
    assert_eq!(by_id.clone().raising(numbered(4)).delete(db).await.unwrap().status, "paid");
    assert_eq!(by_id.raising(numbered(5)).update(db).await, Err(DbErr::RecordNotUpdated));
    assert_eq!(
        events(database).await,
        [1, 2, 3, 4].map(|number| format!("order/1 0 {{\"number\":{number}}}"))
    );
}

async fn events_of_a_bulk_update_wait_for_a_save_of_their_row(database: &TestDatabase) {
    let db = database.db.clone();
    let model = Order::place("a").save(&db).await.unwrap();
    db.execute_unprepared("DELETE FROM outbox").await.unwrap();
    let tx = db.begin().await.unwrap();
    let mut order = Order::from(model.clone());
    order.raise(OrderNumbered { number: 1 });
    order.save(&tx).await.unwrap();
    let second = async move {
        let tx = db.begin().await.unwrap();
        append_for(&tx, &model, OrderNumbered { number: 3 }).await.unwrap();
        tx.commit().await.unwrap();
    };
    let finish_first = async || {
        let envelope = outbox_seaorm::Envelope::new(&OrderNumbered { number: 2 }).unwrap();
        Outbox::new().append_envelopes(&tx, &[envelope.with_aggregate("order", "1")]).await.unwrap();
        tx.commit().await.unwrap();
    };
    assert_waits(database, second, finish_first).await;
    assert_eq!(events(database).await, [1, 2, 3].map(|number| format!("order/1 0 {{\"number\":{number}}}")));
}

async fn concurrent_saves_see_the_row_that_the_other_one_has_written(database: &TestDatabase) {
    ann(database).await;
    let mut saves = tokio::task::JoinSet::new();
    for number in 0..8 {
        let db = database.db.clone();
        saves.spawn(async move {
            // On SQLite, this transaction has no lock yet.
            let tx = db.begin().await?;
            members::ActiveModel { id: Set(1), ..member(&number.to_string()) }.update(&tx).await?;
            tx.commit().await
        });
    }
    assert_eq!(saves.join_all().await, vec![Ok(()); 8]);
    let (events, mut name) = (events(database).await, "ann".to_owned());
    for (version, event) in (2..=9).zip(&events[1..]) {
        name = event.strip_prefix(&format!("member/1 {version} {name}>")).expect(event).to_owned();
    }
    assert_eq!((events.len(), names(database).await), (9, vec![name]));
}

#[outbox_tests::test]
#[ignore = "needs PostgreSQL"]
async fn an_update_needs_the_statements_that_the_manual_names() {
    let database = TestDatabase::ready(Backend::Postgres, "save::plain::statements").await;
    let (model, order) = (ann(&database).await, Order::place("a").save(&database.db).await.unwrap());
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    renamed(&model, "bea").update(&db).await.unwrap();
    let on_save = statements.take();
    let paid = orders::ActiveModel { status: Set("paid".into()), ..order.into_active_model() };
    paid.raising(OrderNumbered { number: 1 }).update(&db).await.unwrap();
    // BEGIN, COMMIT and the check that the transaction is alive aren't reported.
    assert_eq!((on_save.len(), statements.take().len()), (3, 2), "{on_save:?}");
    db.close().await.unwrap();
    database.drop().await;
}
