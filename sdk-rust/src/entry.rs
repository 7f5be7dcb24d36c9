//! The entry types of `put_many` and `delete_many`. Each entry names one key and has its own options.

use std::time::Duration;

use bytes::Bytes;

use crate::{Context, IntoBytes};

/// An entry for [`Bucket::put_many`](crate::Bucket::put_many). A key-value pair converts into an entry without options.
///
/// ```
/// # use std::time::Duration;
/// # use quorate::{Context, PutEntry};
/// let session = PutEntry::new("session-7", "ann").ttl(Duration::from_secs(3600));
/// let sibling = PutEntry::new("cart-7", "milk").context(Context::EMPTY);
/// assert_eq!(PutEntry::from(("k", "v")), PutEntry::new("k", "v"));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutEntry {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// Selects the versions to replace. A context from a read replaces exactly the versions read, the empty context
    /// replaces nothing, and `None` replaces the versions that the coordinator holds.
    pub context: Option<Context>,
    /// The TTL, measured from the time of the write.
    pub ttl: Option<Duration>,
}

/// An entry for [`Bucket::delete_many`](crate::Bucket::delete_many). A key converts into an entry without options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteEntry {
    /// The key.
    pub key: Bytes,
    /// Selects the versions to delete. A context from a read deletes exactly the versions read. `None` deletes those
    /// that a read at the call's consistency level would see.
    pub context: Option<Context>,
}

impl PutEntry {
    /// Creates an entry without options.
    pub fn new(key: impl IntoBytes, value: impl IntoBytes) -> Self {
        Self { key: key.into_bytes(), value: value.into_bytes(), context: None, ttl: None }
    }

    /// Replaces exactly the versions covered by `context`. [`Context::EMPTY`] replaces nothing.
    #[must_use]
    pub fn context(self, context: impl Into<Context>) -> Self {
        Self { context: Some(context.into()), ..self }
    }

    /// Writes only if the key has no value. See [`Put::if_absent`](crate::Put::if_absent).
    #[must_use]
    pub fn if_absent(self) -> Self {
        self.context(Context::ABSENT)
    }

    /// Sets the value's TTL. See [`Put::ttl`](crate::Put::ttl).
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: Some(ttl), ..self }
    }
}

impl DeleteEntry {
    /// Creates an entry without options.
    pub fn new(key: impl IntoBytes) -> Self {
        Self { key: key.into_bytes(), context: None }
    }

    /// Deletes exactly the versions covered by `context`.
    #[must_use]
    pub fn context(self, context: impl Into<Context>) -> Self {
        Self { context: Some(context.into()), ..self }
    }
}

impl<K: IntoBytes, V: IntoBytes> From<(K, V)> for PutEntry {
    fn from((key, value): (K, V)) -> Self {
        Self::new(key, value)
    }
}

impl<K: IntoBytes> From<K> for DeleteEntry {
    fn from(key: K) -> Self {
        Self::new(key)
    }
}
