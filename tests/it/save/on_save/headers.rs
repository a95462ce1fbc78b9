use super::{Changed, open_session};
use outbox_seaorm::{
    Aggregate, Backfill, EventMetadata, append_for,
    prelude::*,
    testing::{raised, raised_without_model},
};
use outbox_tests::{
    database::{Backend, TestDatabase},
    for_each_database,
    subject::{Sql, Subject},
};
use sea_orm::{Condition, IntoActiveModel, Set, TransactionTrait, Unchanged, entity::prelude::*};

for_each_database! {
    each_kind_of_write_gives_its_events_the_headers_of_their_row,
    the_row_replaces_the_headers_of_a_request_and_the_function_those_of_the_row on [sqlite],
    a_stale_model_gives_no_event_its_old_tenant,
    a_column_without_a_text_form_fails_the_save on [sqlite],
}

mod bill {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "bills")]
    pub(super) struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: i32,
        #[sea_orm(column_name = "organisation", default_value = "house")]
        pub tenant_id: String,
        pub customer_id: Option<i64>,
        pub status: String,
    }
}

#[on_save(entity = bill, name = "bill", headers(tenant = tenant_id, "customer-id" = customer_id))]
fn bill_events(change: Change<'_, bill::Model>, events: &mut EventBuffer<bill::Model>) {
    super::raise(change, events, |bill| bill.status.clone());
    if matches!(change, Change::Inserted(bill) if bill.status == "special") {
        events.set_header("tenant", "chosen");
    }
}

#[derive(Aggregate)]
#[aggregate(name = "bill", headers("customer-id" = customer_id, tenant = tenant_id))]
struct Bill {
    #[aggregate(root)]
    root: bill::ActiveModel,
    #[aggregate(events)]
    events: EventBuffer<bill::Model>,
}

#[derive(Aggregate)]
#[aggregate(name = "bill", headers(tenant = tenant_id, "customer-id" = customer_id))]
struct NestedBill {
    #[aggregate(root)]
    root: bill::ActiveModelEx,
    #[aggregate(events)]
    events: EventBuffer<bill::ModelEx>,
}

mod gauge {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "gauges")]
    pub(super) struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub level: f64,
    }

    impl ActiveModelBehavior for ActiveModel {}

    impl outbox_seaorm::OutboxEntity for Entity {
        const NAME: &str = "gauge";
        const HEADERS: &[(&str, &str)] = &[("level", "level")];
    }
}

fn bill(id: i32, tenant: &str, status: &str) -> bill::ActiveModel {
    bill::ActiveModel {
        id: Set(id),
        tenant_id: Set(tenant.into()),
        customer_id: Set(Some(i64::from(id) * 10)),
        status: Set(status.into()),
    }
}

async fn create_tables(db: &DatabaseConnection) {
    db.get_schema_builder().register(bill::Entity).register(gauge::Entity).apply(db).await.unwrap();
}

/// Each stored event as its payload, followed by the values of its headers in the order of their names.
async fn events(database: &TestDatabase) -> Vec<String> {
    let describe = |row: outbox_seaorm::relay::OutboxRow| {
        let headers: Vec<_> = row.envelope.headers.into_values().collect();
        format!("{} {}", row.envelope.payload.trim_matches('"'), headers.join(" "))
    };
    Sql::new(database).rows().await.into_iter().map(describe).collect()
}

async fn each_kind_of_write_gives_its_events_the_headers_of_their_row(database: &TestDatabase) {
    use bill::{Column, Entity};
    let db = &database.db;
    create_tables(db).await;
    let only_key = |id| bill::ActiveModel { id: Unchanged(id), ..Default::default() };

    bill::ActiveModel { tenant_id: sea_orm::NotSet, ..bill(1, "", "a") }.insert(db).await.unwrap();
    bill::ActiveModel { status: Set("b".into()), ..only_key(1) }.update(db).await.unwrap();
    only_key(1).raising(Changed("raised".into())).update(db).await.unwrap();
    only_key(1).delete(db).await.unwrap();
    assert_eq!(events(database).await, ["+a 10 house", "a>b 10 house", "raised 10 house", "-b 10 house"]);

    Entity::insert_with_events([bill(2, "acme", "c"), bill(3, "zeta", "c")]).exec(db).await.unwrap();
    Entity::update_with_events().col_expr(Column::Status, "d".into()).exec(db).await.unwrap();
    let upsert = Entity::insert_with_events([bill(3, "ignored", "e"), bill(4, "acme", "e")]);
    upsert.on_conflict([Column::Id], [Column::Status]).exec(db).await.unwrap();
    Entity::delete_with_events().filter(Column::Id.gt(2)).exec(db).await.unwrap();
    let bulk = [
        "+c 20 acme",
        "+c 30 zeta",
        "c>d 20 acme",
        "c>d 30 zeta",
        "d>e 30 zeta",
        "+e 40 acme",
        "-e 30 zeta",
        "-e 40 acme",
    ];
    assert_eq!(events(database).await[4..], bulk);

    let of_entity = Backfill::new("bills", |_: &bill::Model, events| events.raise(Changed("found".into())));
    let of_aggregate = Backfill::of_aggregate::<NestedBill>("nested-bills", |_, events| {
        events.set_header("tenant", "chosen");
        events.raise(Changed("found".into()));
    });
    for backfill in [of_entity, of_aggregate] {
        assert_eq!(
            backfill.deliver_to_all().store_page(db, Condition::all(), None).await.unwrap().next,
            None
        );
    }
    assert_eq!(events(database).await[12..], ["found 20 acme", "found 20 chosen"]);
}

