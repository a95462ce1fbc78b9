//! The errors of handlers that share a row, and the groups of dead letters.
#![allow(missing_docs)] // The names describe the tests.

use super::{
    When, at, claim,
    deliveries::{MAIL, SMS, open_queues},
    mark,
};
use crate::{events::placed_many, subject::Subject};
use outbox_core::{
    ErrorClass::{self, Terminal, Timeout, Transient, Unavailable, Uncertain},
    MessageId, OutboxOperator, OutboxStore, RowId,
    operate::{HandlerState, ListFilter, ListRequest, ListedRow, ReplayPlan, StateFilter},
    spi::{AttemptOutcome, DeadGroups, FailedAttempt, Mark, Transition, search},
};
use std::{collections::BTreeMap, time::Duration};

fn outcome(failures: &[(&str, ErrorClass, &str)]) -> AttemptOutcome {
    let refused = failures.iter().filter(|(_, class, _)| class.is_final());
    let failed = |&(id, class, error): &(&str, _, &str)| FailedAttempt {
        handler: Some(id.into()),
        class,
        error: error.into(),
    };
    AttemptOutcome::new(
        refused.map(|(id, ..)| ((*id).to_owned(), HandlerState::Refused)).collect(),
        failures.iter().map(failed).collect(),
    )
}

fn filter(conditions: &[(&str, &str)]) -> ListFilter {
    let mut filter = ListFilter::default();
    filter.handler_events.clone_from(&super::ROUTES);
    for (name, value) in conditions {
        filter.set(name, value).unwrap();
    }
    filter.use_shown_errors();
    filter
}

/// Returns all rows of a filter, which it reads in small pages.
async fn found(subject: &impl Subject, filter: &ListFilter, newest_first: bool) -> Vec<ListedRow> {
    let mut request = ListRequest { limit: 4, newest_first, ..ListRequest::new(filter) };
    let mut rows = Vec::new();
    loop {
        let page = search(subject.store(), &request).await.unwrap();
        assert!(page.rows.len() <= 4);
        rows.extend(page.rows);
        request.after = page.next;
        if page.next.is_none() {
            rows.sort_by_key(|row| row.id);
            return rows;
        }
    }
}

/// Returns a cause, and an error that has it.
fn seeded_error(seed: &str) -> (&'static str, String) {
    let uuid = MessageId::from_name(seed);
    let [kind, a, b, ..] = *uuid.as_uuid().as_bytes();
    let name = ["ann", "bob.o'neil", "zoë+shop"][usize::from(a % 3)];
    let (cause, value) = match kind % 6 {
        0 => ("no such order *", (u32::from(a) << (b % 12)).to_string()),
        1 => ("no such order * in the archive", a.to_string()),
        2 => ("customer \"*\" is locked", uuid.to_string()),
        3 => ("<*>: mailbox full", format!("{name}@mail.example")),
        4 => ("can't reach *.", format!("192.0.2.{a}:{b}")),
        _ => ("request (*) failed", format!("https://shop.example/{name}?a=b&c=d")),
    };
    (cause, cause.replace('*', &value))
}

pub async fn groups_equal_an_independent_count_and_their_searches(subject: &impl Subject) {
    let store = subject.store();
    open_queues(subject).await;
    subject.append(&placed_many(48)).await;
    let (token, rows) = claim(subject, 48, at(0)).await;
    let mut seeded = BTreeMap::<_, Vec<RowId>>::new();
    let mut marks = Vec::new();
    for (n, row) in rows.iter().enumerate() {
        let [mail, sms] = [MAIL, SMS].map(|handler| {
            let (cause, error) = seeded_error(&format!("{handler} {n}"));
            seeded.entry((handler, cause)).or_default().push(row.id);
            error
        });
        let transition = Transition::Dead(outcome(&[(MAIL, Terminal, &mail), (SMS, Timeout, &sms)]));
        marks.push(Mark { id: row.id, token, transition, is_replay: false });
    }
    store.mark(&marks).at(0).await.unwrap();
    let handlers = store.signals().at(0).await.unwrap().handlers;
    for (conditions, causes) in [(&[][..], 12), (&[("error", "such order")], 4)] {
        let mut all = filter(conditions);
        all.state = StateFilter::Replayable;
        let groups = DeadGroups::find(store, &all, &handlers, |_| true).await.unwrap();
        assert_eq!(groups.largest_first().len(), causes, "{groups:?}");
        for (group, count) in groups.largest_first() {
            let handler = group.handler.as_deref().unwrap();
            let mut own = filter(&[conditions, &[("handler", handler), ("class", &group.class)]].concat());
            own.state = all.state;
            own.errors.cause = Some(group.cause.clone());
            let ids: Vec<_> =
                found(subject, &own, conditions.is_empty()).await.iter().map(|row| row.id).collect();
            assert_eq!((&ids, ids.len() as u64), (&seeded[&(handler, &*group.cause)], count), "{group:?}");
        }
    }
}

