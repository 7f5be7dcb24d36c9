//! The JSON requests and replies of the `Admin.bucketOptions` RPC, which reads and sets a bucket's storage options
//! (quota, eviction, compression, change feed and deletion protection), and the user-facing names of those options.

use std::{collections::BTreeMap, str::FromStr};

use dynamo::access::{AccessTable, StorageChange};
use serde::{Deserialize, Serialize};

use crate::units;

/// What a bucket does at its quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum WhenFull {
    /// Writes fail with `storage_full`.
    #[default]
    Reject,
    /// Nodes delete entries, starting with the expired and the least used. The bucket refuses locks.
    Evict,
}

/// How nodes compress a bucket's records on disk. Clients read and write plain values either way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// Zstandard, with dictionaries that are trained on the bucket's records.
    Zstd,
}

/// The storage options to set; `None` leaves one as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct OptionChange {
    /// The bucket's own quota on each node; 0 for none.
    pub max_bytes: Option<u64>,
    /// What the bucket does at its quota.
    pub when_full: Option<WhenFull>,
    /// How nodes compress its records.
    pub compression: Option<Compression>,
    /// The retention of its change feed in milliseconds; 0 disables the feed.
    pub feed_ms: Option<u64>,
    /// Whether it refuses to be emptied or dropped.
    pub deletion_protection: Option<bool>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum OptionsRequest {
    /// Lists the buckets that have a quota or options, and that the caller may read.
    List {
        with_sizes: bool,
    },
    Change {
        bucket: String,
        change: OptionChange,
        mode: ChangeMode,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangeMode {
    /// Fails as `Apply` would, but changes nothing.
    Check,
    Apply,
    /// Also records `reject` for a bucket that does not evict here, to override an `evict` that has yet to arrive.
    Override,
    /// Changes no option, but drops the bucket's indexes, and records that it is being dropped, for restores.
    RecordDrop,
}

/// By bucket.
pub type OptionsReply = BTreeMap<String, Options>;

/// The storage options that are in effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Options {
    /// 0 if there is no quota, or the caller does not own the bucket.
    pub max_bytes: u64,
    pub when_full: WhenFull,
    pub compression: Compression,
    /// 0 if the bucket has no feed of its own.
    pub feed_ms: u64,
    pub deletion_protection: bool,
    /// The plain and the stored size of the records.
    pub sizes: Option<(u64, u64)>,
}

impl OptionChange {
    /// Sets the options that are given.
    pub fn new(max_bytes: Option<u64>, when_full: Option<WhenFull>, compression: Option<Compression>) -> Self {
        Self { max_bytes, when_full, compression, ..Self::default() }
    }

    /// Replaces [`Self::feed_ms`].
    #[must_use]
    pub fn with_feed(self, feed_ms: Option<u64>) -> Self {
        Self { feed_ms, ..self }
    }

    /// Replaces [`Self::deletion_protection`].
    #[must_use]
    pub fn with_deletion_protection(self, deletion_protection: Option<bool>) -> Self {
        Self { deletion_protection, ..self }
    }

    /// Parses a size such as `2GiB`, `evict` or `reject`, and `zstd` or `none`.
    pub fn parse(max_bytes: Option<&str>, when_full: Option<&str>, compression: Option<&str>) -> Result<Self, String> {
        let size = |text: &str| {
            let bytes = units::size(text).and_then(|bytes| u64::try_from(bytes).ok());
            bytes.ok_or_else(|| format!("max_bytes: expected a number of bytes or a size such as 2GiB, not {text:?}"))
        };
        Ok(Self {
            max_bytes: max_bytes.map(size).transpose()?,
            when_full: when_full.map(str::parse).transpose().map_err(|why| format!("when_full: {why}"))?,
            compression: compression.map(str::parse).transpose().map_err(|why| format!("compression: {why}"))?,
            ..Self::default()
        })
    }

    /// Whether it sets no option.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl From<OptionChange> for StorageChange {
    fn from(change: OptionChange) -> Self {
        Self {
            max_bytes: change.max_bytes,
            evicts: change.when_full.map(|policy| policy == WhenFull::Evict),
            compresses: change.compression.map(|method| method == Compression::Zstd),
            feed_ms: change.feed_ms,
            is_protected: change.deletion_protection,
        }
    }
}

impl Options {
    pub fn of(table: &AccessTable, bucket: &str) -> Self {
        let storage = table.bucket_storage(bucket);
        Self {
            max_bytes: table.bucket_limits(bucket).stored_bytes,
            when_full: if storage.evicts { WhenFull::Evict } else { WhenFull::Reject },
            compression: if storage.compresses { Compression::Zstd } else { Compression::None },
            feed_ms: storage.feed_ms,
            deletion_protection: storage.is_protected,
            sizes: None,
        }
    }

    /// Whether the bucket neither evicts nor compresses.
    pub fn is_plain(&self) -> bool {
        self.when_full == WhenFull::Reject && self.compression == Compression::None
    }

    /// The plain size divided by the stored size.
    pub fn ratio(&self) -> Option<f64> {
        self.sizes.filter(|(_, stored)| *stored > 0).map(|(plain, stored)| plain as f64 / stored as f64)
    }
}

impl FromStr for WhenFull {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        match name.to_ascii_lowercase().as_str() {
            "reject" => Ok(Self::Reject),
            "evict" => Ok(Self::Evict),
            _ => Err(format!("expected evict or reject, not {name:?}")),
        }
    }
}

impl FromStr for Compression {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        match name.to_ascii_lowercase().as_str() {
            "none" => Ok(Self::None),
            "zstd" => Ok(Self::Zstd),
            _ => Err(format!("expected zstd or none, not {name:?}")),
        }
    }
}
