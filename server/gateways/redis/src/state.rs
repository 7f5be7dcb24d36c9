//! The state of a key as Redis commands see it: its value, its expiry and the current time. Commands have no other side
//! effects, so they can safely be re-executed.

use std::rc::Rc;

use bytes::Bytes;
use import::proxy_value::{Hash, ProxyValue};

use crate::reply::{Reply, WRONG_TYPE};

#[derive(Clone, Debug, Default)]
pub(crate) struct State {
    entry: Option<Entry>,
    pub(crate) now_ms: i64,
    /// How many changes commands have made.
    pub(crate) changes: u32,
    /// Whether any command's result has depended on the key's entry.
    pub(crate) is_observed: bool,
    /// Whether a command such as `INCR` has succeeded.
    pub(crate) is_incremented: bool,
    /// Whether a command has replaced the expiry that was read, even by the same time.
    pub(crate) has_new_expiry: bool,
    /// Whether any command's result has depended on the time at which the key expires.
    pub(crate) is_expiry_observed: bool,
}

/// The keys that a command, transaction or script has declared.
#[derive(Clone, Debug)]
pub(crate) struct States {
    /// In ascending order of keys.
    pub(crate) by_key: Vec<(Bytes, State)>,
    pub(crate) now_ms: i64,
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) value: Value,
    pub(crate) expiry: Expiry,
}

#[derive(Clone, Debug)]
pub(crate) enum Value {
    String(Bytes),
    /// A hash, which is never empty. It is reference-counted, so that a script's changes can be undone cheaply.
    Hash(Rc<Hash>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    Never,
    /// Milliseconds since 1970.
    At(i64),
    /// Milliseconds after the write. The nodes compute the deadline, so the proxy's clock can't shorten a lock.
    After(i64),
}

impl State {
    pub(crate) fn new(entry: Option<Entry>, now_ms: i64) -> Self {
        Self { entry, now_ms, ..Self::default() }
    }

    pub(crate) fn entry(&mut self) -> Option<&Entry> {
        self.is_observed = true;
        self.entry.as_ref()
    }

    pub(crate) fn string(&mut self) -> Result<Option<Bytes>, Reply> {
        match self.entry().map(|entry| &entry.value) {
            None => Ok(None),
            Some(Value::String(bytes)) => Ok(Some(bytes.clone())),
            Some(Value::Hash(_)) => Err(WRONG_TYPE),
        }
    }

    /// Returns the key's hash, which is empty if the key is absent.
    pub(crate) fn hash(&mut self) -> Result<Rc<Hash>, Reply> {
        match self.entry().map(|entry| &entry.value) {
            None => Ok(Rc::default()),
            Some(Value::Hash(hash)) => Ok(Rc::clone(hash)),
            Some(Value::String(_)) => Err(WRONG_TYPE),
        }
    }

    pub(crate) fn expiry(&mut self) -> Expiry {
        self.entry().map_or(Expiry::Never, |entry| entry.expiry)
    }

    /// The time at which the key expires, in milliseconds since 1970.
    pub(crate) fn expires_ms(&mut self) -> Option<i64> {
        self.is_expiry_observed = true;
        self.expiry().time_ms(self.now_ms)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.entry.as_ref().map_or(0, |entry| entry.value.memory_bytes())
    }

    pub(crate) fn replace(&mut self, entry: Option<Entry>) {
        self.has_new_expiry = true;
        self.change(entry);
    }

    fn change(&mut self, entry: Option<Entry>) {
        self.entry = entry;
        self.changes += 1;
    }

    /// Sets the value with an expiry that a command has named. One in the past deletes the key.
    pub(crate) fn set(&mut self, value: Value, expiry: Expiry) {
        let is_past = expiry.time_ms(self.now_ms).is_some_and(|time_ms| time_ms <= self.now_ms);
        self.replace((!is_past).then_some(Entry { value, expiry }));
    }

    /// Sets the value and keeps the expiry, which only the nodes judge.
    pub(crate) fn update(&mut self, value: Value) {
        let expiry = self.expiry();
        self.change(Some(Entry { value, expiry }));
    }

    /// Returns whether the key exists.
    pub(crate) fn set_expiry(&mut self, expiry: Expiry) -> bool {
        self.entry().map(|entry| entry.value.clone()).map(|value| self.set(value, expiry)).is_some()
    }

    /// A hash that ends up empty is deleted.
    pub(crate) fn edit_hash<T>(&mut self, edit: impl FnOnce(&mut Hash) -> T) -> Result<T, Reply> {
        let (mut hash, expiry) = (self.hash()?, self.expiry());
        // With a second reference, the hash would be copied.
        self.entry = None;
        let result = edit(Rc::make_mut(&mut hash));
        self.change((!hash.is_empty()).then(|| Entry { value: Value::Hash(hash), expiry }));
        Ok(result)
    }
}

impl States {
    pub(crate) fn of(&mut self, key: &Bytes) -> &mut State {
        let index = self.by_key.binary_search_by(|(other, _)| other.cmp(key)).expect("the key was declared");
        &mut self.by_key[index].1
    }
}

impl Value {
    pub(crate) fn decode(stored: Bytes) -> Self {
        match ProxyValue::decode(stored) {
            ProxyValue::String(bytes) => Self::String(bytes),
            ProxyValue::Hash(hash) => Self::Hash(Rc::new(hash)),
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Self::String(bytes) => ProxyValue::encode_string(bytes.clone()),
            Self::Hash(hash) => ProxyValue::encode_hash(hash),
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        match self {
            Self::String(bytes) => bytes.len(),
            // The nodes of a B-tree may be half empty.
            Self::Hash(hash) => {
                hash.iter().map(|(field, value)| field.len() + value.len() + 4 * size_of::<Bytes>()).sum()
            }
        }
    }

    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::String(_) => "string",
            Self::Hash(_) => "hash",
        }
    }
}

impl Expiry {
    pub(crate) fn time_ms(self, now_ms: i64) -> Option<i64> {
        match self {
            Self::Never => None,
            Self::At(time_ms) => Some(time_ms),
            Self::After(ttl_ms) => Some(now_ms.saturating_add(ttl_ms)),
        }
    }
}
