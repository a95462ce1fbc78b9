//! How to test aggregates and handlers: without a server, without waiting, and with a crash at a chosen place.
//!
//! ```text
//! cargo test --example testing -p outbox-examples
//! ```

use outbox_seaorm::{
    Aggregate, EventBuffer, HandlerError, MessageContext, OutboxEvent, StartOptions, State, handler,
};
use schemars::JsonSchema;
use sea_orm::Set;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Mutex};

// ---- The application

mod tickets {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "tickets")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub seat: String,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "hall.ticket-sold", version = 1)]
struct TicketSold {
    ticket_id: i32,
    seat: String,
}

#[derive(Debug, Aggregate)]
#[aggregate(name = "ticket")]
struct Ticket {
    #[aggregate(root)]
    root: tickets::ActiveModel,
    #[aggregate(events)]
    events: EventBuffer<tickets::Model>,
}

impl Ticket {
    fn sell(seat: &str) -> Self {
        let mut ticket = Self::new(tickets::ActiveModel { seat: Set(seat.into()), ..Default::default() });
        ticket.raise_with(|saved| TicketSold { ticket_id: saved.id, seat: saved.seat.clone() });
        ticket
    }
}

/// The mails that were sent.
type Mails = Arc<Mutex<Vec<String>>>;

/// Fails twice, as if the mail server were down.
#[handler(id = "mail.send-ticket")]
async fn send_ticket(
    event: TicketSold,
    State(mails): State<Mails>,
    cx: &MessageContext,
) -> Result<(), HandlerError> {
    if cx.attempt() < 3 {
        return Err(HandlerError::transient("the mail server is down"));
    }
    mails.lock().expect("not poisoned").push(format!("ticket {}, seat {}", event.ticket_id, event.seat));
    Ok(())
}

fn options(mails: &Mails) -> StartOptions {
    StartOptions::new().state(mails.clone())
}

fn main() {
    drop((Ticket::sell("F7"), options(&Mails::default())));
    println!("run the tests: cargo test --example testing -p outbox-examples");
}

// ---- Its tests

#[cfg(test)]
mod tests {
    use super::*;
    use outbox_seaorm::{
        Status,
        testing::{FaultPoint, Stored, raised},
    };
    use sea_orm::Database;

    #[test]
    fn a_sale_raises_its_event() {
        let mut ticket = Ticket::sell("F7");
        let saved = tickets::Model { id: 1, seat: "F7".into() };
        // `only` fails if anything else was raised, and then prints everything that was.
        let sold = raised(&ticket, &saved).only::<TicketSold>();
        assert_eq!(sold, TicketSold { ticket_id: 1, seat: "F7".into() });
        ticket.discard_events();
    }

    #[tokio::test]
    async fn a_mail_is_sent_when_the_server_is_back() {
        let (db, mails) = (Database::connect("sqlite::memory:").await.unwrap(), Mails::default());
        db.get_schema_builder().register(tickets::Entity).apply(&db).await.unwrap();
        let mut relay = options(&mails).test_relay(&db).await.unwrap();
        Ticket::sell("F7").save(&db).await.unwrap();
        let start = relay.now();

        relay.drain().await.assert_all_dispatched();

        assert_eq!(*mails.lock().unwrap(), ["ticket 1, seat F7"]);
        assert_eq!(Stored::of(relay.store()).await.one::<TicketSold>().row.attempts, 3);
        assert!(
            (relay.now() - start).num_seconds() >= 1,
            "the relay's clock has moved, the test has not waited"
        );
    }

    /// The relay dies after the handler has run and before it could record that. The mail is sent twice.
    #[tokio::test]
    async fn a_crash_repeats_the_mail() {
        let (db, mails) = (Database::connect("sqlite::memory:").await.unwrap(), Mails::default());
        db.get_schema_builder().register(tickets::Entity).apply(&db).await.unwrap();
        let mut relay = options(&mails).test_relay(&db).await.unwrap();
        Ticket::sell("F8").save(&db).await.unwrap();
        Stored::of(relay.store()).await.assert_all(Status::Pending);

        relay.crash_at(FaultPoint::AfterHandler);
        let drained = relay.drain().await;

        drained.assert_all_dispatched();
        assert_eq!((drained.crashes, mails.lock().unwrap().len()), (1, 2));
    }
}
