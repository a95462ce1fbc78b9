//! Selects the rustls crypto provider for TLS connections.
//!
//! The client uses the process-wide default provider. If the application has installed none, rustls uses the provider
//! that is linked, and panics if there are two. This crate links `ring`; the AWS SDK, for example, links `aws-lc-rs`.

use async_nats::{
    ConnectOptions, ServerAddr,
    rustls::{ClientConfig, RootCertStore, crypto::CryptoProvider},
};

/// The origin of a client's `ConnectOptions`, which determines whether its TLS configuration may be replaced.
#[derive(Clone, Copy)]
pub(crate) enum Origin {
    /// This crate created the options, so they have no TLS settings.
    Library,
    /// The application supplied the options. They may contain certificates or a TLS configuration, which async-nats
    /// doesn't expose.
    Application,
}

/// A fallback for `rustls::crypto::aws_lc_rs`, used if the application doesn't enable that module.
#[allow(dead_code)]
mod aws_lc_rs {
    pub(super) fn default_provider() -> Option<super::CryptoProvider> {
        None
    }
}

/// Returns the `aws-lc-rs` provider if the application links it in addition to `ring`. A `cfg` can't test another
/// crate's features, so this relies on a glob import that shadows the fallback module if rustls has the real one.
#[allow(unused_imports, clippy::wildcard_imports, clippy::useless_conversion)]
fn second_provider() -> Option<CryptoProvider> {
    use async_nats::rustls::crypto::*;
    aws_lc_rs::default_provider().into()
}

/// Selects a crypto provider if rustls would otherwise panic, and returns the options to connect with. It runs on each
/// connection attempt, so that the application has had time to install a provider.
pub(crate) async fn with_provider(
    options: ConnectOptions,
    origin: Origin,
    servers: &[ServerAddr],
) -> Result<ConnectOptions, String> {
    if CryptoProvider::get_default().is_some() {
        return Ok(options);
    }
    match (second_provider(), origin) {
        (None, _) => Ok(options),
        (Some(provider), Origin::Library) => with_config(options, provider, servers).await,
        // Setting a TLS configuration would discard the application's certificates. So install the provider that rustls
        // would have installed without `ring`.
        (Some(provider), Origin::Application) => {
            drop(provider.install_default());
            Ok(options)
        }
    }
}

/// Adds a TLS configuration that uses `provider` and, like the client's default, trusts the system's root certificates.
/// `spi::tls_config` doesn't fit: it fails on a system without certificates, and here the server may not need TLS.
async fn with_config(
    options: ConnectOptions,
    provider: CryptoProvider,
    servers: &[ServerAddr],
) -> Result<ConnectOptions, String> {
    let failed = |error: &dyn std::error::Error| format!("can't set up TLS for NATS: {error}");
    // Errors in these files matter only if a server needs TLS, and then the client reports them.
    let system = tokio::task::spawn_blocking(rustls_native_certs::load_native_certs).await;
    let mut authorities = RootCertStore::empty();
    authorities.add_parsable_certificates(system.map_err(|error| failed(&error))?.certs);
    let config = ClientConfig::builder_with_provider(provider.into()).with_safe_default_protocol_versions();
    let config = config.map_err(|error| failed(&error))?.with_root_certificates(authorities);
    let options = options.tls_client_config(config.with_no_client_auth());
    // Setting a configuration makes the client require TLS, unless it is marked as optional.
    let requires_tls = servers.iter().any(|server| matches!(server.scheme(), "tls" | "wss"));
    Ok(if requires_tls { options } else { options.tls_optional() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        io::{Read, Write},
        net::TcpListener,
    };

    /// Returns the first byte that the client sends to a server whose `INFO` message is `info`.
    async fn first_byte(scheme: &str, info: &'static str) -> Option<u8> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let servers = [format!("{scheme}://{}", listener.local_addr().unwrap()).parse().unwrap()];
        let server = std::thread::spawn(move || {
            let mut socket = listener.accept().unwrap().0;
            let mut first = [0];
            socket.write_all(format!("INFO {info}\r\n").as_bytes()).unwrap();
            socket.read_exact(&mut first).ok().map(|()| first[0])
        });
        #[allow(deprecated, reason = "it is the provider that this crate links")]
        let provider = async_nats::rustls::crypto::ring::default_provider();
        let options = with_config(ConnectOptions::new(), provider, &servers).await.unwrap();
        options.connect(&servers[..]).await.unwrap_err();
        server.join().unwrap()
    }

    #[tokio::test]
    async fn our_configuration_installs_no_provider_and_leaves_tls_to_the_address_and_the_server() {
        const HANDSHAKE: u8 = 22;
        assert_eq!(first_byte("nats", r#"{"tls_required": true}"#).await, Some(HANDSHAKE));
        assert_eq!(first_byte("tls", r#"{"tls_available": true}"#).await, Some(HANDSHAKE));
        assert_eq!(first_byte("nats", "{}").await, Some(b'C'), "CONNECT");
        assert!(CryptoProvider::get_default().is_none());
    }
}
