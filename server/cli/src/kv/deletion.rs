//! Reports what a delete did. The cluster acknowledges a delete whether or not the key had a value, so the commands
//! read the key first.

use admin::kv::stored_as_json;
use dynamo::operation::Consistency;

use crate::{
    client::{ClusterConnection, Key, Stored},
    exit::{CommandError, Exit},
    output::Output,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Deletion {
    Removed,
    NoValue,
    /// The key has only values that the delete's context does not cover.
    OnlyNewer,
    /// The key could not be read. That must not stop a delete, which may need fewer nodes or other permissions.
    Unknown,
}

/// The clocks of a key's values; `None` if the read fails.
pub(super) async fn versions(
    connection: &ClusterConnection,
    key: Key<'_>,
    consistency: Consistency,
) -> Option<Vec<u64>> {
    let get = connection.bucket(key, consistency).get(key.key.clone()).n(consistency.n);
    let found = get.without_values().lookup().await.ok()?;
    Some(found.siblings().iter().map(|sibling| sibling.clock).collect())
}

impl Deletion {
    /// The outcome of a delete that removes whatever a read finds.
    pub(super) fn of(was_found: Option<bool>) -> Self {
        match was_found {
            Some(true) => Self::Removed,
            Some(false) => Self::NoValue,
            None => Self::Unknown,
        }
    }

    pub(super) fn print(
        self,
        connection: &ClusterConnection,
        format: Output,
        written: &Stored,
    ) -> Result<Exit, CommandError> {
        let receipt = connection.describe(&written.receipt);
        let (text, found) = match self {
            Self::Removed => (format!("deleted: {receipt}"), Some(true)),
            Self::NoValue => ("no value found".to_owned(), Some(false)),
            Self::OnlyNewer => {
                ("no value removed: the key has changed since the context was read".to_owned(), Some(true))
            }
            Self::Unknown => (format!("delete acknowledged, but the key could not be read: {receipt}"), None),
        };
        let mut json = stored_as_json("deleted", written, &receipt);
        json["deleted"] = matches!(self, Self::Removed | Self::Unknown).into();
        json["found"] = found.into();
        format.print(&json, &text)
    }
}
