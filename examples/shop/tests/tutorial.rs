//! Follows `docs/tutorial.md` with the finished program.

use sea_orm::{ConnectionTrait, Database, Statement};
use std::{
    error::Error,
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    path::Path,
    process::{Command, Stdio},
};

const PAGE: &str = include_str!("../../../docs/tutorial.md");

#[test]
fn the_page_shows_the_program() {
    let program = include_str!("../src/main.rs");
    let blocks = PAGE.split("```rust\n").skip(1).filter_map(|rest| rest.split("```").next());
    let blocks: Vec<_> = blocks.collect();
    assert!(blocks.len() > 3, "{blocks:?}");
    let mut rest = program.to_owned();
    for block in blocks {
        assert!(program.contains(block), "not in examples/shop:\n{block}");
        rest = rest.replace(block, "");
    }
    let readme = include_str!("../../hello.rs");
    for line in rest.lines().skip(1) {
        let is_added = PAGE.contains(&format!("\n+{line}\n"));
        assert!(is_added || readme.contains(line), "neither in the tutorial nor in the README: {line}");
    }
}

fn scrape(address: &str) -> std::io::Result<String> {
    let (mut stream, mut response) = (TcpStream::connect(address)?, String::new());
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
    stream.read_to_string(&mut response)?;
    Ok(response)
}

#[tokio::test]
async fn a_sale_is_counted_at_once_and_mails_are_sent_when_the_mailbox_is_back() -> Result<(), Box<dyn Error>>
{
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("tutorial");
    drop(fs::remove_dir_all(&folder));
    fs::create_dir_all(&folder)?;
    let shop = |arguments: &[&str]| {
        let mut shop = Command::new(env!("CARGO_BIN_EXE_shop"));
        shop.current_dir(&folder).args(arguments).stdout(Stdio::piped());
        shop
    };
    let (placed, paid) = ("placed order 1\n", "paid order 1\n");
    assert_eq!(String::from_utf8(shop(&["place", "book"]).output()?.stdout)?, placed);
    let mut printed = String::new();
    for payment in [(); 4].map(|()| shop(&["pay", "1"]).stderr(Stdio::null()).spawn()) {
        printed += &String::from_utf8(payment?.wait_with_output()?.stdout)?;
    }
    assert_eq!(printed.matches(paid).count(), 1, "only one of the concurrent payments succeeds: {printed}");

    let mut relay = shop(&["work", "127.0.0.1:0"]).spawn()?;
    let mut lines = BufReader::new(relay.stdout.take().ok_or("no output")?).lines().map_while(Result::ok);
    let first = lines.next().unwrap_or_default();
    let address = first.trim_start_matches("metrics: http://").trim_end_matches("/metrics");
    // A failed attempt has one line, and each later one waits longer than the one before.
    let mut wait_for = |texts: [&str; 2]| {
        let mut missing = texts.to_vec();
        lines.by_ref().take(10).any(|line| {
            missing.retain(|text| !line.contains(text));
            missing.is_empty()
        })
    };
    let outage = ["an attempt failed and will be retried", "counted order 1"];
    let mails = ["Thank you for order 1: book", "Your book is on its way"];
    let seen = [wait_for(outage), fs::create_dir(folder.join("mailbox")).is_ok(), wait_for(mails)];
    let metrics = scrape(address);
    relay.kill()?;
    relay.wait()?;
    assert_eq!(seen, [true; 3]);
    assert!(metrics?.contains("outbox_handler_calls_total"));

    let mut sent = Vec::new();
    for file in fs::read_dir(folder.join("mailbox"))? {
        sent.push(fs::read_to_string(file?.path())?);
    }
    sent.sort();
    assert_eq!(sent, mails);
    // The second event reaches the mail's handler only after the commit of the sale.
    let db = Database::connect(format!("sqlite://{}", folder.join("shop.sqlite").display())).await?;
    let sold =
        Statement::from_string(db.get_database_backend(), "SELECT sold FROM sales WHERE item = 'book'");
    assert_eq!(db.query_one_raw(sold).await?.ok_or("no sale")?.try_get_by_index::<i32>(0)?, 1);
    for line in [[placed, paid], outage, mails].concat() {
        assert!(PAGE.contains(line), "docs/tutorial.md doesn't show: {line}");
    }
    Ok(())
}
