//! Changes some of the limits of a user or a bucket, and keeps the others.
//!
//! Nodes replace all limits at once, so the current ones are read first. Of two concurrent changes, one wins whole.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use dynamo::access::AccessTable;

use crate::{
    AdminError,
    backup::{self, BackupAction},
    client::{ClusterConnection, Limits, UsersRequest},
    users,
};

/// The limits to set. `None` keeps a limit, and 0 removes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LimitChange {
    pub operations: Option<u32>,
    pub bytes: Option<u64>,
    pub stored_bytes: Option<u64>,
}

impl LimitChange {
    pub fn apply(self, before: Limits) -> Limits {
        Limits {
            operations: self.operations.unwrap_or(before.operations),
            bytes: self.bytes.unwrap_or(before.bytes),
            stored_bytes: self.stored_bytes.unwrap_or(before.stored_bytes),
        }
    }

    /// Returns the limits that a user should have after the change.
    pub async fn for_user(self, connection: &ClusterConnection, name: &str) -> Result<Limits, AdminError> {
        self.check()?;
        let users = users::ask(connection, UsersRequest::List).await?.users;
        Ok(self.apply(users.iter().find(|user| user.name == name).map(|user| user.limits).unwrap_or_default()))
    }

    /// Changes the operator's limits of a bucket. Returns those in effect: the bucket's own quota may be lower.
    pub async fn limit_bucket(self, connection: &ClusterConnection, name: &str) -> Result<Limits, AdminError> {
        self.check()?;
        let mut before = in_effect(connection, name, UsersRequest::List).await?;
        // The quota in effect may be the bucket's own, which must not become the operator's.
        if self.stored_bytes.is_none() && before.stored_bytes > 0 {
            before = operator_limits(connection, name).await?;
        }
        in_effect(connection, name, UsersRequest::Bucket { bucket: name.to_owned(), limits: self.apply(before) }).await
    }

    fn check(self) -> Result<(), AdminError> {
        if self == Self::default() {
            return Err(AdminError::invalid("no limit was given; nothing was changed. To remove a limit, set it to 0"));
        }
        Ok(())
    }
}

/// Returns a bucket's limits after a request.
async fn in_effect(connection: &ClusterConnection, name: &str, request: UsersRequest) -> Result<Limits, AdminError> {
    let buckets = users::ask(connection, request).await?.buckets;
    Ok(buckets.into_iter().find(|(bucket, _)| bucket == name).map(|(_, limits)| limits).unwrap_or_default())
}

/// Reads the whole access table, because no other report tells a bucket's two quotas apart.
async fn operator_limits(connection: &ClusterConnection, name: &str) -> Result<Limits, AdminError> {
    let encoded = backup::apply(connection, &BackupAction::Users).await?.users;
    let table = STANDARD.decode(encoded).ok().and_then(|bytes| AccessTable::decode(&bytes).ok());
    let unreadable = || AdminError::failed("can't decode the limits; nothing was changed").next("use a newer release");
    Ok(table.ok_or_else(unreadable)?.operator_limits(name))
}
