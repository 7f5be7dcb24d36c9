//! What a cluster remembers of its backups. The crate `backup` creates and restores them.

pub use reports::backup::{
    BackupAction, BackupHistory, BackupReport, BackupSummary, FORGOTTEN_DROPS, LogPage, RestoreProgress, drop_hash,
};

use crate::{
    AdminError,
    client::{ClusterConnection, JsonMethod, NodeReply},
};

pub async fn history(connection: &ClusterConnection) -> Result<BackupHistory, AdminError> {
    Ok(apply(connection, &BackupAction::Status).await?.history)
}

/// Carries out an action through any node.
pub async fn apply(connection: &ClusterConnection, action: &BackupAction) -> Result<BackupReport, AdminError> {
    Ok(connection.ask_for_feature(async |node| node.call_serialized(JsonMethod::Backups, action).await).await?)
}

/// Sends a request that changes nothing to every node.
pub async fn ask_all(connection: &ClusterConnection, action: &BackupAction) -> Vec<NodeReply<BackupReport>> {
    connection.refresh_overview().await;
    connection.ask(&connection.present(), async |node| node.call_serialized(JsonMethod::Backups, action).await).await
}
