//! A value that is stored encrypted.

use super::keys::{KeyError, SealingKey, source};
use crate::{
    event::{nulls::count_null_somes, round_trip},
    mask::{Opened, masked_message},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use chacha20poly1305::{
    XNonce,
    aead::{Aead as _, Generate as _, Payload},
};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::DeserializeOwned, ser::Error as _};
use std::{
    borrow::Cow,
    cell::RefCell,
    fmt,
    sync::{Arc, OnceLock},
};

/// A value that is stored encrypted.
///
/// It is encrypted when the event is raised, with the current key of the [installed](super::install)
/// [`KeySource`](super::KeySource). It is stored as an object that names the key: `{"alg", "key", "sealed"}`. Without a
/// key the event isn't saved. A handler needs the key only if it calls [`open`](Self::open).
///
/// The cipher is XChaCha20-Poly1305 with a random nonce. Without the key, an attacker learns only the length of the
/// value and can't change it unnoticed. The value isn't bound to its row: someone with write access to the table can
/// copy it to another row.
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// use outbox_seaorm::sensitive::{KeyRing, Sealed, SealingKey, with_keys};
///
/// let keys = KeyRing::new(SealingKey::new("2026-01", &[7; 32]));
/// with_keys(keys, || {
///     let email = Sealed::new("alice@example.com".to_owned());
///     let stored = serde_json::to_string(&email).unwrap();
///     assert!(!stored.contains("alice"));
///     let read: Sealed<String> = serde_json::from_str(&stored).unwrap();
///     assert_eq!(read.open().unwrap(), "alice@example.com");
///     assert_eq!(format!("{read:?}"), "Sealed");
/// });
/// ```
#[derive(Clone)]
pub struct Sealed<T>(SealState<T>);

#[derive(Clone)]
enum SealState<T> {
    /// A value that isn't encrypted yet, and the id of the key to use. `None` selects the current key.
    Plain(T, Option<String>),
    /// The stored form, the value once it is decrypted, and the record of the handler call that has read the stored form. With that
    /// record, the call's error is masked even if another task opens the value.
    Encrypted(Ciphertext, OnceLock<Decrypted<T>>, Opened),
}

#[derive(Clone)]
struct Decrypted<T> {
    value: T,
    json: Arc<[u8]>,
}

impl<T> Decrypted<T> {
    /// Has the value removed from the errors of the call that has read it, and of the current call.
    fn record(&self, reader: &Opened) {
        reader.add(&self.json);
        Opened::current().add(&self.json);
    }
}

/// The stored form of an encrypted value: algorithm, key id, and the nonce and ciphertext in Base64.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Ciphertext {
    alg: Cow<'static, str>,
    key: String,
    sealed: String,
}

const ALGORITHM: &str = "xchacha20poly1305";
const NONCE_BYTES: usize = 24;

/// A value that could not be encrypted or decrypted. The error never shows the value.
///
/// If a handler returns it with `?`, the message is retried while the key may still become available. If the value can
/// never be decrypted, the message becomes a dead letter immediately.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SealError {
    /// No key source was installed.
    #[error("this process has no key source; call `outbox_core::sensitive::install` at its start")]
    NoKeySource,
    /// The key source has no current key.
    #[error("the key source has no current key: {reason}; add one and try again")]
    NoCurrentKey {
        /// The error message from the provider of encryption keys.
        reason: String,
    },
    /// The key is not available at the moment.
    #[error("key {key:?} is not available: {reason}; add it to the key source and try again")]
    KeyUnavailable {
        /// Id of the key.
        key: String,
        /// The error message from the provider of encryption keys.
        reason: String,
    },
    /// The key was destroyed on purpose.
    #[error("key {key:?} was destroyed, so its values can never be decrypted; skip the message")]
    KeyDestroyed {
        /// Id of the key.
        key: String,
    },
    /// The value was changed after it was encrypted, or the key source has a different key with this id.
    #[error(
        "key {key:?} does not decrypt the value; the value was changed, or the key source has another key with this id"
    )]
    Corrupt {
        /// Id of the key.
        key: String,
    },
    /// A newer version of this crate encrypted the value.
    #[error(
        "the value was encrypted with {algorithm:?}, which this version does not support; update `outbox-seaorm`"
    )]
    UnknownAlgorithm {
        /// The algorithm's name.
        algorithm: String,
    },
    /// `Serialize` failed, or the value cannot be expressed as JSON that `Deserialize` reads.
    #[error("the value cannot be written as JSON, or not be read back; fix it or its `Serialize`")]
    Unwritable,
    /// The decrypted value doesn't match the field's type.
    #[error(
        "the decrypted value does not match the field's type: {reason}; make the type read it and replay the message"
    )]
    Shape {
        /// Kind and position of the error in the decrypted JSON.
        reason: String,
    },
}

