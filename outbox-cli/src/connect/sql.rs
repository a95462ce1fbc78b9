//! Connects to a database of SeaORM.

use super::unreachable;
use crate::{args::GlobalArgs, failure::Failure};
use outbox_core::spi::{password_at, shown_url};
use outbox_seaorm::TableNames;
use sea_orm::{ConnectOptions, Database, DatabaseConnection};
use std::{
    net::{TcpStream, ToSocketAddrs},
    time::Duration,
};

pub(super) async fn connect(url: &str, args: &GlobalArgs) -> Result<DatabaseConnection, Failure> {
    let shown_url = shown_url(url);
    let url = url.strip_prefix("mariadb://").map_or_else(|| url.to_owned(), |rest| format!("mysql://{rest}"));
    let mut options = ConnectOptions::new(&url);
    options
        .max_connections(3)
        .connect_timeout(args.timeout.0)
        .acquire_timeout(args.timeout.0)
        .sqlx_logging(false);
    let wait = args.timeout.0.saturating_add(Duration::from_secs(1));
    match tokio::time::timeout(wait, Database::connect(options)).await {
        Ok(Ok(db)) => Ok(db),
        // sqlx has no code for this error, and its text doesn't say how to get the feature.
        Ok(Err(error)) if error.to_string().contains("RSA auth backend disabled") => {
            Err(Failure::database(format!(
                "cannot log in to {shown_url}: without TLS, this server needs the password encrypted with RSA; connect with TLS, or install `outbox` with `--features mysql-rsa`"
            )))
        }
        Ok(Err(error)) => {
            let error = error.to_string();
            // The driver's error can quote the URL, or a misparsed part of the password.
            let is_unsafe = error.contains(&url) || (shown_url.ends_with('…') && error.contains('@'));
            let error = match password_at(&error) {
                _ if is_unsafe => "the URL is invalid".to_owned(),
                // A server echoes such a parameter if it was parsed as part of the database name.
                Some(at) => format!("{}…", &error[..at]),
                None => error,
            };
            let refusal = if error.contains("pool timed out") { tcp_connect_error(&shown_url) } else { None };
            Err(unreachable(&shown_url, &refusal.unwrap_or(error)))
        }
        Err(_) => Err(unreachable(&shown_url, "no response")),
    }
}

/// Tries a TCP connection to the server, and returns the error if it fails. The driver retries refused connections and
/// then reports only its timeout.
fn tcp_connect_error(shown_url: &str) -> Option<String> {
    let (scheme, rest) = shown_url.split_once("://")?;
    let server = rest.split('/').next().filter(|server| !["", "…"].contains(server) && scheme != "sqlite")?;
    let has_port = server.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let port = match (has_port, scheme.starts_with("postgres")) {
        (true, _) => "",
        (false, true) => ":5432",
        (false, false) => ":3306",
    };
    let mut refusal = None;
    for address in format!("{server}{port}").to_socket_addrs().ok()? {
        match TcpStream::connect_timeout(&address, Duration::from_secs(1)) {
            Ok(_) => return None,
            Err(error) => refusal = Some(error.to_string()),
        }
    }
    refusal
}

/// Builds the table names from `--schema` and `--prefix`. Leaks the strings, which must be `'static`; the process runs
/// only one command.
pub(crate) fn tables(args: &GlobalArgs) -> Result<TableNames, Failure> {
    let schema = args.schema.as_deref();
    let prefix = args.prefix.as_deref().unwrap_or_default();
    if schema.is_some_and(|schema| schema.is_empty() || schema.contains('\0')) {
        return Err(Failure::usage(
            "--schema must not be empty or contain NUL; omit it to use the default schema",
        ));
    }
    if prefix.len() > 30 || prefix.contains('\0') {
        return Err(Failure::usage("--prefix must have at most 30 bytes and no NUL"));
    }
    let names = TableNames::new().prefix(Box::leak(prefix.to_owned().into_boxed_str()));
    Ok(match schema {
        Some(schema) => names.schema(Box::leak(schema.to_owned().into_boxed_str())),
        None => names,
    })
}
