//! Encryption keys and their sources.

use chacha20poly1305::{KeyInit as _, XChaCha20Poly1305};
use std::{
    cell::RefCell,
    collections::BTreeMap,
    fmt,
    mem::DropGuard,
    sync::{Arc, OnceLock},
};

/// A 256-bit key with an id, which is stored with each encrypted value. Cheap to clone. The key is wiped from memory
/// when the last clone is dropped.
#[derive(Clone)]
pub struct SealingKey {
    id: Arc<str>,
    pub(super) cipher: Arc<XChaCha20Poly1305>,
}

impl SealingKey {
    /// Creates a key. The id is stored in plaintext. The bytes must be random, not a password.
    pub fn new(id: &str, bytes: &[u8; 32]) -> Self {
        Self { id: id.into(), cipher: Arc::new(XChaCha20Poly1305::new(bytes.into())) }
    }

    /// The id of the key.
    pub fn id(&self) -> &str {
        &self.id
    }
}

/// Shows only the id.
impl fmt::Debug for SealingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SealingKey({:?})", self.id)
    }
}

/// The reason why a [`KeySource`] can't provide a key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The key may be available later or in another process: for example, the id is unknown or a key service doesn't
    /// respond.
    #[error("{0}")]
    Unavailable(String),
    /// The key was destroyed on purpose. Values encrypted with it can never be decrypted again.
    #[error("the key was destroyed")]
    Destroyed,
}

/// Provides keys. It is called while an event is written or a value is decrypted, so it must return immediately: fetch keys
/// from a key service beforehand and cache them.
pub trait KeySource: Send + Sync + 'static {
    /// The key for new values.
    ///
    /// # Errors
    ///
    /// If the key isn't available. The event isn't saved then.
    fn current(&self) -> Result<SealingKey, KeyError>;

    /// Returns the key with this id. It can be a former key, or a key chosen with
    /// [`Sealed::with_key`](super::Sealed::with_key).
    ///
    /// # Errors
    ///
    /// If the key isn't available. The value stays encrypted then.
    fn find(&self, id: &str) -> Result<SealingKey, KeyError>;
}

/// A fixed set of keys.
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// use outbox_seaorm::sensitive::{KeyRing, SealingKey};
///
/// # let (newest, older) = ([1; 32], [2; 32]);
/// let keys = KeyRing::new(SealingKey::new("2026-02", &newest))
///     .with(SealingKey::new("2026-01", &older)) // still decrypts old values
///     .with_destroyed("2025-12"); // its values can't be decrypted any more
/// # let _ = keys;
/// ```
#[derive(Clone, Debug)]
pub struct KeyRing {
    current: SealingKey,
    others: BTreeMap<String, Option<SealingKey>>,
}

impl KeyRing {
    /// Creates a key ring that encrypts with this key.
    pub fn new(current: SealingKey) -> Self {
        Self { current, others: BTreeMap::new() }
    }

    /// Adds an older key for decryption.
    pub fn with(mut self, key: SealingKey) -> Self {
        self.others.insert(key.id().to_owned(), Some(key));
        self
    }

    /// Marks a key as destroyed. Handlers then fail immediately instead of retrying until the key is available.
    pub fn with_destroyed(mut self, id: &str) -> Self {
        self.others.insert(id.to_owned(), None);
        self
    }
}

impl KeySource for KeyRing {
    fn current(&self) -> Result<SealingKey, KeyError> {
        Ok(self.current.clone())
    }

    fn find(&self, id: &str) -> Result<SealingKey, KeyError> {
        if id == self.current.id() {
            return self.current();
        }
        match self.others.get(id) {
            Some(Some(key)) => Ok(key.clone()),
            Some(None) => Err(KeyError::Destroyed),
            None => Err(KeyError::Unavailable("the key ring has no key with this id".to_owned())),
        }
    }
}

static INSTALLED: OnceLock<Arc<dyn KeySource>> = OnceLock::new();

thread_local! {
    static SCOPED: RefCell<Vec<Arc<dyn KeySource>>> = const { RefCell::new(Vec::new()) };
}

/// A second key source was installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this process already has a key source; call `install` only once, at the start")]
pub struct AlreadyInstalled;

/// Sets the key source of this process. Call it at the start, before the first event is raised.
///
/// # Errors
///
/// If it was called before. The first source stays.
pub fn install(keys: impl KeySource) -> Result<(), AlreadyInstalled> {
    INSTALLED.set(Arc::new(keys)).map_err(|_| AlreadyInstalled)
}

/// Runs a closure with other keys on this thread. For tests.
pub fn with_keys<R>(keys: impl KeySource, run: impl FnOnce() -> R) -> R {
    SCOPED.with_borrow_mut(|scoped| scoped.push(Arc::new(keys)));
    let _restore = DropGuard::new((), |()| drop(SCOPED.with_borrow_mut(Vec::pop)));
    run()
}

/// The key source that applies on this thread.
pub(super) fn source() -> Option<Arc<dyn KeySource>> {
    SCOPED.with_borrow(|scoped| scoped.last().cloned()).or_else(|| INSTALLED.get().cloned())
}
