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
async fn a_mail_is_sent_when_the_mailbox_is_back() -> Result<(), Box<dyn Error>> {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("tutorial");
    drop(fs::remove_dir_all(&folder));
    fs::create_dir_all(&folder)?;
    let mut shop = Command::new(env!("CARGO_BIN_EXE_shop"));
    shop.current_dir(&folder);

    let saved = String::from_utf8(shop.arg("book").output()?.stdout)?;
    assert_eq!(saved, "saved order 1 and its event\n");

    let mut shop = Command::new(env!("CARGO_BIN_EXE_shop"));
    let mut relay = shop.current_dir(&folder).stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(relay.stdout.take().ok_or("no output")?).lines().map_while(Result::ok);
    // A failed attempt has one line, and each later one waits longer than the one before.
    let mut wait_for = |text: &str| lines.by_ref().take(10).find(|line| line.contains(text));
    let counted = "counted order 1";
    let (failed, sent) = ("an attempt failed and will be retried", "mail sent for order 1");
    let seen = [
        wait_for(counted).is_some(),
        wait_for(failed).is_some(),
        fs::create_dir(folder.join("mailbox")).is_ok(),
        wait_for(sent).is_some(),
    ];
    relay.kill()?;
    relay.wait()?;
    assert_eq!(seen, [true; 4]);

    assert_eq!(fs::read_to_string(folder.join("mailbox/1.txt"))?, "Thank you for order 1: book\n");
    let db = Database::connect(format!("sqlite://{}", folder.join("shop.sqlite").display())).await?;
    assert_eq!(sales::Entity::find().all(&db).await?, [sales::Model { item: "book".into(), sold: 1 }]);
    for line in [saved.trim(), counted, failed, sent] {
        assert!(PAGE.contains(line), "docs/tutorial.md doesn't show: {line}");
    }
    Ok(())
}
