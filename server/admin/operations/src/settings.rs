//! Lists and changes the settings that apply to the whole cluster.

pub use reports::settings::{SettingsAction, SettingsReport, saved_indexes, show, show_rate};

use crate::{
    AdminError, ErrorKind,
    client::{ClusterConnection, JsonMethod},
};

/// Executes an action on any node, and returns the resulting settings.
pub async fn apply(connection: &ClusterConnection, action: &SettingsAction) -> Result<SettingsReport, AdminError> {
    let ask = async |node: quorate::Node| node.call_serialized(JsonMethod::Settings, action).await;
    connection.ask_in_turn(ask).await.map_err(|failed| match AdminError::from(failed) {
        error if error.kind == ErrorKind::MaybeApplied => error.next("run the command again"),
        error => error,
    })
}
