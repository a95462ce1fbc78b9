//! The addresses of a cluster, and the certificates for it.

use lapin::{
    tcp::{OwnedIdentity, OwnedTLSConfig},
    uri::{AMQPAuthority, AMQPScheme, AMQPUri},
};
use outbox_core::{
    publish::PublishError,
    spi::{HIDDEN_ADDRESS, without_login},
};
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::timeout;

/// The timeout for connecting to one server. It is shorter than the timeout of a relay's destination check, which would
/// otherwise cancel the attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);

/// The default heartbeat interval, in seconds. The client detects a dead connection after two intervals, before a
/// publish times out.
const DEFAULT_HEARTBEAT_SECONDS: u16 = 8;

#[derive(Clone)]
pub(crate) struct Servers {
    /// The URI of each server, with a credential-free name for errors and `Debug` output.
    uris: Vec<(AMQPUri, String)>,
    /// The index in `uris` at which the next connection attempt starts. It wraps around.
    preferred: Arc<AtomicUsize>,
    /// Certificate authorities to trust in addition to the system's, as PEM.
    pub(crate) authorities: Option<String>,
    /// The certificate of the client and its key, as PEM.
    pub(crate) identity: Option<(String, String)>,
}

impl Servers {
    pub(crate) fn new(list: &str) -> Result<Self, PublishError> {
        // A password can contain a comma.
        let mut addresses: Vec<String> = Vec::new();
        for part in list.split(',') {
            match addresses.last_mut() {
                Some(previous) if !part.contains("://") => previous.extend([",", part]),
                _ => addresses.push(part.to_owned()),
            }
        }
        let uris = addresses.iter().map(|address| parse(address.trim())).collect::<Result<_, _>>()?;
        Ok(Self { uris, preferred: Arc::default(), authorities: None, identity: None })
    }

    /// Calls `connect` for each server in turn, and returns the first successful connection.
    pub(crate) async fn connect<T, E: fmt::Display, F: Future<Output = Result<T, E>>>(
        &self,
        connect: impl Fn(AMQPUri, OwnedTLSConfig) -> F,
    ) -> Result<T, String> {
        let mut errors = Vec::new();
        let servers = self.uris.iter().enumerate().cycle();
        for (index, (uri, name)) in servers.skip(self.preferred.load(Relaxed)).take(self.uris.len()) {
            let error = if uri.scheme == AMQPScheme::AMQP
                && (self.authorities.is_some() || self.identity.is_some())
            {
                "certificates are set, but the address isn't encrypted; begin it with amqps://".to_owned()
            } else {
                match timeout(CONNECT_TIMEOUT, connect(uri.clone(), self.tls())).await {
                    Ok(Ok(connection)) => return Ok(connection),
                    Ok(Err(error)) => error.to_string(),
                    Err(_) => "it doesn't answer".to_owned(),
                }
            };
            self.preferred.store(index + 1, Relaxed);
            errors.push(format!("{name}: {error}"));
        }
        Err(format!("can't connect to RabbitMQ at {}", errors.join("; at ")))
    }

    fn tls(&self) -> OwnedTLSConfig {
        let identity =
            self.identity.clone().map(|(pem, key)| OwnedIdentity::PKCS8 { pem: pem.into(), key: key.into() });
        OwnedTLSConfig { identity, cert_chain: self.authorities.clone() }
    }
}

fn parse(address: &str) -> Result<(AMQPUri, String), PublishError> {
    // The error could contain the password.
    let mut uri: AMQPUri = address.parse().map_err(|_| {
        PublishError::rejected(
            "the address of the RabbitMQ server is invalid; write it like amqp://user:password@127.0.0.1:5672/vhost, and percent-encode its password",
        )
    })?;
    uri.query.heartbeat.get_or_insert(DEFAULT_HEARTBEAT_SECONDS);
    let AMQPAuthority { host, port, .. } = &uri.authority;
    let name = without_login(address).map_or_else(|| HIDDEN_ADDRESS.to_owned(), |_| format!("{host}:{port}"));
    Ok((uri, name))
}

/// Omits passwords and keys.
impl fmt::Debug for Servers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.uris.iter().map(|(_, name)| name)).finish()
    }
}
