//! Keeps requests away from the network in which the service runs.

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

pub(crate) type Allowed = Arc<dyn Fn(IpAddr) -> bool + Send + Sync>;

/// IANA's special-purpose ranges of IPv4 that aren't globally reachable, with the lengths of their prefixes.
const SPECIAL: [([u8; 4], u32); 15] = [
    ([0, 0, 0, 0], 8),
    ([10, 0, 0, 0], 8),
    ([100, 64, 0, 0], 10),
    ([127, 0, 0, 0], 8),
    // Not IANA's: the host of each virtual machine in Azure.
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

/// Whether an address belongs to the internet: it isn't private, loopback, link-local, multicast or reserved, and contains no
/// such address of IPv4.
pub fn is_public(address: IpAddr) -> bool {
    let segments = match address {
        IpAddr::V4(address) => {
            let contains = |&(start, bits): &([u8; 4], u32)| {
                (address.to_bits() ^ u32::from_be_bytes(start)) >> (32 - bits) == 0
            };
            return !SPECIAL.iter().any(contains);
        }
        IpAddr::V6(address) => address.segments(),
    };
    match segments {
        // IPv4 inside: mapped, NAT64 and 6to4.
        [0, 0, 0, 0, 0, 0xffff, high, low]
        | [0x64, 0xff9b, 0, 0, 0, 0, high, low]
        | [0x2002, high, low, ..] => {
            is_public(Ipv4Addr::from_bits((u32::from(high) << 16) | u32::from(low)).into())
        }
        // Protocols such as Teredo, and documentation.
        [0x2001, 0..0x200 | 0xdb8, ..] | [0x3fff, 0..0x1000, ..] => false,
        [first, ..] => (0x2000..0x4000).contains(&first),
    }
}

/// An endpoint has only addresses that aren't allowed.
#[derive(Debug, thiserror::Error)]
#[error("its address {0} isn't public; if that is intended, pass it to `Webhooks::allow`")]
pub(crate) struct Refused(pub(crate) IpAddr);

/// Gives the client only allowed addresses. So a name can't point elsewhere between the check and the connection.
pub(crate) struct Resolver(pub(crate) Allowed);

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        let is_allowed = self.0.clone();
        Box::pin(async move {
            let found = tokio::net::lookup_host((name.as_str(), 0)).await?;
            let (allowed, refused): (Vec<_>, Vec<_>) = found.partition(|address| is_allowed(address.ip()));
            match refused.first() {
                Some(address) if allowed.is_empty() => Err(Refused(address.ip()).into()),
                _ => Ok(Box::new(allowed.into_iter()) as Addrs),
            }
        })
    }
}
