//! A service that is split into processes, with the tests of the SQL stores.

#[path = "../system/workers/cases.rs"]
mod cases;
#[path = "../system/workers/unhandled.rs"]
mod unhandled;

use crate::harness::{self, Mongo as Site};
use outbox_mongodb::{Envelope, MongoStore, StartOptions};

macro_rules! tests {
    (in $module:ident: $($name:ident),+) => { $(
        #[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() {
            let site = Site::new().await;
            Box::pin($module::$name(&site)).await;
            site.drop().await;
        }
    )+ };
    ($($name:ident),+ $(,)?) => { tests!(in cases: $($name),+); };
}

cases::with_cases!(tests);
tests!(in unhandled: an_event_from_before_its_handler_is_kept_and_the_doctor_names_its_catch_up);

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
