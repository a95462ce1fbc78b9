//! The service on MongoDB: `mongodb_service COMMAND URL DATABASE`.
//!
//! Its handlers write each successful call to the collection `calls`.

mod clock;
mod history;
mod payment;
mod shop;

use outbox_mongodb::{
    self as library, HandlerError, MessageContext, MessageId, MongoStore, OutboxEvent, Relay, RelayConfig,
    ResultExt, Router, RouterBuilder, RowId, SaveError, Scheduled, State, Transaction, Tx, handler,
    mongodb::{
        Client, Database,
        bson::{Document, doc, oid::ObjectId},
    },
    operate::{OutboxOperator, Pause},
    sensitive,
};
use shop::{Failure, Mail, Note, Step};

type Store = MongoStore;

#[derive(Clone, Debug)]
struct Service {
    db: Database,
    mail: Mail,
}

/// The ids of one process ascend, so they have the order of the calls.
async fn record(tx: &Transaction, handler: &str, label: &str) -> Result<(), SaveError> {
    let call = doc! { "_id": ObjectId::new(), "call": format!("{handler} {label}") };
    tx.collection("calls").insert_one(&call).await.map(drop)
}

#[handler(id = "shop.book")]
async fn book(step: Step, tx: &Tx) -> Result<(), HandlerError> {
    Ok(record(tx.begin().await?, "book", &step.label).await?)
}

#[handler(id = "shop.mail")]
async fn mail(step: Step, cx: &MessageContext, State(service): State<Service>) -> Result<(), HandlerError> {
    step.check_secret()?;
    if service.mail.sends() {
        service.send(&step.label, cx.message_id()).await?;
    }
    service.mail.outcome()
}

#[handler(id = "shop.note")]
async fn note(event: Note, State(service): State<Service>) -> Result<(), HandlerError> {
    if service.mail == Mail::Crash {
        return service.mail.outcome();
    }
    Ok(service.record("note", &event.label).await?)
}

async fn pay(step: Step, once: payment::Once, State(service): State<Service>) -> Result<(), HandlerError> {
    let call = async {
        service.record("pay", &step.label).await?;
        if step.label == "uncertain/1" && service.mail == Mail::Reject {
            Err("no answer").uncertain()?;
        }
        Ok(step.label.clone())
    };
    payment::make(once, call).await
}

impl Service {
    fn store(&self) -> MongoStore {
        MongoStore::new(self.db.clone())
    }

    fn relay(&self, mode: Mail) -> Result<Relay<MongoStore>, Failure> {
        self.relay_with(mode, |router| router)
    }

    fn relay_with_deliveries(&self, mode: Mail) -> Result<Relay<MongoStore>, Failure> {
        self.relay_with(mode, |router| {
            router.on("shop.pay", pay).independent("shop.mail").independent("shop.pay")
        })
    }

    fn relay_with(
        &self,
        mode: Mail,
        extend: impl FnOnce(RouterBuilder) -> RouterBuilder,
    ) -> Result<Relay<MongoStore>, Failure> {
        let router =
            Router::builder().state(Self { mail: mode, ..self.clone() }).state(self.store()).discover();
        Ok(Relay::new(self.store(), extend(router).build()?).with_config(shop::config("service", mode)))
    }

    async fn record(&self, handler: &str, label: &str) -> Result<(), SaveError> {
        self.store().transaction(|tx| async move { record(&tx, handler, label).await }).await
    }

    /// The collection `mailed` stands for the inbox of SQL. Only two keys use it, so that it hides no other repeat.
    async fn send(&self, label: &str, id: MessageId) -> Result<(), SaveError> {
        let send = |tx: Transaction| async move {
            if label.starts_with("inbox") {
                let (mailed, message) = (tx.collection("mailed"), doc! { "_id": id.to_string() });
                if mailed.find_one(message.clone()).await?.is_some() {
                    return Ok(());
                }
                mailed.insert_one(&message).await?;
            }
            if label == "replayed/1" {
                tx.append(Note::new("caused/1"))?;
            }
            record(&tx, "mail", label).await
        };
        self.store().transaction(send).await
    }

    async fn save(&self, label: &str) -> Result<RowId, Failure> {
        let key = shop::key_of(label)?;
        self.store().transaction(|tx| async move { tx.append_for("step", key, Step::new(label)) }).await?;
        self.id_of("outbox", "shop.step", label).await.map(RowId)
    }

    async fn save_note(&self, label: &str) -> Result<(), Failure> {
        self.store().transaction(|tx| async move { tx.append(Note::new(label)) }).await?;
        Ok(())
    }

    async fn schedule(&self, label: &str, time: &str) -> Result<(), Failure> {
        let time = time.parse()?;
        self.store()
            .transaction(|tx| async move { tx.append(Scheduled::at(time, Note::new(label))) })
            .await?;
        Ok(())
    }

    async fn delete(&self, id: RowId) -> Result<(), Failure> {
        self.db.collection::<Document>("outbox").delete_one(doc! { "_id": id.0 }).await?;
        Ok(())
    }

    /// Returns the only delivery of an event to `shop.mail`.
    async fn mail_of(&self, label: &str) -> Result<RowId, Failure> {
        Ok(RowId(-self.id_of("outbox_deliveries", "@shop.mail:shop.step", label).await?))
    }

    async fn id_of(&self, collection: &str, event_type: &str, label: &str) -> Result<i64, Failure> {
        let filter = doc! { "event_type": event_type, "payload": { "$regex": format!("\"{label}\"") } };
        let found = self.db.collection::<Document>(collection).find_one(filter).await?;
        Ok(found.ok_or_else(|| format!("{collection} has no {label}"))?.get_i64("_id")?)
    }
}

async fn end_of_input() {
    let read = tokio::task::spawn_blocking(|| std::io::read_to_string(std::io::stdin()));
    read.await.expect("the thread ends").expect("the input is readable");
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let arguments: Vec<_> = std::env::args().collect();
    let [_, command, url, database] = &arguments[..] else {
        return Err("usage: mongodb_service COMMAND URL DATABASE".into());
    };
    shop::install_keys()?;
    let service = Service { db: Client::with_uri_str(url).await?.database(database), mail: Mail::Send };
    service.store().migrate().await?;
    match command.as_str() {
        "history" => history::write_events(&service).await?,
        "history-of-deliveries" => history::write_deliveries(&service).await?,
        "crash" => service.relay(Mail::Crash)?.run(std::future::pending()).await?,
        "serve" => service.relay(Mail::Send)?.run(end_of_input()).await?,
        "serve-deliveries" => service.relay_with_deliveries(Mail::Send)?.run(end_of_input()).await?,
        _ => return Err(format!("unknown command {command}").into()),
    }
    Ok(())
}
