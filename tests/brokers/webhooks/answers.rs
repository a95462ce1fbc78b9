//! What each answer of an endpoint leads to.

use super::{SECRET, Server, Table, local, relay, status, stored, try_once};
use axum::{http::StatusCode, response::IntoResponse};
use chrono::Utc;
use outbox_core::{Relay, Router, Status};
use outbox_tests::{
    conformance::When, events::placed_many, receiving::numbered, running::Running, wait::until,
};
use std::time::Duration;
use tokio::io::AsyncWriteExt;

#[tokio::test]
async fn the_status_decides_whether_a_request_is_done_waits_or_uses_an_attempt() {
    let server = Server::start(|endpoint, _| {
        Some(
            (StatusCode::from_u16(endpoint.parse().unwrap()).unwrap(), [("location", "/200")])
                .into_response(),
        )
    })
    .await;
    let (done, retried, waits) = ((Status::Dispatched, 1), (Status::Pending, 1), (Status::Pending, 0));
    let cases = [
        ("201", done),
        ("204", done),
        ("301", retried),
        ("307", retried),
        ("400", retried),
        ("404", retried),
        ("410", (Status::Dead, 1)),
        ("429", waits),
        ("500", retried),
        ("502", retried),
        ("503", waits),
        ("504", retried),
    ];
    let (store, table) = (stored(&[numbered(1)]), server.table(&cases.map(|(code, _)| code)));
    let rows = try_once(&store, local(&store, table.clone())).await;
    assert_eq!(cases.map(|(code, _)| (code, (rows[code].status, rows[code].attempts))), cases);
    assert!(server.of("200").is_empty(), "no redirect is followed");
    assert!(!table.lock().rows.contains_key("410"));
    assert_eq!(
        rows["404"].last_error.as_ref().unwrap().1,
        "endpoint \"404\": it answered 404 Not Found [tenant \"404\" of webhooks.send]"
    );
}

#[tokio::test]
async fn retry_after_sets_the_wait() {
    let server = Server::start(|endpoint, _| {
        let date = (Utc::now() + Duration::from_mins(20)).format("%a, %d %b %Y %H:%M:%S GMT").to_string();
        let (code, wait) = match endpoint {
            "seconds" => (429, "1200".to_owned()),
            "date" => (503, date),
            "failed" => (500, "1200".to_owned()),
            _ => (429, "soon".to_owned()),
        };
        Some((StatusCode::from_u16(code).unwrap(), [("retry-after", wait)]).into_response())
    })
    .await;
    let store = stored(&[numbered(1)]);
    let rows =
        try_once(&store, local(&store, server.table(&["seconds", "date", "failed", "malformed"]))).await;
    for (endpoint, row) in rows {
        let minutes = (row.available_at - row.created_at).num_minutes();
        assert_eq!((19..=40).contains(&minutes), endpoint != "malformed", "{endpoint}: {minutes}");
    }
}

#[tokio::test]
async fn an_endpoint_that_is_gone_gets_no_later_request_and_one_that_stays_down_is_given_up() {
    let server = Server::start(|endpoint, earlier| {
        status(if endpoint == "gone" {
            410
        } else if earlier == 0 {
            503
        } else {
            200
        })
    })
    .await;
    let store = stored(&(0..3).map(numbered).collect::<Vec<_>>());
    let running = Running::start(relay(
        &store,
        local(&store, server.table(&["down", "gone"])).give_up_after(Duration::ZERO),
    ));
    until("all are finished", || async { store.rows().iter().all(|row| row.finished_at.is_some()) }).await;
    running.stop().await;
    assert_eq!((server.numbers("gone"), server.numbers("down")), (vec![0], vec![0, 1, 2]));
    assert_eq!(store.rows().iter().filter(|row| row.status == Status::Dead).count(), 2);
}

#[tokio::test]
async fn requests_that_wait_for_an_endpoint_that_is_down_are_given_up_without_a_call() {
    let (server, store) = (Server::start(|_, _| status(503)).await, stored(&placed_many(200)));
    let webhooks = local(&store, server.table(&["down"])).give_up_after(Duration::from_secs(3));
    let router = webhooks.add_to(Router::builder().discover_only([])).unwrap().build().unwrap();
    let running = Running::start(Relay::new(store.clone(), router));
    let dead = || store.rows().iter().filter(|row| row.status == Status::Dead).count();
    until("all are given up", || async { dead() == 200 }).await;
    running.stop().await;
    assert!(server.of("down").len() < 30, "{} calls", server.of("down").len());
}

#[tokio::test]
async fn a_body_without_an_end_is_a_success() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let endless = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.readable().await.unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        while stream.write_all(&[b'x'; 1024]).await.is_ok() {}
    });
    let store = stored(&[numbered(1)]);
    let webhooks =
        local(&store, Table::default().with("endless", &url, &[SECRET])).timeout(Duration::from_hours(1));
    let rows = tokio::time::timeout(outbox_tests::wait::TIMEOUT, try_once(&store, webhooks)).await.unwrap();
    assert_eq!(rows["endless"].status, Status::Dispatched);
    endless.await.unwrap();
}

#[tokio::test]
async fn a_short_retry_after_does_not_use_up_the_attempts_in_minutes() {
    let server = Server::start(|_, _| {
        Some((StatusCode::INTERNAL_SERVER_ERROR, [("retry-after", "1")]).into_response())
    })
    .await;
    let store = stored(&[numbered(1)]);
    let (relay, mut now) =
        (relay(&store, local(&store, server.table(&["a"]))), Utc::now() + Duration::from_secs(1));
    while server.of("a").len() < 13 {
        now += Duration::from_hours(2);
        relay.pass().when(now).await.unwrap();
    }
    assert!((store.rows()[1].available_at - now).num_minutes() >= 59);
}
