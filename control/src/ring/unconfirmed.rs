//! Records which buckets have become strong without every member's confirmation ([`super::rollout`]). The layout does
//! not show that, and clients must not take such a bucket for ready.
//!
//! The record is in the cluster settings, whose entries can't be deleted. So it has one entry per proposer, not per
//! bucket, and one for the highest epoch that all members have confirmed. A bucket that no entry names is confirmed.

use std::collections::BTreeSet;

use dynamo::{layout::Layout, operation::Failure, settings::Settings};

use crate::{ClusterState, Host};

/// Followed by a node's id. Each line has an epoch, and a bucket that the node has proposed to make strong in it.
const PROPOSED_PREFIX: &str = "strong.proposed.";

const CONFIRMED: &str = "strong.confirmed";

/// The names of the unconfirmed buckets, and of some whose proposals have failed.
pub fn buckets(settings: &Settings) -> BTreeSet<&str> {
    let entries = settings.under(PROPOSED_PREFIX);
    entries.flat_map(|(_, entry)| open_proposals(settings, entry)).map(|(_, bucket)| bucket).collect()
}

/// The buckets that a change of the layout makes strong.
pub(super) fn made_strong(before: &Layout, after: &Layout) -> Vec<String> {
    after.buckets.keys().filter(|name| after.is_strong(name) && !before.is_strong(name)).cloned().collect()
}

/// Records that buckets become strong in an epoch.
pub(super) async fn note_proposed(host: &impl Host, epoch: u64, buckets: Vec<String>) -> Result<(), Failure> {
    if buckets.is_empty() {
        return Ok(());
    }
    host.blocking(move |host| {
        let name = format!("{PROPOSED_PREFIX}{}", host.id());
        let add = |settings: &mut Settings| {
            let earlier = open_proposals(settings, settings.get(&name).unwrap_or_default());
            let earlier = earlier.filter(|(_, bucket)| !buckets.iter().any(|new| new == bucket));
            let all = earlier.chain(buckets.iter().map(|bucket| (epoch, bucket.as_str())));
            let lines: Vec<String> = all.map(|(epoch, bucket)| format!("{epoch} {bucket}")).collect();
            settings.set(&name, lines.join("\n").as_bytes(), host.wall_ms(), host.id());
        };
        host.edit_settings(None, add).map(drop)
    })
    .await
}

/// Records that every member has applied an epoch.
pub(super) async fn note_confirmed(host: &impl Host, epoch: u64) -> Result<(), Failure> {
    if confirmed_epoch(&host.state().settings.get()) >= epoch {
        return Ok(());
    }
    let raise = move |settings: &mut Settings| settings.set_versioned(CONFIRMED, epoch.to_be_bytes().into(), epoch);
    host.blocking(move |host| host.edit_settings(None, raise).map(drop)).await
}

fn open_proposals<'s>(settings: &Settings, entry: &'s [u8]) -> impl Iterator<Item = (u64, &'s str)> + use<'s> {
    let confirmed = confirmed_epoch(settings);
    str::from_utf8(entry).unwrap_or_default().lines().filter_map(move |line| {
        let (epoch, bucket) = line.split_once(' ')?;
        Some((epoch.parse().ok().filter(|epoch| *epoch > confirmed)?, bucket))
    })
}

fn confirmed_epoch(settings: &Settings) -> u64 {
    settings.get(CONFIRMED).and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_be_bytes)
}
