use super::{
    TwoRelays,
    recipes::{order_totals, pick_lists},
    until_drained,
};
use futures_util::future::join_all;
use outbox_seaorm::{OutboxTransaction, SaveError, StartOptions, without_events};
use outbox_tests::{database::TestDatabase, for_each_empty_database, wait::until};
use sea_orm::{DatabaseConnection, DbErr, EntityTrait, NotSet, QuerySelect, Set};

for_each_empty_database! {
    totals_equal_their_items_with_default_keys,
    pick_lists_equal_their_orders_with_the_shared_key,
    // SQLite has one writer.
    a_total_is_computed_after_its_lock on [postgres, mysql],
    the_save_of_an_item_waits_for_its_order_instead_of_deadlocking on [postgres, mysql],
    an_item_that_moves_meanwhile_is_saved_under_its_new_order on [postgres, mysql],
}

const ORDERS: i32 = 6;
/// Each order begins with two.
const ITEMS: i32 = 2 * ORDERS;

/// Runs 160 seeded requests from four clients, on both pools. A request may find its item deleted.
async fn requests(
    relays: &TwoRelays,
    request: impl AsyncFn(&DatabaseConnection, fastrand::Rng) -> Result<(), SaveError>,
) {
    let client = async |client: u8| {
        for step in 0..40 {
            let random = fastrand::Rng::with_seed(u64::from(client) * 100 + step);
            match request(&relays.pools[usize::from(client % 2)], random).await {
                Ok(()) | Err(SaveError::Database(DbErr::RecordNotUpdated)) => {}
                Err(error) => panic!("client {client}, step {step}: {error}"),
            }
        }
    };
    join_all((0..4).map(client)).await;
}

async fn start_totals(database: &TestDatabase) -> TwoRelays {
    use order_totals::{item, order, total};
    let db = &database.db;
    db.get_schema_builder()
        .register(order::Entity)
        .register(item::Entity)
        .register(total::Entity)
        .apply(db)
        .await
        .unwrap();
    let relays = TwoRelays::start(database, "totals.update", StartOptions::new).await;
    for _ in 0..ORDERS {
        let order = order::ActiveModel { id: NotSet, address: Set("old".into()) }.insert(db).await.unwrap();
        for cents in [1, 2] {
            item::ActiveModel { id: NotSet, order_id: Set(order.id), cents: Set(cents) }
                .insert(db)
                .await
                .unwrap();
        }
    }
    relays
}

async fn assert_totals(database: &TestDatabase) {
    until_drained(database).await;
    let sum = "(SELECT COALESCE(SUM(cents), 0) FROM order_items i WHERE i.order_id = t.order_id)";
    let right = database
        .count(&format!("order_totals t JOIN orders o ON o.id = t.order_id WHERE cents = {sum}"))
        .await;
    assert_eq!([right, database.count("order_totals").await], [database.count("orders").await; 2]);
}

async fn totals_equal_their_items_with_default_keys(database: &TestDatabase) {
    use order_totals::{item, order};
    let relays = start_totals(database).await;
    requests(&relays, async |db, mut random| {
        let (id, order_id, cents) =
            (Set(random.i32(1..=ITEMS)), Set(random.i32(1..=ORDERS)), Set(random.i64(1..999)));
        match random.u8(..20) {
            0 => item::ActiveModel { id, ..Default::default() }.delete(db).await.map(drop)?,
            1..=4 => item::ActiveModel { id: NotSet, order_id, cents }.insert(db).await.map(drop)?,
            5..=11 => item::ActiveModel { id, order_id, cents: NotSet }.update(db).await.map(drop)?,
            12 => order::ActiveModel { id: NotSet, address: Set("brief".into()) }
                .insert(db)
                .await?
                .delete(db)
                .await
                .map(drop)?,
            _ => item::ActiveModel { id, order_id: NotSet, cents }.update(db).await.map(drop)?,
        }
        Ok(())
    })
    .await;
    assert_totals(database).await;
    // No later change of the old order repairs a move.
    let moved = item::Entity::find().one(&database.db).await.unwrap().unwrap();
    item::ActiveModel { order_id: Set(moved.order_id % ORDERS + 1), ..moved.into() }
        .update(&database.db)
        .await
        .unwrap();
    assert_totals(database).await;
    relays.stop().await;
}

async fn a_total_is_computed_after_its_lock(database: &TestDatabase) {
    use order_totals::{item, total};
    let (db, relays) = (&database.db, start_totals(database).await);
    until_drained(database).await;
    let cents = |id, cents| item::ActiveModel { id: Set(id), order_id: NotSet, cents: Set(cents) };
    // This transaction stands for the call of a second item, which writes first and has read more.
    let other_call = OutboxTransaction::begin(db).await.unwrap();
    total::Entity::find_by_id(1).lock_exclusive().one(&other_call).await.unwrap();
    cents(1, 10).update(db).await.unwrap();
    until("the handler waits", async || database.waiting_sessions().await > 0).await;
    without_events(cents(2, 20).update(db)).await.unwrap();
    other_call.commit().await.unwrap();
    assert_totals(database).await;
    relays.stop().await;
}