impl SealError {
    /// Whether a retry can never succeed.
    pub fn is_final(&self) -> bool {
        !matches!(self, Self::NoKeySource | Self::NoCurrentKey { .. } | Self::KeyUnavailable { .. })
    }
}

impl<T> Sealed<T> {
    /// Wraps a value. It is encrypted when it is written.
    pub fn new(value: T) -> Self {
        Self(SealState::Plain(value, None))
    }

    /// As [`new`](Self::new), but encrypted with the key of this id instead of the current one. If each customer has a key,
    /// you can delete the data of one of them by destroying it.
    pub fn with_key(key: impl Into<String>, value: T) -> Self {
        Self(SealState::Plain(value, Some(key.into())))
    }

    /// The id of the key, or `None` if the value wasn't read from a row.
    pub fn key(&self) -> Option<&str> {
        match &self.0 {
            SealState::Plain(..) => None,
            SealState::Encrypted(stored, ..) => Some(&stored.key),
        }
    }
}

impl<T: DeserializeOwned> Sealed<T> {
    /// The value. It is decrypted on the first call.
    ///
    /// If a handler fails afterwards, the value's strings of six or more characters are removed from its error.
    ///
    /// # Errors
    ///
    /// If the key is not available or the value cannot be decrypted with it.
    pub fn open(&self) -> Result<&T, SealError> {
        match &self.0 {
            SealState::Plain(value, _) => Ok(value),
            SealState::Encrypted(stored, cached, reader) => {
                let decrypted = if let Some(decrypted) = cached.get() {
                    decrypted
                } else {
                    let decrypted = stored.open()?;
                    cached.get_or_init(|| decrypted)
                };
                decrypted.record(reader);
                Ok(&decrypted.value)
            }
        }
    }

    /// The value, decrypted if necessary.
    ///
    /// # Errors
    ///
    /// The same as [`open`](Self::open).
    pub fn into_inner(self) -> Result<T, SealError> {
        match self.0 {
            SealState::Plain(value, _) => Ok(value),
            SealState::Encrypted(stored, cached, reader) => {
                let decrypted = cached.into_inner().map_or_else(|| stored.open(), Ok)?;
                decrypted.record(&reader);
                Ok(decrypted.value)
            }
        }
    }
}

/// Data that is authenticated with the value, so a changed key id or algorithm is detected.
fn associated_data(key: &str) -> String {
    format!("outbox/{ALGORITHM}/{key}")
}

impl Ciphertext {
    fn seal<T: Serialize + DeserializeOwned>(value: &T, key: Option<&str>) -> Result<Self, SealError> {
        let json = serde_json::to_string(value).map_err(|_| SealError::Unwritable)?;
        // A handler can open the value without decrypting it, as with the result of its step.
        Opened::current().add(&json.as_bytes().into());
        let key = key.map_or_else(current_key, find_key)?;
        // Like payloads, encrypted values must be readable. `serde_json` writes NaN as `null`.
        let somes = count_null_somes(&json, value).ok_or(SealError::Unwritable)?;
        let read: T = serde_json::from_str(&json).map_err(|_| SealError::Unwritable)?;
        round_trip::check(&std::any::type_name::<T>(), &json, somes, &read);
        let nonce = XNonce::generate();
        let associated = associated_data(key.id());
        let payload = Payload { msg: json.as_bytes(), aad: associated.as_bytes() };
        let text = key.cipher.encrypt(&nonce, payload).map_err(|_| SealError::Unwritable)?;
        let sealed = STANDARD.encode([nonce.as_slice(), &text].concat());
        Ok(Self { alg: ALGORITHM.into(), key: key.id().to_owned(), sealed })
    }

