//! Lists and changes the settings that apply to the whole cluster.

use dynamo::maintenance::SETTING_MAX_RATE;
use reports::progress::COUNTER_THROTTLED;
pub use reports::settings::{SettingsAction, SettingsReport, show, show_rate};

use crate::{
    AdminError, ErrorKind,
    client::{ClusterConnection, JsonMethod},
};

/// Executes an action on any node, and returns the resulting settings.
pub async fn apply(connection: &ClusterConnection, action: &SettingsAction) -> Result<SettingsReport, AdminError> {
    let ask = async |node: quorate::Node| node.call_serialized(JsonMethod::Settings, action).await;
    let is_max_rate = match action {
        SettingsAction::SetMaxRate { .. } => true,
        SettingsAction::Reset { name } => name == SETTING_MAX_RATE,
        SettingsAction::List | SettingsAction::Set { .. } | SettingsAction::SetFallbacks { .. } => false,
    };
    let mut report: Result<SettingsReport, _> = if is_max_rate {
        connection.ask_supporting(COUNTER_THROTTLED, ask).await
    } else {
        connection.ask_for_feature(ask).await
    };
    // Releases up to 0.3.0 omit `repair.max_rate`, although newer nodes may be applying it.
    if *action == SettingsAction::List && report.as_ref().is_ok_and(|report| report.max_rate.is_none()) {
        report = connection.ask_supporting(COUNTER_THROTTLED, ask).await.or(report);
    }
    report.map_err(|failed| match AdminError::from(failed) {
        error if error.kind == ErrorKind::MaybeApplied => error.next("run the command again"),
        error if is_max_rate && error.message.contains("unknown variant") => {
            let message = format!("{SETTING_MAX_RATE} needs release 0.4.0 or later; nothing was changed");
            AdminError { message, ..error }.next("upgrade the nodes first")
        }
        error => error,
    })
}
