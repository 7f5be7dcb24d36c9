//! Finalizes upgrades, and propagates the cluster settings.

use dynamo::{
    layout::Member,
    operation::{ErrorCode, Failure},
    ring::topology::fan_out,
    upgrade::{ClusterVersion, Obstacle},
};
use futures_util::{StreamExt, stream};
use reports::{
    names::{list, subject},
    upgrade::UpgradeState,
};
use schema::convert::SettingsRequest;

use crate::{
    ClusterState, Host,
    survey::{MemberReports, catch_up, collect_reports},
};

const SURVEY_ROUNDS: usize = 2;

const NEEDS_ALL: &str = "finalizing requires the new release on every member";

/// Fails unless every member supports `target`, by default the newest version that any of them supports. Returns it.
pub async fn check(host: &impl Host, target: Option<ClusterVersion>) -> Result<ClusterVersion, Failure> {
    let survey = survey_latest(host).await?;
    let state = host.upgrade_state(|member| survey.is_away(member));
    let target = target.unwrap_or_else(|| state.target());
    match state.obstacle(target).filter(|_| host.own_versions().cluster < target) {
        Some(Obstacle::TooOld(_)) => Err(too_old(&state, target)),
        Some(Obstacle::Absent(names)) => Err(absent(&names)),
        Some(Obstacle::Unprepared(_)) | None => Ok(target),
    }
}

/// Prepares the directories of all members for `target`.
pub async fn prepare(host: &impl Host, target: ClusterVersion) -> Result<(), Failure> {
    if host.own_versions().cluster >= target {
        return Ok(());
    }
    let failure = exchange_with_all(host, Some(target)).await.into_iter().next();
    if host.agreed_version() >= target {
        return Ok(());
    }
    Err(failure.unwrap_or_else(|| Failure::new(ErrorCode::Unavailable, "the ring changed concurrently")))
}

/// Raises the cluster version. The members of all regions must be prepared for it.
pub async fn raise(host: &impl Host, target: ClusterVersion) -> Result<(), Failure> {
    host.blocking(move |host| host.raise_version(target)).await?;
    // A member that misses this learns of the version in its next handshake.
    exchange_with_all(host, None).await;
    Ok(())
}

/// Sends this node's settings to a member and merges the reply.
pub async fn exchange_settings(
    host: &impl Host,
    member: &Member,
    prepare: Option<ClusterVersion>,
) -> Result<(), Failure> {
    let settings = host.blocking(move |host| Ok(host.settings())).await?;
    let request = SettingsRequest { settings, prepare };
    let request = match member.id == host.id() {
        true => request,
        false => SettingsRequest { settings: host.send_settings(member, &request).await?.settings, prepare: None },
    };
    host.blocking(move |host| host.join_settings(&request).map(drop)).await
}

/// Exchanges settings with all members. Returns the names of those that did not confirm.
pub async fn spread_settings(host: &impl Host) -> Vec<String> {
    let known = host.members();
    let layout = known.layout();
    let exchanges = stream::iter(host.counted_members(layout)).map(async |member| {
        let has_failed = host.is_skipped(member.id) || exchange_settings(host, member, None).await.is_err();
        has_failed.then(|| member.name.clone())
    });
    exchanges.buffered(fan_out(layout.members.len())).filter_map(std::future::ready).collect().await
}

/// Surveys the members of the newest layout that any of them has. A member that is merely busy may miss one round.
async fn survey_latest(host: &impl Host) -> Result<MemberReports, Failure> {
    for round in 1..=SURVEY_ROUNDS {
        let epoch = host.ring().epoch();
        let survey = collect_reports(host).await?;
        catch_up(host, survey.epoch()).await;
        let is_current = survey.epoch().max(host.ring().epoch()) == epoch;
        if is_current && (survey.away.is_empty() || round == SURVEY_ROUNDS) {
            return Ok(survey);
        }
    }
    let message = "this node does not have the latest layout yet; nothing was changed. Try again";
    Err(Failure::new(ErrorCode::Unavailable, message))
}

/// Returns the failures.
async fn exchange_with_all(host: &impl Host, prepare: Option<ClusterVersion>) -> Vec<Failure> {
    let layout = host.layout();
    let exchanges = stream::iter(host.counted_members(&layout)).map(|member| exchange_settings(host, member, prepare));
    exchanges
        .buffer_unordered(fan_out(layout.members.len()))
        .filter_map(async |exchanged| exchanged.err())
        .collect()
        .await
}

fn too_old(state: &UpgradeState, version: ClusterVersion) -> Failure {
    let who = state.who_runs_what(|versions| versions.supported < version);
    Failure::new(
        ErrorCode::Unsupported,
        format!("{NEEDS_ALL}, but {who}; nothing was changed. Upgrade every node first"),
    )
}

fn absent(names: &[String]) -> Failure {
    let message = format!(
        "{NEEDS_ALL}, but {} not answer and may run an older release; nothing was changed. Start {}, or replace or force-remove nodes that are \
         permanently lost",
        subject(names, "does", "do"),
        list(names)
    );
    Failure::new(ErrorCode::Unavailable, message)
}
