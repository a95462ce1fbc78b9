//! The TLS configuration of the clients of brokers and webhooks.
//!
//! The clients' own TLS would install a crypto provider for the whole process, or panic if the application links two.

use rustls::{
    ClientConfig,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use rustls_platform_verifier::Verifier;
use std::{error::Error, sync::Arc};

/// Builds a configuration that trusts the system's certificate authorities, and those in `authorities`. `identity` is the
/// client's certificate and its key. All are the contents of PEM files.
///
/// It uses the crypto provider that the application has installed, or else `ring` with the feature `tls-ring`. It never
/// installs one.
///
/// # Errors
///
/// If a file is invalid, if no authority is known, or if there is no provider. The text never quotes a file.
pub fn tls_config(
    authorities: Option<&str>,
    identity: Option<(&[u8], &[u8])>,
) -> Result<ClientConfig, Box<dyn Error + Send + Sync>> {
    let provider = CryptoProvider::get_default().cloned();
    #[cfg(feature = "tls-ring")]
    #[allow(
        deprecated,
        reason = "ring has no post-quantum algorithms; an application can install a provider that has"
    )]
    let provider = provider.or_else(|| Some(Arc::new(rustls::crypto::ring::default_provider())));
    let provider = provider.ok_or(
        "rustls has no provider; install one with `CryptoProvider::install_default`, or add the feature `ring` of the broker's crate",
    )?;
    let authorities = authorities.map_or(Ok(Vec::new()), |pem| certificates(pem.as_bytes(), "trust"))?;
    let verifier = Verifier::new_with_extra_roots(authorities, provider.clone()).map_err(|error| {
        format!("{error}; install the package ca-certificates, or pass a valid authority to `trust`")
    })?;
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    // rustls calls each verifier but its own dangerous. This one makes all checks.
    let config = config.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let Some((chain, key)) = identity else { return Ok(config.with_no_client_auth()) };
    // The parser's error could contain a line of the key.
    let key = PrivateKeyDer::from_pem_slice(normalized(key).as_bytes())
        .map_err(|_| "the key of the client's certificate isn't valid; pass the content of a PEM file without a password")?;
    Ok(config.with_client_auth_cert(certificates(chain, "client_certificate")?, key)?)
}

/// Parses the certificates that the application has passed to `method`.
fn certificates(pem: &[u8], method: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(normalized(pem).as_bytes()).collect();
    all.ok().filter(|all| !all.is_empty()).ok_or_else(|| {
        format!("the text given to `{method}` has no valid certificates; pass the content of a PEM file")
    })
}

/// Removes byte order marks and the legacy label `X509 CERTIFICATE`. Some tools write them, and the parser would skip
/// their sections.
fn normalized(pem: &[u8]) -> String {
    String::from_utf8_lossy(pem).replace('\u{feff}', "").replace(" X509 CERTIFICATE-", " CERTIFICATE-")
}
