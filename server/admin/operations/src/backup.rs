//! Client calls to the `Admin.backups` RPC, such as reading a cluster's backup history. The `backup` crate creates and
//! restores the backups.

pub use reports::backup::{
    BackupAction, BackupHistory, BackupReport, BackupSummary, FORGOTTEN_DROPS, LogPage, READ_KEYS_MAX, RestoreProgress,
    StrongKey, StrongValue, TransactionState, drop_hash,
};

use crate::{
    AdminError,
    client::{ClusterConnection, JsonMethod, NodeReply},
};

pub async fn history(connection: &ClusterConnection) -> Result<BackupHistory, AdminError> {
    Ok(apply(connection, &BackupAction::Status).await?.history)
}

/// Executes an action on any node.
pub async fn apply(connection: &ClusterConnection, action: &BackupAction) -> Result<BackupReport, AdminError> {
    Ok(connection.ask_in_turn(async |node| node.call_serialized(JsonMethod::Backups, action).await).await?)
}

/// Sends a request that changes nothing to every node.
pub async fn ask_all(connection: &ClusterConnection, action: &BackupAction) -> Vec<NodeReply<BackupReport>> {
    connection.refresh_overview().await;
    connection.ask(&connection.present(), async |node| node.call_serialized(JsonMethod::Backups, action).await).await
}
