//! Follows `docs/tutorial.md` with the finished program.

use sea_orm::{Database, EntityTrait};
use shop::sales;
use std::{
    error::Error,
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Command, Stdio},
};

const PAGE: &str = include_str!("../../../docs/tutorial.md");

#[test]
fn the_page_shows_the_program() {
    let sources = [include_str!("../src/lib.rs"), include_str!("../src/main.rs")];
    let blocks = PAGE.split("```rust\n").skip(1).filter_map(|rest| rest.split("```").next());
    let blocks: Vec<_> = blocks.collect();
    assert!(blocks.len() > 3, "{blocks:?}");
    for block in blocks {
        assert!(sources.iter().any(|source| source.contains(block)), "not in examples/shop:\n{block}");
    }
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
    assert_eq!(String::from_utf8(shop(&["pay", "1"]).output()?.stdout)?, paid);

    let mut relay = shop(&[]).spawn()?;
    let mut lines = BufReader::new(relay.stdout.take().ok_or("no output")?).lines().map_while(Result::ok);
    // A failed attempt has one line, and each later one waits longer than the one before.
    let mut wait_for = |texts: [&str; 2]| {
        let mut missing = texts.to_vec();
        lines.by_ref().take(10).any(|line| {
            missing.retain(|text| !line.contains(text));
            missing.is_empty()
        })
    };
    let outage = ["an attempt failed and will be retried", "counted order 1"];
    let mails = ["Thank you for order 1", "Your book is on its way"];
    let seen = [wait_for(outage), fs::create_dir(folder.join("mailbox")).is_ok(), wait_for(mails)];
    relay.kill()?;
    relay.wait()?;
    assert_eq!(seen, [true; 3]);

    let mut sent = Vec::new();
    for file in fs::read_dir(folder.join("mailbox"))? {
        sent.push(fs::read_to_string(file?.path())?);
    }
    sent.sort();
    assert_eq!(sent, mails);
    // The second event reaches the mail's handler only after the commit of the sale.
    let db = Database::connect(format!("sqlite://{}", folder.join("shop.sqlite").display())).await?;
    assert_eq!(sales::Entity::find().all(&db).await?, [sales::Model { item: "book".into(), sold: 1 }]);
    for line in [[placed, paid], outage, mails].concat() {
        assert!(PAGE.contains(line), "docs/tutorial.md doesn't show: {line}");
    }
    Ok(())
}