async fn the_row_replaces_the_headers_of_a_request_and_the_function_those_of_the_row(
    database: &TestDatabase,
) {
    let db = &database.db;
    create_tables(db).await;
    let request = EventMetadata::default().with_header("tenant", "admin").with_header("customer-id", "9");
    let saves = async {
        bill::ActiveModel { customer_id: Set(None), ..bill(1, "acme", "a") }.insert(db).await.unwrap();
        bill(2, "acme", "special").insert(db).await.unwrap();
    };
    Box::pin(request.with_header("user", "ann").scope(saves)).await;
    assert_eq!(events(database).await, ["+a acme ann", "+special 20 chosen ann"]);

    let model = bill::Entity::find_by_id(1).one(db).await.unwrap().unwrap();
    let mut aggregate = Bill::from(model.clone());
    aggregate.raise(Changed("first".into()));
    aggregate.events.set_header("user", "bob");
    assert_eq!(raised_without_model(&aggregate).envelopes()[0].headers["user"], "bob");
    assert_eq!(raised(&aggregate, &model).envelopes()[0].headers["tenant"], "acme");
    aggregate.save(db).await.unwrap();
    aggregate.raise_with(|_| Changed("second".into()));
    aggregate.save(db).await.unwrap();
    assert_eq!(events(database).await[2..], ["first acme bob", "second acme bob"]);
}

async fn a_stale_model_gives_no_event_its_old_tenant(database: &TestDatabase) {
    let db = &database.db;
    create_tables(db).await;
    let mut stale = Vec::new();
    for id in 1..=5 {
        stale.push(bill(id, "acme", "a").insert(db).await.unwrap());
    }
    let session = open_session(database, false).await;
    let tx = session.begin().await.unwrap();
    if database.backend == Backend::MySql {
        // The read fixes the snapshot.
        bill::Entity::find().all(&tx).await.unwrap();
    }
    let moved = bill::Entity::without_events().update_many().col_expr(bill::Column::TenantId, "zeta".into());
    moved.exec(db).await.unwrap();

    append_for(&tx, &stale[0], Changed("appended".into())).await.unwrap();
    let mut saved = Bill::from(stale[1].clone());
    saved.raise(Changed("saved".into()));
    saved.save(&tx).await.unwrap();
    let mut deleted = Bill::from(stale[2].clone());
    deleted.raise(Changed("deleted".into()));
    deleted.delete(&tx).await.unwrap();
    let mut nested = NestedBill::new(stale[3].clone().into_active_model().into());
    nested.raise(Changed("nested".into()));
    nested.save(&tx).await.unwrap();
    let mut nested = NestedBill::new(stale[4].clone().into_active_model().into());
    nested.raise(Changed("deleted".into()));
    nested.delete(&tx).await.unwrap();
    tx.commit().await.unwrap();
    let expected = ["appended 10", "saved 20", "-a 30", "deleted 30", "nested 40", "-a 50", "deleted 50"];
    assert_eq!(events(database).await[5..], expected.map(|event| format!("{event} zeta")));
}

async fn a_column_without_a_text_form_fails_the_save(database: &TestDatabase) {
    create_tables(&database.db).await;
    let gauge = gauge::ActiveModel { level: Set(1.5), ..Default::default() };
    let error = gauge.raising(Changed("read".into())).insert(&database.db).await.unwrap_err();
    assert!(error.to_string().contains("the column level has the type Double"), "{error}");
    assert_eq!(database.count("gauges").await, 0);
}