async fn start_picking(database: &TestDatabase) -> TwoRelays {
    use pick_lists::{item, line, list, order};
    let db = &database.db;
    let tables = db.get_schema_builder().register(order::Entity).register(item::Entity);
    tables.register(list::Entity).register(line::Entity).apply(db).await.unwrap();
    outbox_seaorm::migrate(db).await.unwrap();
    // The events are a backlog, in which items would overtake their orders.
    for _ in 0..ORDERS {
        let tx = OutboxTransaction::begin(db).await.unwrap();
        let order = order::ActiveModel { id: NotSet, address: Set("old".into()) }.insert(&tx).await.unwrap();
        for quantity in [1, 2] {
            item::ActiveModel { id: NotSet, order_id: Set(order.id), quantity: Set(quantity) }
                .insert(&tx)
                .await
                .unwrap();
        }
        tx.commit().await.unwrap();
    }
    TwoRelays::start(database, "picking.update-list", StartOptions::new).await
}

async fn assert_lists(database: &TestDatabase) {
    until_drained(database).await;
    let lines = "pick_lines l JOIN order_items i ON i.id = l.item_id AND i.order_id = l.order_id AND i.quantity = l.quantity";
    let lists = "pick_lists l JOIN orders o ON o.id = l.order_id AND o.address = l.address";
    for (right, copies, rows) in [(lines, "pick_lines", "order_items"), (lists, "pick_lists", "orders")] {
        assert_eq!(
            [database.count(right).await, database.count(copies).await],
            [database.count(rows).await; 2],
            "{copies}"
        );
    }
}

async fn pick_lists_equal_their_orders_with_the_shared_key(database: &TestDatabase) {
    use pick_lists::{item, lock_orders, order, update_item};
    let relays = start_picking(database).await;
    requests(&relays, async |db, mut random| {
        let (id, order_id, number) = (random.i32(1..=ITEMS), random.i32(1..=ORDERS), random.i32(1..999));
        match random.u8(..10) {
            0..=3 => {
                update_item(db, id, item::ActiveModel { order_id: Set(order_id), ..Default::default() }).await
            }
            4..=7 => {
                update_item(db, id, item::ActiveModel { quantity: Set(number), ..Default::default() }).await
            }
            _ => {
                let tx = lock_orders(db, [order_id].into()).await?;
                let new = item::ActiveModel { id: NotSet, order_id: Set(order_id), quantity: Set(number) };
                let new = new.insert(&tx).await?;
                order::ActiveModel { id: Set(order_id), address: Set(number.to_string()) }
                    .update(&tx)
                    .await?;
                if number % 2 == 0 {
                    new.delete(&tx).await?;
                }
                Ok(tx.commit().await?)
            }
        }
    })
    .await;
    assert_lists(database).await;
    relays.stop().await;
}

async fn the_save_of_an_item_waits_for_its_order_instead_of_deadlocking(database: &TestDatabase) {
    use pick_lists::{item, lock_orders, order, update_item};
    let (db, relays) = (&database.db, start_picking(database).await);
    until_drained(database).await;
    let quantity = |quantity| item::ActiveModel { id: Set(1), order_id: NotSet, quantity: Set(quantity) };
    // The first request has the ordering key. Without the order's lock, the second would lock the item and wait for that key.
    let first = lock_orders(db, [1].into()).await.unwrap();
    order::ActiveModel { id: Set(1), address: Set("new".into()) }.update(&first).await.unwrap();
    let continue_first = async {
        until("the second request waits", async || database.waiting_sessions().await > 0).await;
        // The second would retry after a deadlock, so this must not wait at all.
        let free = item::Entity::find_by_id(1).lock_with_behavior(
            sea_orm::sea_query::LockType::Update,
            sea_orm::sea_query::LockBehavior::Nowait,
        );
        free.one(&first).await.expect("the second request holds no item");
        quantity(7).update(&first).await.unwrap();
        first.commit().await.unwrap();
    };
    tokio::join!(update_item(db, 1, quantity(8)), continue_first).0.unwrap();
    assert_eq!(database.count("order_items WHERE quantity = 8").await, 1);
    assert_lists(database).await;
    relays.stop().await;
}

async fn an_item_that_moves_meanwhile_is_saved_under_its_new_order(database: &TestDatabase) {
    use pick_lists::{item, lock_orders, update_item};
    let (db, relays) = (&database.db, start_picking(database).await);
    until_drained(database).await;
    let mover = lock_orders(db, [1, 2].into()).await.unwrap();
    item::ActiveModel { id: Set(1), order_id: Set(2), quantity: NotSet }.update(&mover).await.unwrap();
    let finish_move = async {
        until("the request waits", async || database.waiting_sessions().await > 0).await;
        mover.commit().await.unwrap();
    };
    let change = item::ActiveModel { quantity: Set(8), ..Default::default() };
    tokio::join!(update_item(db, 1, change), finish_move).0.unwrap();
    assert_eq!(database.count("order_items WHERE quantity = 8 AND order_id = 2").await, 1);
    assert_lists(database).await;
    relays.stop().await;
}
