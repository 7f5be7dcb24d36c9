//! Handles the `Admin.settings` RPC: lists the cluster settings, or changes one and propagates it to all members.

use std::{sync::Arc, time::Duration};

use control::{ClusterState, Host, ring::custodians, upgrade};
use dynamo::{
    custody::SETTING_FALLBACKS,
    maintenance::{SETTING_MAX_RATE, max_rate},
    operation::Failure,
};
use reports::settings::{self, MaxRate, SettingsAction, SettingsReport};
use server::membership::unblocked;

use super::Admin;
use crate::host::NodeHost;

/// How long to wait for a change to take effect. It is bounded so that a hung node does not make the command time out.
const ENFORCE_TIMEOUT: Duration = Duration::from_secs(2);

impl Admin {
    pub(super) async fn answer_settings(&self, action: SettingsAction) -> Result<SettingsReport, Failure> {
        let node = &self.driver.node;
        let mut unconfirmed = Vec::new();
        if let Some(change) = action.change()? {
            node.membership.regions.role().check_open()?;
            let value = match change.name {
                SETTING_FALLBACKS => change.encode(),
                SETTING_MAX_RATE => settings::show_rate(change.value),
                _ => settings::show(change.value),
            };
            let act = format!("set {} to {value}", change.name);
            let membership = Arc::clone(&node.membership);
            // Changing the number of fallbacks changes which nodes may hold a partition's data, so unreachable nodes
            // then block all tombstone purging. Setting the same value again must therefore be a no-op.
            let is_repeated = || {
                let current = settings::fallbacks(&node.membership.state().settings.get());
                current.count.is_some_and(|count| change.value == Some(count.into()))
            };
            let may_skip = change.name == SETTING_FALLBACKS && is_repeated();
            if may_skip {
                self.spread_settings().await;
            }
            if !(may_skip && is_repeated()) {
                unblocked(move || membership.set_setting(change.name, change.encode().as_bytes())).await?;
            }
            self.audit(Some(act));
            unconfirmed = self.spread_settings().await;
            // If this fails, the Paxos acceptors complete the change. The report shows it as pending.
            let host = NodeHost::new(node);
            let _ = host.timeout(ENFORCE_TIMEOUT, custodians::enforce(&host)).await;
        }
        let membership = Arc::clone(&node.membership);
        let settings = unblocked(move || Ok(membership.settings())).await?;
        Ok(SettingsReport {
            settings: settings::list(&settings),
            fallbacks: Some(settings::fallbacks(&settings)),
            max_rate: Some(MaxRate { bytes_per_second: max_rate(&settings) }),
            in_effect: true,
            unconfirmed,
        })
    }

    /// Pushes the settings to all members, and returns the names of those that did not confirm.
    pub(super) async fn spread_settings(&self) -> Vec<String> {
        upgrade::spread_settings(&NodeHost::new(&self.driver.node)).await
    }
}
