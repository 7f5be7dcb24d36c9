//! Local secondary indexes on the fields of JSON values (`docs/design/indexes.md`). Every owner derives *entries* from its
//! own records, so records and replication do not know about them.
//!
//! This module has the definitions. [`entry`] derives the entries of a value, [`upkeep`] changes them with their
//! record, [`query`] combines the owners' replies, and [`page`] turns them into results.

pub mod entry;
mod field;
pub mod page;
pub mod query;
#[cfg(test)]
mod tests;
pub mod upkeep;

use alloc::{collections::BTreeMap, format, string::String, sync::Arc, vec::Vec};

use crate::{
    codec::{Codec, structure},
    crdt::{Kind, update::Update},
    ident::{NodeId, is_bucket_name},
    operation::{Action, ErrorCode, Failure, Operation},
    settings::{INDEX_SETTINGS, Settings},
};

/// The maximum number of indexes of a bucket. Each costs every write a page for each entry that changes.
pub const INDEXES_MAX: usize = 8;

/// The maximum number of fields of an index.
pub const FIELDS_MAX: usize = 4;

/// The maximum length of a field's path, which also bounds the depth to which values are parsed.
const PATH_BYTES_MAX: usize = 128;

/// Enough for most encoded definitions.
const ENCODED_BYTES_USUAL: usize = 128;

/// The maximum size of the names and definitions in the cluster settings, which other features need too. It suffices for
/// thousands of indexes. The name of a dropped index stays there, so it can be used again up to twice this size.
const SETTINGS_BYTES_MAX: usize = 256 << 10;

/// The maximum number of names, including dropped ones, in the buckets of a user who is no operator. One user then can't
/// take all the room.
const OWNED_NAMES_MAX: usize = 256;

/// The size of an entry of the settings, besides the names of its bucket and index, and its definition.
const SETTING_OVERHEAD_BYTES: usize = 38;

/// What an index contains. A changed definition is another index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Definition {
    pub bucket: String,
    pub name: String,
    /// The paths of the fields by which entries are ordered. Dots separate the names of nested fields.
    pub fields: Vec<String>,
    /// Whether it orders the items of each group separately, and omits plain keys.
    pub is_grouped: bool,
}

structure!(Definition { bucket, name, fields, is_grouped });

/// The definitions in the cluster settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog(BTreeMap<Vec<u8>, Vec<Arc<Definition>>>);

impl Definition {
    /// Identifies the index in a node's store and in cursors. It is cryptographic, because a user who could make up a
    /// definition with the hash of another would read that index's entries.
    pub fn hash(&self) -> u64 {
        let mut encoded = Vec::with_capacity(ENCODED_BYTES_USUAL);
        self.write(&mut encoded);
        u64::from_le_bytes(blake3::hash(&encoded).as_bytes().as_chunks().0[0])
    }

    /// Fails unless the names and fields are valid.
    pub fn check(&self) -> Result<(), Failure> {
        let is_path = |path: &String| path.len() <= PATH_BYTES_MAX && !path.split('.').any(str::is_empty);
        let problem = if !is_bucket_name(self.bucket.as_bytes()) || !is_bucket_name(self.name.as_bytes()) {
            "the names of a bucket and an index must be 1 to 64 bytes of [A-Za-z0-9._-]".into()
        } else if !(1..=FIELDS_MAX).contains(&self.fields.len()) {
            format!("index {} must have 1 to {FIELDS_MAX} fields", self.name)
        } else if !self.fields.iter().all(is_path) {
            format!("a field of index {} has an empty name, or more than {PATH_BYTES_MAX} bytes", self.name)
        } else if (1..self.fields.len()).any(|at| self.fields[..at].contains(&self.fields[at])) {
            format!("index {} has a field twice", self.name)
        } else {
            return Ok(());
        };
        Err(Failure::new(ErrorCode::InvalidRequest, problem + "; nothing was changed"))
    }

    /// Fails if the settings have no room for the index. `is_owned` selects the buckets whose names count toward its
    /// creator's limit.
    pub fn check_room(&self, settings: &Settings, is_owned: impl Fn(&str) -> bool) -> Result<(), Failure> {
        let bytes: usize =
            settings.under(INDEX_SETTINGS).map(|(name, value)| name.len() + value.len() + SETTING_OVERHEAD_BYTES).sum();
        let owned = Catalog::buckets_with_names(settings).filter(|bucket| is_owned(bucket));
        let is_new = settings.get(&self.setting()).is_none();
        let problem = if bytes >= SETTINGS_BYTES_MAX << u8::from(!is_new) {
            "the definitions and the names of dropped indexes have filled the cluster's room for them".into()
        } else if is_new && owned.count() >= OWNED_NAMES_MAX {
            format!("an owner's buckets can have {OWNED_NAMES_MAX} names of indexes, including dropped ones")
        } else {
            return Ok(());
        };
        let message = format!("{problem}; nothing was changed. Use the bucket and the name of a dropped index again");
        Err(Failure::new(ErrorCode::TooLarge, message))
    }

