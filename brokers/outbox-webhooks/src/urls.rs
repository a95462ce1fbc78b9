//! Parses the URLs of endpoints and proxies. Errors never include the URL, because many URLs contain a token.

use crate::WebhookError;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use hyper::{Uri, header::HeaderValue, http::uri::InvalidUri};
use percent_encoding::percent_decode_str;
use std::net::IpAddr;
use url::{Host, Position, Url};

pub(crate) fn parse(text: &str) -> Result<Url, WebhookError> {
    let url = Url::parse(text).map_err(invalid)?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err(invalid("it has another scheme than https or http"));
    }
    // A part of the password may have become the host. Requests would then go to the wrong server.
    let tail = [Some(url.path()), url.query(), url.fragment()];
    if !url.username().is_empty() && tail.into_iter().flatten().any(|part| part.contains('@')) {
        return Err(invalid(
            "it isn't clear where its login ends; percent-encode the password, and an @ in the path",
        ));
    }
    absolute_form(&url).map_err(invalid)?;
    Ok(url)
}

pub(crate) fn invalid(problem: impl std::fmt::Display) -> WebhookError {
    WebhookError(format!(
        "the URL of a webhook is invalid: {problem}; write it like https://example.com/path"
    ))
}

/// Returns the URL's host, with the port unless it is the scheme's default.
pub(crate) fn authority(url: &Url) -> &str {
    &url[Position::BeforeHost..Position::AfterPort]
}

/// Returns the URL's path and query.
pub(crate) fn path(url: &Url) -> Result<Uri, InvalidUri> {
    url[Position::BeforePath..Position::AfterQuery].parse()
}

/// Returns the URL without credentials and fragment, which is the request target that a proxy expects.
pub(crate) fn absolute_form(url: &Url) -> Result<Uri, InvalidUri> {
    format!("{}://{}", url.scheme(), &url[Position::BeforeHost..Position::AfterQuery]).parse()
}

/// Returns the URL's host if it is an IP address. The parser has already normalized spellings such as `0x7f.1`.
pub(crate) fn address(url: &Url) -> Option<IpAddr> {
    match url.host()? {
        Host::Ipv4(address) => Some(address.into()),
        Host::Ipv6(address) => Some(address.into()),
        Host::Domain(_) => None,
    }
}

/// Returns the URL's credentials, if any, as a header value for Basic authentication.
pub(crate) fn login(url: &Url) -> Option<HeaderValue> {
    if url.username().is_empty() && url.password().is_none() {
        return None;
    }
    let text = format!("{}:{}", url.username(), url.password().unwrap_or_default());
    let encoded = BASE64_STANDARD.encode(percent_decode_str(&text).collect::<Vec<_>>());
    let mut value = HeaderValue::try_from(format!("Basic {encoded}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}
