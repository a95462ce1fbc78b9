//! Secrets, and the signatures of Standard Webhooks.

use crate::WebhookError;
use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD},
};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use std::{fmt, str::FromStr};

const PREFIX: &str = "whsec_";

/// The key with which requests to one endpoint are signed. Its text is `whsec_` and the Base64 of 24 to 64 bytes.
#[derive(Clone)]
pub struct Secret(Vec<u8>);

impl Secret {
    /// Creates a secret of 32 random bytes.
    ///
    /// # Errors
    ///
    /// If the operating system's random number generator fails.
    pub fn generate() -> Result<Self, WebhookError> {
        let mut key = vec![0; 32];
        getrandom::fill(&mut key).map_err(|error| WebhookError(format!("cannot make a secret: {error}")))?;
        Ok(Self(key))
    }

    /// Returns the secret as `whsec_…` text, to store it or to show it to the endpoint's owner.
    pub fn expose(&self) -> String {
        format!("{PREFIX}{}", BASE64_STANDARD.encode(&self.0))
    }

    pub(crate) fn sign(&self, id: &str, timestamp: &str, body: &str) -> String {
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.0).expect("HMAC takes keys of any length");
        for part in [id, ".", timestamp, ".", body] {
            mac.update(part.as_bytes());
        }
        format!("v1,{}", BASE64_STANDARD.encode(mac.finalize().into_bytes()))
    }
}

impl FromStr for Secret {
    type Err = WebhookError;

    fn from_str(text: &str) -> Result<Self, WebhookError> {
        let invalid = |problem: &str| {
            WebhookError(format!(
                "the secret of a webhook {problem}; write `{PREFIX}` and the Base64 of 24 to 64 random bytes, as `Secret::generate` does"
            ))
        };
        let text = text.trim();
        let encoded = text.trim_prefix(PREFIX).trim_end_matches('=');
        // The decoder's error would show a character of the secret.
        let key = BASE64_STANDARD_NO_PAD.decode(encoded).map_err(|_| invalid("isn't Base64"))?;
        if (24..=64).contains(&key.len()) {
            Ok(Self(key))
        } else {
            Err(invalid(&format!("has {} bytes", key.len())))
        }
    }
}

/// Never shows the key.
impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}
