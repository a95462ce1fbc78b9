//! The provider of cryptography for encrypted connections.
//!
//! The client uses the default provider of the process. If the application has installed none, rustls takes the one that is
//! linked, and panics if there are two. This crate links `ring`; the SDK of AWS, for example, links `aws-lc-rs`.

use async_nats::{
    ConnectOptions, ServerAddr,
    rustls::{ClientConfig, RootCertStore, crypto::CryptoProvider},
};

/// The options that a client was created with.
#[derive(Clone, Copy)]
pub(crate) enum Origin {
    /// They have no settings for TLS.
    Ours,
    /// They can have certificates or a whole configuration, and the client doesn't reveal that.
    Application,
}

/// Stands in for the module of rustls if the application doesn't link it.
#[allow(dead_code)]
mod aws_lc_rs {
    pub(super) fn default_provider() -> Option<super::CryptoProvider> {
        None
    }
}

/// The provider of the application, if it links one besides ours. A `cfg` can't test the features of another crate, but
/// this import hides the module above if rustls has one of that name.
#[allow(unused_imports, clippy::wildcard_imports, clippy::useless_conversion)]
fn second_provider() -> Option<CryptoProvider> {
    use async_nats::rustls::crypto::*;
    aws_lc_rs::default_provider().into()
}

/// Changes nothing unless rustls would panic. Called for each connection, so the application has had time to install a provider.
pub(crate) async fn with_provider(
    options: ConnectOptions,
    origin: Origin,
    servers: &[ServerAddr],
) -> Result<ConnectOptions, String> {
    match (second_provider().filter(|_| CryptoProvider::get_default().is_none()), origin) {
        (None, _) => Ok(options),
        (Some(provider), Origin::Ours) => with_config(options, provider, servers).await,
        // A configuration would replace the application's certificates. Without `ring`, rustls would install the same provider.
        (Some(provider), Origin::Application) => {
            drop(provider.install_default());
            Ok(options)
        }
    }
}

/// Trusts the authorities of the system, as the client does.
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
    // A configuration alone would make the client demand TLS.
    let demands_tls = servers.iter().any(|server| matches!(server.scheme(), "tls" | "wss"));
    Ok(if demands_tls { options } else { options.tls_optional() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        io::{Read, Write},
        net::TcpListener,
    };

    /// The first byte that the client sends to a server with this greeting.
    async fn first_byte(scheme: &str, info: &'static str) -> Option<u8> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let servers = [format!("{scheme}://{}", listener.local_addr().unwrap()).parse().unwrap()];
        let server = std::thread::spawn(move || {
            let (mut socket, mut first) = (listener.accept().unwrap().0, [0]);
            socket.write_all(format!("INFO {info}\r\n").as_bytes()).unwrap();
            socket.read_exact(&mut first).ok().map(|()| first[0])
        });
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
