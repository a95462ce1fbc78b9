use super::{execute, keyed, mixed};
use outbox_core::{
    MessageId, OutboxOperator, OutboxStore, RowId,
    consume::{InboundStore, PositionChange},
    operate::{ListFilter, ListRequest, Pause, Purge, PurgeTarget},
    spi::{Mark, Recovery, Renewal, Transition},
};
use outbox_seaorm::{
    Inbox, Outbox, OutboxTransaction, SaveError, SeaOrmStore, TableNames, UnitOfWork, append,
    doctor::{DoctorOptions, examine},
    migrate,
    migration::{exclusively, migration_states},
};
use outbox_tests::{
    conformance::request,
    database::TestDatabase,
    entities::{FullOrder, Order, orders},
    events::OrderPlaced,
    subject,
};
use sea_orm::{ActiveModelTrait, DatabaseConnection, Set};
use std::{error::Error, time::Duration};

/// Ways to store one order with one event.
#[derive(Clone, Copy, Debug)]
pub(super) enum Write {
    Save,
    Children,
    Unit,
    Transaction,
    Append,
    AppendOnce,
    Inbox,
}

impl Write {
    pub(super) const ALL: [Self; 7] = [
        Self::Save,
        Self::Children,
        Self::Unit,
        Self::Transaction,
        Self::Append,
        Self::AppendOnce,
        Self::Inbox,
    ];

    pub(super) async fn run(self, db: &DatabaseConnection, code: &str) -> Result<(), SaveError> {
        let event = OrderPlaced { order_id: 0, total_cents: 0 };
        let row =
            orders::ActiveModel { code: Set(code.into()), status: Set("new".into()), ..Default::default() };
        let save = async |tx: &OutboxTransaction| Order::place(code).save(tx).await.map(drop);
        match self {
            Self::Save => Order::place(code).save(db).await.map(drop),
            Self::Children => FullOrder::place(code, 2).save(db).await.map(drop),
            Self::Unit => UnitOfWork::new().save(&mut Order::place(code)).run(db).await,
            Self::Transaction => OutboxTransaction::run(db, save).await,
            Self::Inbox => {
                Inbox::new().once_in(db, "tests", MessageId::from_name(code), save).await.map(drop)
            }
            Self::Append | Self::AppendOnce => {
                let tx = OutboxTransaction::begin(db).await?;
                row.insert(&tx).await?;
                match self {
                    Self::Append => drop(append(&tx, event).await?),
                    _ => drop(Outbox::new().append_once(&tx, MessageId::from_name(code), event).await?),
                }
                Ok(tx.commit().await?)
            }
        }
    }
}

/// The other calls, of relays, consumers, operators and the start of a service.
#[derive(Clone, Copy, Debug)]
pub(super) enum Call {
    Start,
    Deliver,
    Maintain,
    Receive,
    Replay,
    Skip,
    Pause,
    Inspect,
    Migrate,
    Doctor,
}

impl Call {
    pub(super) const ALL: [Self; 10] = [
        Self::Start,
        Self::Deliver,
        Self::Maintain,
        Self::Receive,
        Self::Replay,
        Self::Skip,
        Self::Pause,
        Self::Inspect,
        Self::Migrate,
        Self::Doctor,
    ];

    /// Leaves a dead letter, which it returns, and two waiting events.
    pub(super) async fn prepare(database: &TestDatabase) -> RowId {
        let (db, dead) = (&database.db, keyed(0, "dead"));
        execute(db, "DELETE FROM outbox").await;
        subject::append(db, &[std::slice::from_ref(&dead), &mixed(1..3)].concat()).await;
        let id = SeaOrmStore::new(db.clone()).find(dead.message_id).await.unwrap().unwrap().id;
        let dies = "status = 'dead', error_class = 'terminal', finished_at = created_at";
        execute(db, &format!("UPDATE outbox SET {dies} WHERE id = {id}")).await;
        id
    }

    pub(super) async fn run(self, db: &DatabaseConnection, dead: RowId) -> Result<(), Box<dyn Error>> {
        let store = SeaOrmStore::new(db.clone());
        match self {
            Self::Start => store.check().await.and(store.check_setup().await)?,
            Self::Deliver => deliver(&store).await?,
            Self::Maintain => {
                let purge = Purge { target: PurgeTarget::Keys, older_than: Duration::ZERO, limit: 9 };
                store.purge(&purge).await?;
                Inbox::new().purge(db, Duration::ZERO).await?;
            }
            Self::Receive => {
                store.store_received("tests", &mixed(3..5), &PositionChange::default()).await.map(drop)?;
            }
            Self::Replay => store.replay(dead, "tests", None).await.map(drop)?,
            Self::Skip => store.skip(dead, "tests", None).await?,
            Self::Pause => {
                store.pause(&Pause::Handler("a.b".to_owned()), "tests", None).await?;
                store.resume(&Pause::Handler("a.b".to_owned())).await?;
            }
            Self::Inspect => {
                store.list(&ListRequest::new(&ListFilter::default())).await?;
                store.show(dead, true).await?;
            }
            Self::Migrate => {
                migrate(db).await?;
                migration_states(db, TableNames::new()).await?;
                exclusively(db, async |_| Ok(())).await?;
            }
            Self::Doctor => drop(examine(&store, &DoctorOptions::default()).await?),
        }
        Ok(())
    }
}

async fn deliver(store: &SeaOrmStore) -> Result<(), Box<dyn Error>> {
    let request = request(9);
    let (token, lease) = (request.token, request.lease);
    let mut claimed = store.claim(&request).await?;
    claimed.extend(store.claim_ordered(&request, Recovery::Beside { slots: 9, single: true }).await?);
    let rows: Vec<_> = claimed.rows.iter().map(|row| (row.id, token)).collect();
    store.renew(&Renewal { rows: &rows, lease }).await?;
    let mark =
        |(id, _): &(RowId, _)| Mark { id: *id, token, transition: Transition::Dispatched, is_replay: false };
    store.mark(&rows.iter().map(mark).collect::<Vec<_>>()).await?;
    Ok(())
}
