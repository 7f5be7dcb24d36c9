//! Empties and drops buckets. The client library deletes the keys; this module also removes the bucket's limits, and
//! adds a suggested next step to errors.

use quorate::buckets;

use super::create::replace_limits;
use crate::{
    AdminError, ErrorKind,
    client::{ClusterConnection, Error, Limits},
};

/// Counts the keys that [`delete_keys`] would delete. `on_progress` gets the number of finished partitions and of the
/// records in them.
pub async fn count_keys(
    connection: &ClusterConnection,
    name: &str,
    on_progress: impl FnMut(u32, u64),
) -> Result<u64, AdminError> {
    buckets::count_all_keys(connection.client(), name, on_progress).await.map_err(unfinished)
}

/// Deletes all keys of a bucket, and returns their number. With `is_drop`, also resets the bucket's properties.
/// `on_progress` gets the number of finished partitions and the count so far.
pub async fn delete_keys(
    connection: &ClusterConnection,
    name: &str,
    is_drop: bool,
    on_progress: impl FnMut(u32, u64),
) -> Result<u64, AdminError> {
    let deleted = match is_drop {
        true => buckets::remove(connection.client(), name, on_progress).await,
        false => buckets::empty(connection.client(), name, on_progress).await,
    };
    deleted.map_err(unfinished)
}

/// Removes the limits of a bucket; false if they stay, because only operators may remove them.
pub async fn remove_limits(connection: &ClusterConnection, name: &str) -> Result<bool, AdminError> {
    match replace_limits(connection, name, Limits::default()).await {
        Err(error) if error.code == "forbidden" => Ok(false),
        removed => removed.map(|_| true),
    }
}

fn unfinished(error: Error) -> AdminError {
    let message = error.message().to_owned();
    let error = AdminError::from(error);
    match error.kind {
        ErrorKind::Unavailable | ErrorKind::MaybeApplied => {
            AdminError { message, ..error }.next("quorate status; repeat the command when the nodes have recovered")
        }
        ErrorKind::Failed | ErrorKind::Invalid | ErrorKind::Refused => error,
    }
}
