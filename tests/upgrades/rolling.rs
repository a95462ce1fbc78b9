//! A rolling upgrade of two replicas from the last release, and its rollback.

use super::service::{CURRENT, Serving, Site, last_release};
use outbox_tests::{database::TestDatabase, for_each_empty_database};
use std::cell::Cell;

for_each_empty_database! {
    #[ignore = "needs the relay of a release"]
    a_rolling_upgrade_and_its_rollback_lose_and_reorder_nothing,
}

const COMMAND: &str = "serve-replica";
const KEYS: [&str; 3] = ["a", "b", "c"];

/// The handlers of a replica, and whether each may get an event again.
const HANDLERS: [(&str, bool); 5] = [
    ("book", false),   // ordinary, with `Tx`
    ("mail", true),    // ordinary
    ("crm", true),     // independent
    ("pay", false),    // independent, with a `Step`; in 0.2.0, with `AtMostOnce`
    ("ledger", false), // batches with `Tx`, some of which fail at first
];

/// Saves the next event of each key.
async fn save_round(replica: &mut Serving, rounds: &mut u32) {
    for key in KEYS {
        replica.save(&format!("{key}/{rounds}")).await;
    }
    *rounds += 1;
}

async fn a_rolling_upgrade_and_its_rollback_lose_and_reorder_nothing(database: &TestDatabase) {
    let (site, release) = (Site::new(database, "").await, last_release());
    let (mut older, mut newer) = (site.start(release, COMMAND), site.start(release, COMMAND));
    let mut rounds = 0;
    for _ in 0..5 {
        save_round(&mut older, &mut rounds).await;
        save_round(&mut newer, &mut rounds).await;
    }
    // Each step replaces the older replica, after which so many different builds run.
    for (step, (build, builds)) in
        [(CURRENT, 2), (CURRENT, 1), (release, 2), (release, 1)].into_iter().enumerate()
    {
        let is_replaced = Cell::new(false);
        let replace = async {
            older.stop().await;
            let mut replica = site.start(build, COMMAND);
            replica.save(&format!("started/{step}")).await;
            is_replaced.set(true);
            replica
        };
        let (replica, ()) = tokio::join!(replace, async {
            while !is_replaced.get() {
                save_round(&mut newer, &mut rounds).await;
            }
        });
        (older, newer) = (newer, replica);

        // Both save events of the same keys, until each running build has handled some.
        let (first, calls) =
            (rounds, site.texts("SELECT concat(COALESCE(MAX(id), 0)) FROM calls").await.remove(0));
        let relays =
            format!("(SELECT DISTINCT relay FROM calls WHERE id > {calls} AND handler = 'crm') AS relays");
        while rounds < first + 4 || database.count(&relays).await < builds {
            assert!(rounds < first + 2_000, "step {step}: one build handles nothing");
            save_round(&mut older, &mut rounds).await;
            save_round(&mut newer, &mut rounds).await;
        }
    }
    site.until_deliveries_wait(0).await;
    tokio::join!(older.stop(), newer.stop());

    let saved = KEYS.iter().flat_map(|key| (0..rounds).map(move |round| format!("{key}/{round}")));
    let saved: Vec<_> = saved.chain((0..4).map(|step| format!("started/{step}"))).collect();
    for (handler, may_repeat) in HANDLERS {
        let mut calls = site.calls_of(handler).await;
        if may_repeat {
            calls.dedup();
        }
        assert_eq!(calls, saved, "{handler}");
    }
}
