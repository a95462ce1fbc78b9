use super::dead;
use outbox_core::spi::Mark;
use outbox_core::{ErrorClass, OutboxStore};
use outbox_seaorm::TableNames;
use outbox_tests::{
    command::{Finished, command, finish, outbox, outbox_at},
    conformance::request,
    database::{Backend, TestDatabase},
    events::placed,
    for_each_database, for_each_empty_database,
};
use sea_orm::{ConnectionTrait, TransactionTrait};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

for_each_empty_database! {
    migrate_up_creates_missing_tables,
    the_printed_sql_replaces_migrate_up,
    every_command_uses_schema_and_prefix,
}

for_each_database! {
    passwords_are_never_printed,
    connections_can_be_encrypted on [postgres, mysql], // It has no connections.
}

async fn migrate_up_creates_missing_tables(database: &TestDatabase) {
    for arguments in
        [&["status"][..], &["list"], &["show", "1"], &["replay", "1"], &["purge", "--older-than", "1d"]]
    {
        outbox(database, arguments).await.failed(3, "run the migrations");
    }
    outbox(database, &["doctor"]).await.failed(1, "outbox migrate up");
    let before = outbox(database, &["migrate", "status"]).await;
    assert_eq!((before.code, before.out.matches("  -").count()), (Some(1), 5), "{before:?}");
    let made = outbox(database, &["migrate", "up"]).await.success();
    assert_eq!(made.out.matches("outbox_migrations").count(), 5, "{made:?}");
    assert_eq!(outbox(database, &["migrate", "up"]).await.success(), made, "repeating it changes nothing");
    let status = outbox(database, &["migrate", "status", "--json"]).await.success().json();
    assert_eq!(status["migrations"][0]["recorded_in"], json!("outbox_migrations"));
    outbox(database, &["doctor", "--long-transaction", "7d"]).await.success();
}

/// For administrators who run all SQL themselves.
async fn the_printed_sql_replaces_migrate_up(database: &TestDatabase) {
    let kind = match database.backend {
        Backend::Postgres => "postgres",
        Backend::MySql => "mysql",
        Backend::Sqlite => "sqlite",
    };
    for prefix in ["", "it's \"A\" "] {
        // Without a database's URL.
        let sql = finish(command(&["migrate", "sql", kind, "--prefix", prefix])).await.success().out;
        for _ in 0..2 {
            database.db.execute_unprepared(&sql).await.unwrap_or_else(|error| panic!("{error}: {sql}"));
        }
        let status = outbox(database, &["migrate", "status", "--prefix", prefix]).await.success();
        assert!(status.out.contains(&format!("{prefix}outbox_migrations")), "{status:?}");
        outbox(database, &["doctor", "--long-transaction", "7d", "--prefix", prefix]).await.success();
    }
}

/// Uses names with mixed case, spaces, quotes and a reserved word, in a schema outside the search path.
async fn every_command_uses_schema_and_prefix(database: &TestDatabase) {
    let name = database.url.rsplit_once('/').unwrap().1;
    let schema = match database.backend {
        Backend::Postgres => "My \"App` it's".to_owned(),
        Backend::MySql => format!("{} \"App` it's", &name[name.len() - 20..]),
        Backend::Sqlite => "main".to_owned(),
    };
    let schema: &'static str = Box::leak(schema.into_boxed_str());
    match database.backend {
        Backend::Postgres => {
            database.db.execute_unprepared("CREATE SCHEMA \"My \"\"App` it's\"").await.unwrap();
        }
        Backend::MySql => {
            let quoted = schema.replace('`', "``");
            for sql in [format!("DROP DATABASE IF EXISTS `{quoted}`"), format!("CREATE DATABASE `{quoted}`")]
            {
                database.db.execute_unprepared(&sql).await.unwrap();
            }
        }
        Backend::Sqlite => {}
    }
    let tables = TableNames::new().schema(schema).prefix("Select it's ");
    let store = tables.store(database.db.clone());
    let run = async |arguments: &[&str]| {
        let names = ["--schema", schema, "--prefix", "Select it's "];
        outbox(database, &[arguments, &names].concat()).await
    };
    run(&["doctor"]).await.failed(1, "tables-missing");
    run(&["migrate", "up"]).await.success();
    run(&["migrate", "status"]).await.success();
    run(&["doctor", "--long-transaction", "7d"]).await.success();

    let tx = database.db.begin().await.unwrap();
    let envelopes = [placed(1), placed(2)];
    tables.outbox().append_envelopes(&tx, &envelopes).await.unwrap();
    tx.commit().await.unwrap();
    let claim = request(1);
    let claimed = store.claim(&claim).await.unwrap().rows;
    let transition = dead(ErrorClass::Timeout);
    store
        .mark(&[Mark { id: claimed[0].id, token: claim.token, transition, is_replay: false }])
        .await
        .unwrap();
    let id = claimed[0].id.to_string();
    let listed = run(&["list", "--json"]).await.success().json();
    assert_eq!(listed["rows"].as_array().unwrap().len(), 2);
    assert!(run(&["status"]).await.success().out.contains("timeout"));
    run(&["show", &id]).await.success();
    run(&["replay", "--all", "--dry-run"]).await.success();
    run(&["replay", "--all", "--yes"]).await.success();
    run(&["retry-now", "2"]).await.success();
    run(&["skip", "2", "3", "--yes"]).await.success();
    run(&["release", "2", "--yes"]).await.failed(1, "only a claimed row");
    run(&["pause", "--all", "--yes"]).await.success();
    let found = run(&["doctor", "--long-transaction", "7d"]).await.failed(1, "paused");
    assert!(found.out.contains(r"--prefix 'Select it'\''s ' resume --all"), "{found:?}");
    run(&["resume", "--all"]).await.success();
    let purged =
        run(&["purge", "--older-than", "0s", "--resolved", "--yes", "--json"]).await.success().json();
    assert_eq!(purged["count"], json!(3));
    if database.backend == Backend::MySql {
        database
            .db
            .execute_unprepared(&format!("DROP DATABASE `{}`", schema.replace('`', "``")))
            .await
            .unwrap();
    }
}