    /// Adds the index to the settings.
    pub fn store(&self, settings: &mut Settings, wall_ms: u64, node: NodeId) {
        settings.set(&self.setting(), &self.encode(), wall_ms, node);
    }

    /// Removes the index from the settings.
    pub fn remove(&self, settings: &mut Settings, wall_ms: u64, node: NodeId) {
        settings.set(&self.setting(), &[], wall_ms, node);
    }

    fn setting(&self) -> String {
        format!("{INDEX_SETTINGS}{}/{}", self.bucket, self.name)
    }
}

impl Catalog {
    pub fn of(settings: &Settings) -> Self {
        let definitions = settings.under(INDEX_SETTINGS).filter_map(|(_, value)| Definition::decode(value).ok());
        definitions.filter(|definition| definition.check().is_ok()).map(Arc::new).collect()
    }

    /// The bucket of each index that exists or was dropped.
    pub fn buckets_with_names(settings: &Settings) -> impl Iterator<Item = String> {
        settings.under(INDEX_SETTINGS).filter_map(|(name, _)| Some(name.split_once('/')?.0.into()))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<Definition>> {
        self.0.values().flatten()
    }

    pub fn of_bucket(&self, bucket: &[u8]) -> &[Arc<Definition>] {
        self.0.get(bucket).map_or(&[], Vec::as_slice)
    }

    pub fn contains(&self, definition: &Definition) -> bool {
        self.of_bucket(definition.bucket.as_bytes()).iter().any(|known| **known == *definition)
    }

    /// Fails if the bucket has no index of that name.
    pub fn find(&self, bucket: &str, name: &str) -> Result<&Arc<Definition>, Failure> {
        let known = self.of_bucket(bucket.as_bytes());
        known.iter().find(|definition| definition.name == name).ok_or_else(|| {
            let names: Vec<&str> = known.iter().map(|definition| &*definition.name).collect();
            let others = if names.is_empty() { "none".into() } else { names.join(", ") };
            Failure::new(ErrorCode::InvalidRequest, format!("bucket {bucket} has no index {name:?}; it has {others}"))
        })
    }

    /// Fails unless an index can be added, or exists already.
    pub fn check_addition(&self, definition: &Definition) -> Result<(), Failure> {
        definition.check()?;
        let Definition { bucket, name, .. } = definition;
        match self.find(bucket, name) {
            Ok(known) if **known == *definition => Ok(()),
            Ok(known) => {
                let (kind, fields) = (if known.is_grouped { "a group index" } else { "an index" }, &known.fields);
                let message = format!(
                    "the name {name} is taken in bucket {bucket} by {kind} on {fields:?}; nothing was changed. Use another \
                     name, or drop that index first"
                );
                Err(Failure::new(ErrorCode::Conflict, message))
            }
            Err(_) if self.of_bucket(bucket.as_bytes()).len() >= INDEXES_MAX => {
                let message = format!("bucket {bucket} can have at most {INDEXES_MAX} indexes; nothing was changed");
                Err(Failure::new(ErrorCode::TooLarge, message))
            }
            Err(_) => Ok(()),
        }
    }

    /// Refuses a write whose value an index could not hold, and that would make its queries fail.
    pub fn check_write(&self, Operation { address, action, .. }: &Operation) -> Result<(), Failure> {
        action.parts().iter().try_for_each(|part| self.check_write(&part.as_operation()))?;
        let indexes = self.of_bucket(address.bucket_name()).iter();
        for index in indexes.filter(|index| !index.is_grouped || address.is_item()) {
            let checked = match action {
                Action::Put { value, .. } | Action::PutIfAbsent { value, .. } => index.fields_of(value).map(drop),
                Action::Update { changes, .. } => match Update::decode(changes) {
                    Some(update) if update.kind == Kind::Map && !update.only_removes() => Err(entry::Unindexable::Map),
                    Some(_) | None => Ok(()),
                },
                Action::Get { .. } | Action::Delete { .. } | Action::Increment { .. } | Action::Touch { .. } => Ok(()),
                Action::Commit { .. } | Action::Step { .. } => Ok(()),
            };
            checked.map_err(|cause| {
                let message = format!("index {} can't hold the value: {cause}; nothing was stored", index.name);
                let is_map = cause == entry::Unindexable::Map;
                Failure::new(if is_map { ErrorCode::InvalidRequest } else { ErrorCode::TooLarge }, message)
            })?;
        }
        Ok(())
    }
}

impl FromIterator<Arc<Definition>> for Catalog {
    fn from_iter<I: IntoIterator<Item = Arc<Definition>>>(definitions: I) -> Self {
        let mut catalog = Self::default();
        for definition in definitions {
            if !catalog.contains(&definition) {
                catalog.0.entry(definition.bucket.clone().into_bytes()).or_default().push(definition);
            }
        }
        catalog
    }
}
