//! A service that is split into processes, with the tests of the SQL stores.

#[path = "../system/workers/cases.rs"]
mod cases;

use crate::harness::{self, Mongo as Site};
use outbox_mongodb::{Envelope, MongoStore, StartOptions};

macro_rules! tests {
    ($($name:ident),+ $(,)?) => { $(
        #[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() {
            let site = Site::new().await;
            Box::pin(cases::$name(&site)).await;
            site.drop().await;
        }
    )+ };
}

cases::with_cases!(tests);

fn connection(site: &Site) -> &MongoStore {
    &site.store
}

fn own(site: &Site) -> MongoStore {
    site.store.clone()
}

fn received(site: &Site) -> MongoStore {
    site.store.received()
}

async fn save(site: &Site, events: &[Envelope]) {
    harness::save(&site.store, events).await.unwrap();
}
