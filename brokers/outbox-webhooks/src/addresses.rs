//! Prevents server-side request forgery (SSRF): keeps requests out of the network in which the service runs.

use crate::{BoxError, urls};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use tokio::net::{TcpSocket, lookup_host};
use url::Url;

/// The IANA special-purpose IPv4 ranges that aren't globally reachable, as network address and prefix length.
const NON_PUBLIC_IPV4_RANGES: [([u8; 4], u32); 15] = [
    ([0, 0, 0, 0], 8),
    ([10, 0, 0, 0], 8),
    ([100, 64, 0, 0], 10),
    ([127, 0, 0, 0], 8),
    // Not an IANA range: in Azure, this address reaches the host of the virtual machine.
    ([168, 63, 129, 16], 32),
    ([169, 254, 0, 0], 16),
    ([172, 16, 0, 0], 12),
    ([192, 0, 0, 0], 24),
    ([192, 0, 2, 0], 24),
    ([192, 88, 99, 0], 24),
    ([192, 168, 0, 0], 16),
    ([198, 18, 0, 0], 15),
    ([198, 51, 100, 0], 24),
    ([203, 0, 113, 0], 24),
    ([224, 0, 0, 0], 3),
];

/// Returns whether an address is publicly routable: it isn't private, loopback, link-local, multicast or reserved, and
/// doesn't embed such an IPv4 address.
pub fn is_public(address: IpAddr) -> bool {
    let segments = match address {
        IpAddr::V4(address) => {
            let contains = |&(start, bits): &([u8; 4], u32)| {
                (address.to_bits() ^ u32::from_be_bytes(start)) >> (32 - bits) == 0
            };
            return !NON_PUBLIC_IPV4_RANGES.iter().any(contains);
        }
        IpAddr::V6(address) => address.segments(),
    };
    match segments {
        // Embedded IPv4 addresses: mapped, NAT64 and 6to4.
        [0, 0, 0, 0, 0, 0xffff, high, low]
        | [0x64, 0xff9b, 0, 0, 0, 0, high, low]
        | [0x2002, high, low, ..] => {
            is_public(Ipv4Addr::from_bits((u32::from(high) << 16) | u32::from(low)).into())
        }
        // Ranges reserved for protocols such as Teredo, and for documentation.
        [0x2001, 0..0x200 | 0xdb8, ..] | [0x3fff, 0..0x1000, ..] => false,
        [first, ..] => (0x2000..0x4000).contains(&first),
    }
}

/// The reason why the client's policy forbids requests to a URL.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum Refused {
    /// None of the host's addresses is allowed. Holds the first of them.
    #[error("its address {0} isn't public; if that is intended, pass it to `Webhooks::allow`")]
    Address(IpAddr),
    #[error("it isn't encrypted; begin its URL with https://, or call `Webhooks::allow_http`")]
    Unencrypted,
}

/// Resolves a URL's host and returns its allowed addresses. The client connects to exactly these addresses, which
/// prevents DNS rebinding.
pub(crate) async fn resolve(
    url: &Url,
    admit: impl Fn(IpAddr) -> Result<(), Refused>,
) -> Result<Vec<SocketAddr>, BoxError> {
    let port = url.port_or_known_default().unwrap_or_default();
    let found: Vec<_> = if let Some(address) = urls::address(url) {
        vec![SocketAddr::new(address, port)]
    } else {
        let found = lookup_host((url.domain().unwrap_or_default(), port)).await;
        // Without a free file descriptor, a lookup reports an unknown name. Trying to create a socket reveals the real
        // cause.
        found.map_err(|error| TcpSocket::new_v4().err().unwrap_or(error))?.collect()
    };
    let (allowed, refused): (Vec<_>, Vec<_>) =
        found.into_iter().partition(|address| admit(address.ip()).is_ok());
    match refused.iter().find_map(|address| admit(address.ip()).err()) {
        Some(reason) if allowed.is_empty() => Err(reason.into()),
        _ => Ok(allowed),
    }
}
