//! The JSON requests and replies of the `Admin.indexes` RPC, which lists, adds and drops secondary indexes.

use dynamo::index::Definition;
use serde::{Deserialize, Serialize};

/// A secondary index to add to a bucket.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct IndexSpec {
    /// 1 to 64 bytes of `[A-Za-z0-9._-]`.
    pub name: String,
    /// The fields by which it orders the values. Dots name nested fields.
    pub fields: Vec<String>,
    /// Whether it orders the items of each group separately.
    pub is_grouped: bool,
}

/// A secondary index, and how far it is built.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct IndexInfo {
    /// The index's name.
    pub name: String,
    /// The fields by which it orders the values.
    pub fields: Vec<String>,
    /// Whether it orders the items of each group separately.
    pub is_grouped: bool,
    /// Whether it is completely built.
    pub is_ready: bool,
    /// How much of it is built, from 0 to 1.
    pub progress: f64,
}

/// Each is answered with the indexes that its bucket then has.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum IndexesRequest {
    /// `None` for all buckets that the caller may use.
    List {
        bucket: Option<String>,
    },
    /// Adds all of the indexes or none. One that exists is left as it is.
    Add {
        bucket: String,
        indexes: Vec<IndexSpec>,
    },
    Drop {
        bucket: String,
        name: String,
    },
}

/// Indexes with their buckets, as they are on the node that replies.
pub type IndexesReply = Vec<(String, IndexInfo)>;

impl IndexSpec {
    #[doc(hidden)]
    pub fn in_bucket(self, bucket: &str) -> Definition {
        Definition { bucket: bucket.to_owned(), name: self.name, fields: self.fields, is_grouped: self.is_grouped }
    }
}

impl IndexInfo {
    /// `building` is the progress of an incomplete index.
    #[doc(hidden)]
    pub fn new(definition: &Definition, building: Option<f64>) -> Self {
        let Definition { name, fields, is_grouped, .. } = definition.clone();
        Self { name, fields, is_grouped, is_ready: building.is_none(), progress: building.unwrap_or(1.0) }
    }
}
