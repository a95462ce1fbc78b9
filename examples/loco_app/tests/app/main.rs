//! The application with its own tests, and as a process beside a real mail server.

mod site;

use axum::{Router, body::Body, extract::Request, routing::get};
use loco_app::App;
use loco_rs::{app::Initializer, doctor::CheckStatus, testing::prelude::*};
use outbox_loco::OutboxInitializer;
use sea_orm::ConnectionTrait;
use site::{Site, until};
use std::{net::TcpListener, sync::Arc};
use tokio::sync::Notify;
use tower::ServiceExt;

#[tokio::test]
async fn a_test_decides_when_the_mail_is_sent() {
    Box::pin(request::<App, _, _>(async |server, ctx| {
        let mails = || ctx.mailer.as_ref().unwrap().deliveries().count;
        server.post("/").form(&[("email", "ann@example.com")]).await.assert_status_ok();
        server.get("/_outbox/health").await.assert_text(r#"{"relay":"off"}"#);
        assert_eq!(mails(), 0);
        outbox_loco::deliver(&ctx).await.unwrap();
        assert_eq!(mails(), 1);
        server.post("/").form(&[("email", "no address")]).await.assert_status_ok();
        let failed = outbox_loco::deliver(&ctx).await.unwrap_err().to_string();
        assert!(failed.contains("dead: 1"), "{failed}");
    }))
    .await;
}

#[tokio::test]
async fn the_doctor_reports_a_wrong_router_and_missing_tables() {
    let ctx = boot_test::<App>().await.unwrap().app_context;
    let check = async |outbox: OutboxInitializer| outbox.check(&ctx).await.unwrap().unwrap();
    let healthy = check(OutboxInitializer::new()).await;
    assert_eq!(healthy.status, CheckStatus::Ok, "{healthy:?}");
    let found = check(OutboxInitializer::new().router(|router, _| router.independent("mail.welcome"))).await;
    assert_eq!(found.status, CheckStatus::Ok, "{found:?}");
    let typo = check(OutboxInitializer::new().router(|router, _| router.independent("mail.welcom"))).await;
    assert!(!typo.valid() && typo.description.unwrap().contains("did you mean"));
    let in_router = OutboxInitializer::new().router(|router, _| router.independent("mail.welcom"));
    let in_options = OutboxInitializer::new()
        .options(|options, _| options.router(|router| router.independent("mail.welcom")));
    for first in [in_router, in_options] {
        let extended = first.router(|router, _| router).options(|options, _| options);
        assert!(!check(extended).await.valid(), "a second call keeps what the first one has set");
    }
    ctx.db.execute_unprepared("DROP TABLE outbox_attempts").await.unwrap();
    assert!(!check(OutboxInitializer::new()).await.valid());
}

#[tokio::test]
async fn only_on_mysql_a_request_outlives_its_client() {
    let mut ctx = boot_test::<App>().await.unwrap().app_context;
    for (uri, outlives) in [("mysql://localhost/shop", true), ("postgres://localhost/shop", false)] {
        // Nothing connects to this address.
        uri.clone_into(&mut ctx.config.database.uri);
        let (begun, resume) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
        let (end, mut ended) = tokio::sync::mpsc::unbounded_channel();
        let steps = (begun.clone(), resume.clone());
        let page = async move || {
            steps.0.notify_one();
            steps.1.notified().await;
            end.send(()).unwrap();
        };
        let routes = Router::new().route("/", get(page));
        let routes = OutboxInitializer::new().after_routes(routes, &ctx).await.unwrap();
        tokio::select! {
            response = routes.oneshot(Request::new(Body::empty())) => panic!("{response:?}"),
            () = begun.notified() => {}
        }
        resume.notify_one();
        assert_eq!(ended.recv().await.is_some(), outlives, "{uri}");
    }
}

#[tokio::test]
async fn a_risk_fails_the_boot_and_the_doctor_until_it_is_accepted() {
    let ctx = boot_test::<App>().await.unwrap().app_context;
    let cascade = "ALTER TABLE users ADD COLUMN inviter INT REFERENCES users ON DELETE CASCADE";
    ctx.db.execute_unprepared(cascade).await.unwrap();
    let error = OutboxInitializer::new().before_run(&ctx).await.unwrap_err().to_string();
    assert!(error.ends_with("OUTBOX_ACCEPT_RISKS=cascades:users/inviter"), "{error}");
    assert!(!OutboxInitializer::new().check(&ctx).await.unwrap().unwrap().valid());
    let accepting = OutboxInitializer::new().options(|options, _| options.accept_risk("cascades:users"));
    accepting.before_run(&ctx).await.unwrap();
}

#[tokio::test]
async fn the_mail_survives_on_sqlite() {
    the_mail_survives_a_kill_and_a_mail_server_that_is_down(Site::sqlite("survives")).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_mail_survives_on_postgres() {
    the_mail_survives_a_kill_and_a_mail_server_that_is_down(Site::postgres("survives").await).await;
}

async fn the_mail_survives_a_kill_and_a_mail_server_that_is_down(site: Site) {
    let silent = TcpListener::bind(("127.0.0.1", site.smtp_port)).unwrap();
    silent.set_nonblocking(true).unwrap();
    let app = site.serve(&[("OUTBOX_LEASE", "3s")]).await;
    site.register("ann@example.com");
    let mut call = None;
    until("the handler waits for the mail server", async || {
        call = silent.accept().ok();
        call.is_some()
    })
    .await;
    drop((app, call, silent));

    let app = site.serve(&[]).await;
    until("the mail has failed", async || site.count("outbox WHERE error_class = 'transient'").await == 1)
        .await;
    let _smtp = site.smtp();
    until("the event is dispatched", async || site.count("outbox WHERE status = 'dispatched'").await == 1)
        .await;
    let mails = site.mails();
    assert!(mails.len() == 1 && mails[0].contains("To: ann@example.com"), "{mails:?}");

    let relays = async || {
        site.count(&format!("outbox_control WHERE kind = 'relay' AND name LIKE '%:{}:%'", app.id())).await
    };
    assert_eq!(relays().await, 1);
    app.terminate();
    until("the relay has stopped gracefully", async || relays().await == 0).await;
    drop(app);
    site.remove().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_worker_sends_the_mail_of_a_server_without_a_relay() {
    let site = Site::postgres("worker").await;
    let (server, _smtp) = (site.serve(&[("OUTBOX_RELAY", "false")]).await, site.smtp());
    site.register("ann@example.com");
    assert_eq!(site.count("outbox_control WHERE kind = 'relay'").await, 0);
    let worker = site.start(&["--worker"], &[]);
    until("the mail is there", async || site.mails().len() == 1).await;
    drop((server, worker));
    site.remove().await;
}

#[tokio::test]
async fn only_the_operator_sees_the_console() {
    let site = Site::sqlite("console");
    let _app = site.serve(&[]).await;
    let (first, second) = (site.register("ann@example.com"), site.register("bob@example.com"));
    for (cookie, status) in [(&*first, "200"), (&second, "401"), ("token=guessed", "401"), ("", "401")] {
        let page = site.get("/ops/outbox/", cookie).unwrap();
        assert_eq!((&page[9..12], page.contains("ann@example.com")), (status, status == "200"), "{page}");
    }
    assert!(site.get("/_outbox/health", "").unwrap().ends_with(r#"{"relay":"working"}"#));
}

#[tokio::test]
async fn settings_of_the_starter_that_do_not_suit_a_relay_are_reported() {
    for (filter, timeout, warns) in [("loco_rs=info", "4000", true), ("info", "10000", false)] {
        let site = Site::sqlite("warnings");
        let _app = site.serve(&[("LOG_FILTER", filter), ("DB_CONNECT_TIMEOUT", timeout)]).await;
        let log = site.log();
        assert_eq!([log.contains("override_filter"), log.contains("connect_timeout")], [warns; 2], "{log}");
    }
}

#[tokio::test]
async fn a_wrong_setting_stops_the_boot() {
    let site = Site::sqlite("settings");
    for (lease, error) in [("30", "30 isn't a time with a unit"), ("0s", "lease must be 100 ms to 24 h")] {
        let output = site.command(&[], &[("OUTBOX_LEASE", lease)]).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && printed.contains(error), "{printed}");
    }
}