pub async fn a_handler_has_its_own_last_error(subject: &impl Subject) {
    let shown = async |conditions: &[(&str, &str)]| {
        found(subject, &filter(conditions), false).await.pop().and_then(|row| row.last_error)
    };
    let fail = async |second, failures: &[(&str, ErrorClass, &str)]| {
        let (token, rows) = claim(subject, 1, at(second)).await;
        let retry = Transition::Retry { delay: Duration::ZERO, outcome: outcome(failures) };
        mark(subject, token, &rows, &retry, at(second)).await;
    };
    subject.append(&placed_many(1)).await;
    fail(0, &[(MAIL, Transient, "busy")]).await;
    let row = found(subject, &filter(&[("handler", SMS)]), false).await.remove(0);
    assert_eq!((row.last_error.as_deref(), row.error_owner.as_deref()), (Some("busy"), Some(MAIL)));
    assert_eq!(shown(&[("handler", SMS), ("error", "busy")]).await, None);

    // A repeated failure keeps its position in the history.
    let last = "a.*(b\\ 100%\n\t$c\u{202e}";
    for (second, error) in [(1, last), (2, "earlier"), (3, last)] {
        fail(second, &[(MAIL, Transient, "busy"), (SMS, Timeout, error)]).await;
    }
    for text in [last, ".*(b\\", "%  $c\\u202e"] {
        assert_eq!(shown(&[("handler", SMS), ("error", text)]).await.as_deref(), Some(last), "{text}");
    }
    for text in ["earlier", "busy", "a.*b", "1_0", "A.", "100% a.", "\0"] {
        assert_eq!(shown(&[("handler", SMS), ("error", text)]).await, None, "{text}");
    }
    assert_eq!(shown(&[("handler", SMS), ("class", "transient")]).await, None);
    assert_eq!(shown(&[("class", "timeout")]).await, None, "without a handler, the row's error counts");

    fail(4, &[(SMS, Unavailable, "down")]).await;
    assert_eq!(shown(&[("handler", SMS), ("class", "unavailable")]).await, Some(format!("{SMS}: down")));
}

pub async fn a_row_that_is_uncertain_for_any_handler_is_left_out_of_a_plan(subject: &impl Subject) {
    let ids = subject.append(&placed_many(3)).await;
    let (token, rows) = claim(subject, 3, at(0)).await;
    let mut outcomes =
        [Terminal, Uncertain, Uncertain].map(|class| outcome(&[(MAIL, Terminal, "no"), (SMS, class, "hm")]));
    // Early releases kept the first rejection.
    outcomes[2].last_error = Some((Terminal, "no".to_owned()));
    for (row, outcome) in rows.chunks(1).zip(outcomes) {
        mark(subject, token, row, &Transition::Dead(outcome), at(0)).await;
    }
    for (conditions, expected) in [
        (&[][..], &ids[..1]),
        (&[("handler", MAIL), ("class", "terminal")], &ids[..1]),
        (&[("handler", MAIL), ("class", "uncertain")], &[]),
        (&[("handler", SMS), ("class", "uncertain")], &ids[1..]),
    ] {
        let plan = ReplayPlan::find(subject.store(), &filter(conditions), 9).await.unwrap();
        assert_eq!(plan.rows().iter().map(|row| row.id).collect::<Vec<_>>(), expected, "{conditions:?}");
    }
    let terminal = found(subject, &filter(&[("handler", MAIL), ("class", "terminal")]), false).await;
    assert_eq!(terminal.iter().map(|row| row.id).collect::<Vec<_>>(), ids[..1]);
    for conditions in [&[][..], &[("handler", MAIL)], &[("handler", SMS)]] {
        for row in &found(subject, &filter(conditions), false).await[1..] {
            assert_eq!(row.error_class.as_deref(), Some("uncertain"), "{conditions:?}");
            assert!(row.displayed_error().unwrap().starts_with(SMS), "{conditions:?}: {row:?}");
        }
    }
}