    fn open<T: DeserializeOwned>(&self) -> Result<Decrypted<T>, SealError> {
        if self.alg != ALGORITHM {
            return Err(SealError::UnknownAlgorithm { algorithm: self.alg.clone().into_owned() });
        }
        let json = self.decrypt(&find_key(&self.key)?)?;
        let value = serde_json::from_slice(&json)
            .map_err(|error| SealError::Shape { reason: masked_message(&error) })?;
        Ok(Decrypted { value, json: json.into() })
    }

    fn decrypt(&self, key: &SealingKey) -> Result<Vec<u8>, SealError> {
        let corrupt = || SealError::Corrupt { key: self.key.clone() };
        let bytes = STANDARD.decode(&self.sealed).map_err(|_| corrupt())?;
        let (nonce, text) = bytes.split_at_checked(NONCE_BYTES).ok_or_else(corrupt)?;
        let nonce = XNonce::try_from(nonce).map_err(|_| corrupt())?;
        let associated = associated_data(&self.key);
        let payload = Payload { msg: text, aad: associated.as_bytes() };
        key.cipher.decrypt(&nonce, payload).map_err(|_| corrupt())
    }
}

fn current_key() -> Result<SealingKey, SealError> {
    let current = source().ok_or(SealError::NoKeySource)?.current();
    current.map_err(|error| SealError::NoCurrentKey { reason: error.to_string() })
}

fn find_key(id: &str) -> Result<SealingKey, SealError> {
    let key = id.to_owned();
    source().ok_or(SealError::NoKeySource)?.find(id).map_err(|error| match error {
        KeyError::Unavailable(reason) => SealError::KeyUnavailable { key, reason },
        KeyError::Destroyed => SealError::KeyDestroyed { key },
    })
}

thread_local! {
    static LAST_ERROR: RefCell<Option<SealError>> = const { RefCell::new(None) };
}

/// The last encryption error on this thread. serde's error contains only its text.
pub(crate) fn take_seal_error() -> Option<SealError> {
    LAST_ERROR.take()
}

impl<T: Serialize + DeserializeOwned> Serialize for Sealed<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.0 {
            SealState::Encrypted(stored, ..) => stored.serialize(serializer),
            SealState::Plain(value, key) => match Ciphertext::seal(value, key.as_deref()) {
                Ok(stored) => stored.serialize(serializer),
                Err(error) => {
                    let text = S::Error::custom(&error);
                    LAST_ERROR.set(Some(error));
                    Err(text)
                }
            },
        }
    }
}

impl<'de, T> Deserialize<'de> for Sealed<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ciphertext::deserialize(deserializer)
            .map(|stored| Self(SealState::Encrypted(stored, OnceLock::new(), Opened::current())))
    }
}

/// Shows nothing of the value.
impl<T> fmt::Debug for Sealed<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sealed")
    }
}

/// Encrypted values are equal only if they are copies: each encryption gives a different result.
impl<T: PartialEq> PartialEq for Sealed<T> {
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (SealState::Plain(a, _), SealState::Plain(b, _)) => a == b,
            (SealState::Encrypted(a, ..), SealState::Encrypted(b, ..)) => a == b,
            _ => false,
        }
    }
}

impl<T: JsonSchema> JsonSchema for Sealed<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        format!("Sealed_{}", T::schema_name()).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let inner = generator.subschema_for::<T>();
        json_schema!({
            "type": "object",
            "properties": {
                "alg": { "type": "string" },
                "key": { "type": "string" },
                "sealed": { "type": "string", "contentEncoding": "base64" },
            },
            "required": ["alg", "key", "sealed"],
            "x-outbox-sealed": inner,
        })
    }
}
