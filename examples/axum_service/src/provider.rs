//! Stands for a payment provider without idempotency keys. Replace it with the client of yours.

use outbox_seaorm::MessageId;
use serde::{Deserialize, Serialize};
use std::{io, sync::Arc};
use tokio::sync::Mutex;

const CARD_LIMIT_CENTS: u64 = 10_000;

/// A definite answer of the provider. A declined card is one too: as an error, it would leave the charge uncertain.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Charge {
    Paid(String),
    Declined,
}

#[derive(Clone, Default)]
pub struct Provider(Arc<Mutex<Books>>);

#[derive(Default)]
struct Books {
    charges: Vec<(MessageId, Charge)>,
    loses_next_answer: bool,
}

impl Provider {
    /// Each request charges again, even with the same reference.
    pub async fn charge(&self, reference: MessageId, cents: u64) -> io::Result<Charge> {
        let mut books = self.0.lock().await;
        let id = format!("ch_{}", books.charges.len() + 1);
        let charge = if cents <= CARD_LIMIT_CENTS { Charge::Paid(id) } else { Charge::Declined };
        books.charges.push((reference, charge.clone()));
        if std::mem::take(&mut books.loses_next_answer) {
            Err(io::ErrorKind::TimedOut.into())
        } else {
            Ok(charge)
        }
    }

    pub async fn find(&self, reference: MessageId) -> io::Result<Option<Charge>> {
        let books = self.0.lock().await;
        Ok(books.charges.iter().find(|(other, _)| *other == reference).map(|(_, charge)| charge.clone()))
    }
}

#[cfg(test)]
impl Provider {
    pub async fn lose_next_answer(&self) {
        self.0.lock().await.loses_next_answer = true;
    }

    pub async fn charges(&self) -> Vec<Charge> {
        self.0.lock().await.charges.iter().map(|(_, charge)| charge.clone()).collect()
    }
}
