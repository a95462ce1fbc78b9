//! One module for each command, or for a few similar ones.

mod backfill;
mod catch_up;
mod doctor;
mod erase;
mod events;
mod filter;
mod handlers;
mod list;
mod migrate;
mod pause;
mod publish_again;
mod purge;
mod repair;
mod replay;
mod report;
mod retire;
mod rows;
mod selection;
mod show;
mod skip;
mod status;
#[cfg(feature = "web")]
mod web;

use crate::{
    args::{Cli, Command, Migrate, MigrateAction},
    connect::{Target, connect},
    console::Console,
    failure::{Exit, Failure},
};
use serde_json::Value;
use std::time::Duration;
use tokio::time::timeout;

/// The state of a running command: the connected outbox, the console and the output format.
pub(crate) struct Context<'a> {
    target: Target,
    console: &'a mut Console,
    json: bool,
}

impl Context<'_> {
    /// Prints the result in the requested format.
    fn print(&mut self, text: impl FnOnce() -> String, json: impl FnOnce() -> Value) {
        let output = if self.json { json().to_string() } else { text() };
        self.console.print(&output);
    }
}

pub(crate) async fn run(cli: &Cli, console: &mut Console) -> Result<Exit, Failure> {
    // Handles what needs no database, and reports invalid arguments before waiting for one.
    match &cli.command {
        Command::Replay(args) => replay::check(args)?,
        Command::List(args) => drop(filter::parse(&args.filter)?),
        Command::RetryNow(args) => drop(filter::parse(&args.filter)?),
        Command::Erase(args) => drop(erase::aggregate(args)?),
        Command::Skip(args) => skip::check(args)?,
        Command::Migrate(Migrate { action: MigrateAction::Sql { backend, from } }) => {
            return migrate::print_sql(console, &cli.global, *backend, *from);
        }
        _ => {}
    }
    let target =
        connect(&cli.global, !matches!(cli.command, Command::Doctor(_) | Command::Migrate(_))).await?;
    let connection = target.connection.clone();
    let mut context = Context { target, console, json: cli.global.json };
    let result = match &cli.command {
        Command::Status => status::run(&mut context).await,
        Command::Events => events::run(&mut context).await,
        Command::Handlers => handlers::run(&mut context).await,
        Command::List(args) => list::run(&mut context, args).await,
        Command::Show(args) => show::run(&mut context, args).await,
        Command::Replay(args) => replay::run(&mut context, args).await,
        Command::ProcessAgain(args) => rows::process_again(&mut context, args).await,
        Command::PublishAgain(args) => publish_again::run(&mut context, args).await,
        Command::CatchUp(args) => catch_up::run(&mut context, args).await,
        Command::Backfill { action } => backfill::run(&mut context, action).await,
        Command::Skip(args) => skip::run(&mut context, args).await,
        Command::RetryNow(args) => rows::retry_now(&mut context, args).await,
        Command::Release(args) => rows::release(&mut context, args).await,
        Command::Purge(args) => purge::run(&mut context, args).await,
        Command::Erase(args) => erase::run(&mut context, args).await,
        Command::Pause(args) => pause::pause(&mut context, args).await,
        Command::Resume(target) => pause::resume(&mut context, target).await,
        Command::Forget { program, retire, yes } => {
            retire::forget(&mut context, program, *retire, *yes).await
        }
        Command::Retire(args) => retire::run(&mut context, args).await,
        Command::Doctor(args) => doctor::run(&mut context, args).await,
        Command::Migrate(args) => migrate::run(&mut context, args.action).await,
        #[cfg(feature = "web")]
        Command::Web(args) => web::run(&mut context, args).await,
    };
    // The command is done, so neither an error nor a database that doesn't answer matters.
    drop(timeout(Duration::from_secs(3), connection.close()).await);
    result
}

/// The operator's name: the given one, or the login name.
fn operator_name(by: Option<&str>) -> Result<String, Failure> {
    by.map_or_else(whoami::username, |by| Ok(by.to_owned()))
        .map_err(|error| Failure::usage(format!("cannot find your login name ({error}); pass --by NAME")))
}
