//! What an operator's requests have to do with the cluster version: finalizing an upgrade, and refusing a feature that a member lacks.

use std::sync::Arc;

use dynamo::{
    layout::Member,
    operation::{ErrorCode, Failure},
    ring::topology::fan_out,
    upgrade::{ClusterVersion, Feature, Obstacle},
};
use futures_util::{StreamExt, stream};
use reports::{
    names::{list, subject},
    upgrade::UpgradeState,
};
use schema::convert::SettingsRequest;

use super::{
    Membership, RingCalls,
    committing::catch_up,
    member_reports::{MemberReports, collect_reports},
    unblocked,
};

const SURVEY_ROUNDS: usize = 2;

const NEEDS_ALL: &str = "finalizing requires the new release on every member";

/// Fails unless every member supports `target`, by default the newest version that any of them supports. Returns it.
pub(crate) async fn check(
    node: &Arc<Membership>,
    peers: &impl RingCalls,
    target: Option<ClusterVersion>,
) -> Result<ClusterVersion, Failure> {
    let gathered = survey(node, peers).await?;
    let state = node.upgrade_state(|member| gathered.is_away(member));
    let target = target.unwrap_or_else(|| state.target());
    match state.obstacle(target).filter(|_| node.own_versions().cluster < target) {
        Some(Obstacle::TooOld(_)) => Err(too_old(&state, NEEDS_ALL, target)),
        Some(Obstacle::Absent(names)) => Err(absent(&names, NEEDS_ALL)),
        Some(Obstacle::Unprepared(_)) | None => Ok(target),
    }
}

/// Prepares the directories of all members for `target`.
pub(crate) async fn prepare(
    node: &Arc<Membership>,
    peers: &impl RingCalls,
    target: ClusterVersion,
) -> Result<(), Failure> {
    if node.own_versions().cluster >= target {
        return Ok(());
    }
    let failure = exchange_with_all(node, peers, Some(target)).await.into_iter().next();
    if node.agreed_version() >= target {
        return Ok(());
    }
    Err(failure.unwrap_or_else(|| Failure::new(ErrorCode::Unavailable, "the ring changed concurrently")))
}

/// Raises the cluster version. The members of all regions must be prepared for it.
pub(crate) async fn raise(
    node: &Arc<Membership>,
    peers: &impl RingCalls,
    target: ClusterVersion,
) -> Result<(), Failure> {
    let raising = Arc::clone(node);
    unblocked(move || raising.raise_version(target)).await?;
    // A member that misses this hears of the version in its next handshake.
    exchange_with_all(node, peers, None).await;
    Ok(())
}

/// Fails unless the cluster version has a feature. `is_in_use`: the cluster has used it since before it had a version.
pub(crate) async fn require(
    node: &Arc<Membership>,
    peers: &impl RingCalls,
    feature: Feature,
    is_in_use: bool,
) -> Result<(), Failure> {
    let version = feature.since();
    if node.own_versions().cluster >= version {
        return Ok(());
    }
    survey(node, peers).await?;
    let (state, own) = (node.upgrade_state(|_| false), node.own_versions());
    let what = format!("{feature} need cluster version {version}");
    // No member has to prepare for this version. Where nothing suggests a member that lacks it, as in a ring that this release has
    // founded, an absent one does not block; if it lacks the version after all, it is refused when it returns.
    let is_presumed = version == ClusterVersion::USERS && (is_in_use || own.prepared > version);
    match state.obstacle(version).filter(|_| own.cluster < version) {
        Some(Obstacle::TooOld(_)) => Err(too_old(&state, &what, version)),
        Some(Obstacle::Absent(names)) if !is_presumed => Err(absent(&names, &what)),
        Some(Obstacle::Unprepared(names)) => {
            let who = subject(&names, "is", "are");
            let message =
                format!("{what}, and {who} not prepared for it; nothing was changed. Finalize the upgrade first");
            Err(Failure::with_message(ErrorCode::Unsupported, message))
        }
        None if node.regions.role().is_linked => node.check_enabled(feature),
        Some(Obstacle::Absent(_)) | None => {
            let raising = Arc::clone(node);
            unblocked(move || raising.raise_version(version)).await
        }
    }
}

/// Sends this node's settings to a member and merges the reply. A member of a release without settings is sent nothing.
pub(crate) async fn exchange_settings(
    node: &Arc<Membership>,
    peers: &impl RingCalls,
    member: &Member,
    prepare: Option<ClusterVersion>,
) -> Result<(), Failure> {
    let reading = Arc::clone(node);
    let settings = unblocked(move || Ok(reading.settings())).await?;
    let request = SettingsRequest { settings, prepare };
    let request = match member.id == node.id {
        true => request,
        false => SettingsRequest { settings: peers.settings(member, &request).await?.settings, prepare: None },
    };
    let merging = Arc::clone(node);
    unblocked(move || merging.join_settings(&request).map(drop)).await
}

/// Exchanges settings with all members. Returns the names of those that did not confirm.
pub(crate) async fn spread_settings(node: &Arc<Membership>, peers: &impl RingCalls) -> Vec<String> {
    let known = node.ring_snapshot();
    let layout = known.layout();
    let exchanges = stream::iter(node.counted_members(layout)).map(async |member| {
        let has_failed = known.is_skipped(member.id) || exchange_settings(node, peers, member, None).await.is_err();
        has_failed.then(|| member.name.clone())
    });
    exchanges.buffered(fan_out(layout.members.len())).filter_map(std::future::ready).collect().await
}

/// Hears from the members of the newest layout that any of them has. A member that is merely busy may miss one round.
async fn survey(node: &Arc<Membership>, peers: &impl RingCalls) -> Result<MemberReports, Failure> {
    for round in 1..=SURVEY_ROUNDS {
        let epoch = node.ring().epoch();
        let gathered = collect_reports(node, peers).await?;
        catch_up(node, gathered.epoch()).await;
        let is_current = gathered.epoch().max(node.ring().epoch()) == epoch;
        if is_current && (gathered.away.is_empty() || round == SURVEY_ROUNDS) {
            return Ok(gathered);
        }
    }
    let message = "this node does not have the latest layout yet; nothing was changed. Try again";
    Err(Failure { retryable: true, ..Failure::new(ErrorCode::Unavailable, message) })
}

/// Returns the failures.
async fn exchange_with_all(
    node: &Arc<Membership>,
    peers: &impl RingCalls,
    prepare: Option<ClusterVersion>,
) -> Vec<Failure> {
    let layout = node.layout();
    let exchanges =
        stream::iter(node.counted_members(&layout)).map(|member| exchange_settings(node, peers, member, prepare));
    exchanges
        .buffer_unordered(fan_out(layout.members.len()))
        .filter_map(async |exchanged| exchanged.err())
        .collect()
        .await
}

fn too_old(state: &UpgradeState, what: &str, version: ClusterVersion) -> Failure {
    let who = state.who_runs_what(|versions| versions.supported < version);
    Failure::with_message(
        ErrorCode::Unsupported,
        format!("{what}, but {who}; nothing was changed. Upgrade every node first"),
    )
}

fn absent(names: &[String], what: &str) -> Failure {
    let message = format!(
        "{what}, but {} not answer and may run an older release; nothing was changed. Start {}, or replace or force-remove nodes that are \
         permanently lost",
        subject(names, "does", "do"),
        list(names)
    );
    Failure::with_message(ErrorCode::Unavailable, message)
}
