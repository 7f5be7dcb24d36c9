//! `Admin.settings`: lists the cluster settings, or changes one and passes it to all members.

use std::sync::Arc;

use control::{ClusterState, upgrade};
use dynamo::{operation::Failure, upgrade::Feature};
use reports::settings::{self, SettingsAction, SettingsReport};
use server::membership::unblocked;

use super::Admin;
use crate::host::NodeHost;

impl Admin {
    pub(super) async fn answer_settings(&self, action: SettingsAction) -> Result<SettingsReport, Failure> {
        let node = &self.driver.node;
        let mut unconfirmed = Vec::new();
        if let Some(change) = action.change()? {
            node.membership.regions.role().check_open()?;
            upgrade::require(&NodeHost::new(node), Feature::Reaping, false).await?;
            let act = format!("set {} to {}", change.name, settings::show(change.value_ms));
            let membership = Arc::clone(&node.membership);
            unblocked(move || membership.set_setting(change.name, change.encode().as_bytes())).await?;
            self.audit(Some(act));
            unconfirmed = self.spread_settings().await;
        }
        let membership = Arc::clone(&node.membership);
        let settings = unblocked(move || Ok(membership.settings())).await?;
        let in_effect = settings.version() >= Feature::Reaping.since();
        Ok(SettingsReport { settings: settings::list(&settings), in_effect, unconfirmed })
    }

    /// Returns the names of the members that did not confirm.
    pub(super) async fn spread_settings(&self) -> Vec<String> {
        upgrade::spread_settings(&NodeHost::new(&self.driver.node)).await
    }
}
