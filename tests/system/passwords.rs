//! The command line and the console show no password of a URL, however malformed that is.

use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    command::{command, finish, outbox_at},
    passwords::{assert_hidden, urls},
};

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_command_line_prints_no_password() {
    let mut all = [urls("postgres"), urls("mysql")].concat();
    all.extend(
        [
            "postgres://ann:Top#hunter<ret@127.0.0.1:1/db",
            "host=db password=hunter",
            "sqlite://ann:hunter@nowhere/db",
        ]
        .map(str::to_owned),
    );
    for url in &all {
        // The last one is how a shell splits it without quotes.
        let words: Vec<_> =
            ["status", "--timeout=50ms", "--database-url"].into_iter().chain(url.split(' ')).collect();
        let misspelt = format!("--database-uri={url}");
        let joined = format!("--database-url {url}");
        let (status, stray, misspelt, split, joined) = tokio::join!(
            outbox_at(url, &["status", "--timeout=50ms"]),
            finish(command(&["status", url])),
            finish(command(&[&misspelt])),
            finish(command(&words)),
            finish(command(&["status", &joined]))
        );
        for ended in [status, stray, misspelt, split, joined] {
            assert!(matches!(ended.code, Some(2 | 3)), "{url}: {ended:?}");
            assert_hidden(&format!("{ended:?}"));
        }
    }
    let url = "postgres://ann:hunter@127.0.0.1:1/db";
    finish(command(&["--database-url", url, "list", "--status", "DAED"])).await.failed(2, "'DAED'");
    assert_hidden(
        &outbox_at("sqlite::memory:", &["status", "--schema", url]).await.failed(3, "@127.0.0.1").err,
    );
    outbox_at(&all[0], &["status"]).await.failed(3, "write / ? # and @ as %2F %3F %23 and %40");
}

#[outbox_tests::test]
async fn the_console_shows_no_password() {
    use tower::ServiceExt;
    let db = outbox_tests::database::connect("sqlite::memory:", 1).await;
    for url in urls("postgres") {
        let router = outbox_web::Console::new(SeaOrmStore::new(db.clone())).database(url).into_router();
        let request = axum::http::Request::get("/settings").extension(outbox_web::Operator::new("ann"));
        let answer = router.oneshot(request.body(axum::body::Body::empty()).unwrap()).await.unwrap();
        let page =
            String::from_utf8(axum::body::to_bytes(answer.into_body(), usize::MAX).await.unwrap().into())
                .unwrap();
        let footer = page.split_once("<footer").unwrap().1;
        assert!(footer.contains("postgres:"), "{footer}");
        assert_hidden(footer);
    }
}
