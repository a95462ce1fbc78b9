//! Connects to MongoDB.

use super::{Connection, unreachable};
use crate::{args::GlobalArgs, failure::Failure};
use outbox_core::{OutboxStore, OutboxTools, StoreErrorKind, spi::shown_url};
use outbox_mongodb::{
    MongoStore,
    mongodb::{
        Client,
        error::{Error, ErrorKind},
        options::ClientOptions,
    },
};
use std::{error::Error as _, sync::Arc};

/// An example URL for error messages. It mentions `authSource`, because a database in the URL replaces `admin` as the
/// authentication database.
const URL_ADVICE: &str =
    "mongodb://host/shop, with `?authSource=admin` if the login was created in the database admin";

pub(super) async fn connect(
    url: &str,
    args: &GlobalArgs,
    needs_collections: bool,
) -> Result<(Arc<dyn OutboxTools>, Connection), Failure> {
    if args.schema.is_some() {
        return Err(Failure::usage(format!(
            "MongoDB has no --schema; name the database in the URL: {URL_ADVICE}"
        )));
    }
    let shown_url = shown_url(url);
    // The driver would parse part of an unescaped password as the host or database, and print it.
    if shown_url.ends_with('…') {
        return Err(unreachable(&shown_url, "the URL is invalid"));
    }
    // The driver's errors about a URL can quote the password.
    let invalid = |error: Error| match &*error.kind {
        ErrorKind::DnsResolve { .. } => unreachable(&shown_url, "its name can't be resolved"),
        _ if url.contains('@') || url.to_ascii_lowercase().contains("password") => {
            unreachable(&shown_url, "the URL is invalid")
        }
        other => unreachable(&shown_url, &other.to_string()),
    };
    let mut options = ClientOptions::parse(url).await.map_err(invalid)?;
    options.server_selection_timeout = Some(args.timeout.0);
    options.connect_timeout = Some(args.timeout.0);
    let client = Client::with_options(options).map_err(invalid)?;
    let database = client
        .default_database()
        .ok_or_else(|| Failure::usage(format!("the URL names no database; add it: {URL_ADVICE}")))?;
    let store = MongoStore::with_prefix(database, args.prefix.as_deref().unwrap_or_default());
    store.clock().await.map_err(|error| match error.source() {
        Some(source) if error.kind() == StoreErrorKind::Unavailable => {
            unreachable(&shown_url, &source.to_string())
        }
        _ if error.kind() == StoreErrorKind::Denied && !url.to_ascii_lowercase().contains("authsource=") => Failure::database(format!(
            "cannot connect to {shown_url}: {error}; if the login was created in the database admin, add `authSource=admin` to the URL"
        )),
        _ => unreachable(&shown_url, &error.to_string()),
    })?;
    if needs_collections {
        store.check().await.map_err(|error| Failure::database(error.to_string()))?;
    }
    Ok((Arc::new(store.clone()), Connection::Mongo(store, client)))
}
