use super::{
    TwoRelays,
    recipes::other_row::{customer, parcel, ship_all},
    until_drained,
};
use futures_util::future::join_all;
use outbox_seaorm::{OutboxTransaction, StartOptions};
use outbox_tests::{database::TestDatabase, for_each_empty_database};
use sea_orm::{ActiveModelTrait, ConnectionTrait, DatabaseConnection, DbErr, NotSet, Set};
use std::sync::mpsc::channel;

for_each_empty_database! {
    each_kind_of_write_sends_one_mail_with_the_old_address_to_the_current_mailbox,
}

const KINDS: i32 = 9;

/// Ships the parcel `id` of the customer `id`, in the way that this number selects.
async fn ship(db: &DatabaseConnection, id: i32) -> Result<(), DbErr> {
    let shipped = parcel::ActiveModel { id: Set(id), is_shipped: Set(true), ..Default::default() };
    match id {
        1 | 2 => return shipped.update(db).await.map(drop),
        3 => return ship_all(db, vec![id]).await,
        4 => {
            return parcel::ActiveModel { customer_id: Set(id), note: Set(String::new()), ..shipped }
                .insert(db)
                .await
                .map(drop);
        }
        _ => {}
    }
    let tx = OutboxTransaction::begin(db).await?;
    match id {
        5 => shipped.update_without_returning(&tx).await.map(drop)?,
        6 => ActiveModelTrait::update(shipped, &tx).await.map(drop)?,
        7 => shipped.into_ex().update(&tx).await.map(drop)?,
        8 => parcel::ActiveModel { note: Set("edited".into()), ..shipped.update(&tx).await?.into() }
            .update(&tx)
            .await
            .map(drop)?,
        _ => shipped.update(&tx).await.map(drop)?,
    }
    tx.commit().await
}

async fn each_kind_of_write_sends_one_mail_with_the_old_address_to_the_current_mailbox(
    database: &TestDatabase,
) {
    let db = &catalogue::database::connect(&database.url).await.unwrap();
    db.get_schema_builder().register(customer::Entity).register(parcel::Entity).apply(db).await.unwrap();
    outbox_seaorm::migrate(db).await.unwrap();
    for id in 1..=KINDS {
        let (email, address) = (Set("old@example.com".into()), Set(format!("street {id}")));
        customer::ActiveModel { id: NotSet, email, address }.insert(db).await.unwrap();
        if id != 4 {
            db.execute_unprepared(&format!("INSERT INTO parcels VALUES ({id}, {id}, '', FALSE, NULL)"))
                .await
                .unwrap();
        }
    }
    join_all((1..=KINDS).map(|id| Box::pin(ship(db, id)))).await.into_iter().for_each(Result::unwrap);
    db.execute_unprepared("UPDATE customers SET email = 'new@example.com', address = 'elsewhere'")
        .await
        .unwrap();
    db.execute_unprepared("DELETE FROM customers WHERE id = 1").await.unwrap();

    let (mailer, mails) = channel::<String>();
    let relays =
        TwoRelays::start(database, "mail.announce-parcel", || StartOptions::new().state(mailer.clone()))
            .await;
    until_drained(database).await;
    relays.stop().await;
    let mut mails: Vec<_> = mails.try_iter().collect();
    mails.sort();
    let expected = (2..=KINDS).map(|id| format!("new@example.com: parcel {id} is on its way to street {id}"));
    assert_eq!(mails, expected.collect::<Vec<_>>());
    db.close_by_ref().await.unwrap();
}
