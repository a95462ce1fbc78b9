//! The independent handlers of the service on SQL.

use crate::{
    Service, payment,
    shop::{Failure, Mail, Step},
};
use outbox_seaorm::{Batch, HandlerError, Relay, ResultExt, SeaOrmStore, State, Tx, relay::RowId};

async fn pay(step: Step, once: payment::Once, State(service): State<Service>) -> Result<(), HandlerError> {
    let call = async {
        service.record(&service.db, "pay", &step.label).await?;
        if step.label == "uncertain/1" && service.mail == Mail::Reject {
            Err("no answer").uncertain()?;
        }
        Ok(step.label.clone())
    };
    payment::make(once, call).await
}

/// Only a direct call has the token 1. Some of them fail, so that deliveries come between them.
async fn ledger(batch: Batch<Step>, tx: Tx, State(service): State<Service>) -> Result<(), HandlerError> {
    for (step, message) in &batch {
        service.record(tx.begin().await?, "ledger", &step.label).await?;
        if message.fencing_token() == 1 {
            service.record(tx.begin().await?, "direct", &step.label).await?;
            if step.label.ends_with('9') {
                return Err(HandlerError::transient("on purpose"));
            }
        }
    }
    Ok(())
}

pub(crate) async fn crm(step: Step, State(service): State<Service>) -> Result<(), HandlerError> {
    Ok(service.record(&service.db, "crm", &step.label).await?)
}

impl Service {
    pub(crate) fn relay_with_deliveries(&self, mail: Mail) -> Result<Relay<SeaOrmStore>, Failure> {
        self.relay_with(mail, |router| {
            router.on("shop.pay", pay).independent("shop.mail").independent("shop.pay")
        })
    }

    pub(crate) fn relay_with_batches(&self) -> Result<Relay<SeaOrmStore>, Failure> {
        self.relay_with(Mail::Send, |router| router.on_batch("shop.ledger", 3, ledger))
    }

    /// Runs one replica with a handler of each kind, started as the manual recommends.
    pub(crate) async fn serve_replica(&self) -> Result<(), Failure> {
        let options = self.options().router(|router| {
            let router = router.on("shop.crm", crm).independent("shop.crm");
            router.on("shop.pay", pay).independent("shop.pay").on_batch("shop.ledger", 3, ledger)
        });
        self.serve_with(options).await
    }

    /// Returns the only delivery of an event to `shop.mail`.
    pub(crate) async fn mail_of(&self, label: &str) -> Result<RowId, Failure> {
        let table = self.table.replace("outbox", "outbox_deliveries");
        let sql = format!(
            "SELECT id FROM {table} WHERE event_type LIKE '@shop.mail:%' AND concat(payload) LIKE '%\"{label}\"%'"
        );
        Ok(RowId(-self.number(&sql).await?))
    }
}
