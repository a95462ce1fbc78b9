//! Decides to which addresses a request may go, and whether it may be unencrypted.

use crate::{
    addresses::{Refused, is_public},
    urls,
};
use std::{net::IpAddr, sync::Arc};
use url::Url;

/// The addresses to which `http://` is accepted.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum PlainHttp {
    Nowhere,
    #[default]
    NonPublic,
    Everywhere,
}

#[derive(Clone)]
pub(crate) struct Policy {
    /// Selects the non-public addresses that may get requests.
    pub(crate) allows: Arc<dyn Fn(IpAddr) -> bool + Send + Sync>,
    pub(crate) plain_http: PlainHttp,
}

impl Default for Policy {
    fn default() -> Self {
        Self { allows: Arc::new(|_| false), plain_http: PlainHttp::default() }
    }
}

impl Policy {
    /// Checks a URL as far as that is possible without resolving its host. A proxy resolves names itself, so with one, a name
    /// counts as public.
    pub(crate) fn admit_url(&self, url: &Url, has_proxy: bool) -> Result<(), Refused> {
        let address = urls::address(url);
        self.admit_scheme(url, address.map_or(has_proxy, is_public))?;
        address.map_or(Ok(()), |address| self.admit_address(url, address))
    }

    /// Checks one address of a URL's host.
    pub(crate) fn admit_address(&self, url: &Url, address: IpAddr) -> Result<(), Refused> {
        let is_public = is_public(address);
        if !is_public && !(self.allows)(address) {
            return Err(Refused::Address(address));
        }
        self.admit_scheme(url, is_public)
    }

    fn admit_scheme(&self, url: &Url, is_public: bool) -> Result<(), Refused> {
        match (url.scheme(), self.plain_http, is_public) {
            ("https", ..) | (_, PlainHttp::Everywhere, _) | (_, PlainHttp::NonPublic, false) => Ok(()),
            _ => Err(Refused::Unencrypted),
        }
    }
}