async fn passwords_are_never_printed(database: &TestDatabase) {
    let secret = "s3cr3t/p@ss";
    let wrong = match database.backend {
        Backend::Sqlite => "sqlite:///nowhere/at/all.sqlite?password=s3cr3t/p@ss".to_owned(),
        Backend::Postgres => "postgres://ann:s3cr3t%2Fp@ss@127.0.0.1:1/nothing".to_owned(),
        Backend::MySql => "mysql://ann:s3cr3t/p@ss@127.0.0.1:1/nothing".to_owned(),
    };
    let assert_hidden = |ended: &Finished| {
        for part in [secret, "s3cr3t", "p@ss"] {
            assert!(!ended.out.contains(part) && !ended.err.contains(part), "{ended:?}");
        }
    };
    let reason = if database.backend == Backend::Postgres { "refused" } else { "cannot connect" };
    assert_hidden(&outbox_at(&wrong, &["status", "--timeout", "2s"]).await.failed(3, reason));
    for (url, arguments, code) in [
        ("oracle://ann:s3cr3t@host/db", &["status"][..], 2),
        ("ann:s3cr3t@host", &["status"], 2),
        ("postgres://ann:s3cr3t@[host", &["status", "--timeout", "2s"], 3),
        ("postgres://ann:s3cr3t?x@host/db", &["status", "--timeout", "2s"], 3),
        ("postgres://ann:s3cr3t@host/db", &["--help"], 0),
        ("postgres://ann:s3cr3t@host/db", &["status", "--help"], 0),
        ("x", &["postgres://ann:s3cr3t@host/db"], 2),
        ("x", &["--database-urL", "postgres://ann:s3cr3t@host/db"], 2),
        ("x", &["status", "--schema", "", "--database-url", "postgres://ann:s3cr3t@host/db"], 2),
    ] {
        let ended = outbox_at(url, arguments).await;
        assert_eq!(ended.code, Some(code), "{ended:?}");
        assert_hidden(&ended);
    }
    // The address is shown without the login.
    let status = outbox(database, &["status"]).await.success();
    assert!(!status.out.contains("root@") && !status.out.contains("postgres@"), "{status:?}");
    assert!(
        status.out.contains(database.url.rsplit_once('/').unwrap().1.trim_end_matches("?mode=rwc")),
        "{status:?}"
    );
}

/// The server of the tests may have no certificate, but the command must not be the one that refuses.
async fn connections_can_be_encrypted(database: &TestDatabase) {
    let mode = match database.backend {
        Backend::Sqlite => unreachable!(),
        Backend::Postgres => "sslmode=require",
        Backend::MySql => "ssl-mode=required",
    };
    let status = outbox_at(&format!("{}?{mode}", database.url), &["status"]).await;
    assert!(status.code == Some(0) || status.err.contains("server does not support TLS"), "{status:?}");
}

/// MariaDB has no such login, so this server sends the three packets with which MySQL asks for an encrypted password.
#[outbox_tests::test]
async fn a_login_that_needs_rsa_names_the_feature_of_the_command() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("mysql://shop:secret@{}/shop", listener.local_addr().unwrap());
    let greeting = b"\x0a9.6.0\0\x01\0\0\0abcdefgh\0\xff\xf7\xff\x02\0\xff\xdf\x15\0\0\0\0\0\0\0\0\0\0\
        ijklmnopqrst\0caching_sha2_password\0";
    let server = tokio::spawn(async move {
        let (mut client, _) = listener.accept().await.unwrap();
        for (number, packet) in [(0, &greeting[..]), (2, b"\x01\x04"), (4, b"\x01a public key")] {
            let header = [u8::try_from(packet.len()).unwrap(), 0, 0, number];
            client.write_all(&[&header, packet].concat()).await.unwrap();
            let Ok(header) = client.read_u32_le().await else { return };
            client.read_exact(&mut vec![0; header as usize & 0xff_ffff]).await.unwrap();
        }
    });
    outbox_at(&url, &["status"]).await.failed(3, "install `outbox` with `--features mysql-rsa`");
    server.await.unwrap();
}
