//! Lists and changes the settings that apply to the whole cluster.

pub use reports::settings::{SettingsAction, SettingsReport, show};

use crate::{
    AdminError, ErrorKind,
    client::{ClusterConnection, JsonMethod},
};

/// Carries out an action through any node, and returns the settings after it.
pub async fn apply(connection: &ClusterConnection, action: &SettingsAction) -> Result<SettingsReport, AdminError> {
    let report =
        connection.ask_for_feature(async |node| node.call_serialized(JsonMethod::Settings, action).await).await;
    report.map_err(|failed| match AdminError::from(failed) {
        error if error.kind == ErrorKind::MaybeApplied => error.next("run the command again"),
        error => error,
    })
}
