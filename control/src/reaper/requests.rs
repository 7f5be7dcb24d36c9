//! Handles requests about *reaping* (purging tombstones and expired values) from peers and from operators. The handlers
//! run on the caller's thread, and leave long work to the reaper thread.

use std::{sync::Arc, time::Duration};

use dynamo::{
    codec::Codec,
    ident::{StoreKey, is_bucket_name, is_stored_name},
    layout::{Layout, MemberState, NodeIndex, View},
    operation::{ErrorCode, Failure},
    reap::{self, NodeState, Reply, Request, Scope, Step, confirms},
    replica::{ReplicaAction, ReplicaReply, ReplicaRequest, WriteOperation},
    settings::Settings,
};
use reports::reap::ReapRun;

use crate::{ClusterState, Host};

/// Yield to the thread's other work after confirming this many records: about a tenth of a millisecond.
const RECORDS_PER_TURN: usize = 32;

/// Handles a request from a peer, or from this node itself.
pub async fn answer(host: &impl Host, request: Request) -> Result<Reply, Failure> {
    let is_from_leader = matches!(request, Request::Open { .. } | Request::Start { .. } | Request::Poll { .. });
    let received = is_from_leader.then(|| request.encode().len());
    let reply = execute(host, request).await?;
    let bytes = received.map_or(0, |received| received + reply.encode().len());
    host.reaping().progress().totals.audit_bytes += bytes as u64;
    Ok(reply)
}

/// The audit leader, in this node's view. With two leaders, the worst case is that each audit counts the other's nodes
/// as absent.
pub fn leader(host: &impl Host) -> Option<NodeIndex> {
    let layout = host.layout();
    if custody_term(host).is_some() { candidates(host, &layout).next() } else { reap::leader(&layout) }
}

/// The active members that are not known to be down.
pub(super) fn candidates(host: &impl Host, layout: &Layout) -> impl Iterator<Item = NodeIndex> {
    let members = (0..).map(NodeIndex).zip(&layout.members).filter(|(_, member)| member.state == MemberState::Active);
    members.filter(|(_, member)| member.id == host.id() || !host.is_down(member.id)).map(|(index, _)| index)
}

/// The current custody term, or `None` while audits need every node.
pub(super) fn custody_term(host: &impl Host) -> Option<u64> {
    reap::custody_term(&host.layout(), &host.state().settings.get(), host.region_role())
}

async fn execute(host: &impl Host, request: Request) -> Result<Reply, Failure> {
    host.check_serving()?;
    if let Request::Start { step: Step::DrainTo { number }, .. } = request {
        let has_custodians = custody_term(host).is_some();
        let edit = move |settings: &mut Settings| {
            reap::reserve_mark(settings, number);
            if has_custodians {
                crate::lock_out::note_custodians(settings);
            }
        };
        // This also waits until the workers have applied the settings that the audit relies on.
        host.blocking(move |host| host.edit_settings(None, edit)).await?;
    }
    let (reaping, term) = (host.reaping(), custody_term(host));
    reaping.participant.write().set_custody_term(term);
    reaping.participant.write().set_region_role(host.region_role());
    match request {
        Request::Clock => Ok(Reply::Clock(host.wall_ms())),
        Request::Hurry { full } => {
            reaping.hurry(full);
            Ok(Reply::Working)
        }
        Request::Open { epoch, region_term, departures, rules } => {
            let joined = Arc::clone(&departures);
            host.blocking(move |host| host.join_departures(&joined)).await?;
            crate::lock_out::check_participant(host)?;
            with_state(host, |state, _| reaping.participant.write().open(epoch, region_term, departures, rules, state))
        }
        Request::Start { ticket, step } => with_state(host, |state, _| {
            if let Step::Sweep { blocked, .. } = &step {
                let owned = state.rows.iter().filter(|row| !row.is_moved).count();
                reaping.progress().is_mostly_blocked = 2 * blocked.len() * usize::from(state.layout.replicas) > owned;
            }
            let mut participant = reaping.participant.write();
            reaping.give_job(ticket, participant.start(ticket, step, state)?);
            Ok(Reply::Working)
        }),
        Request::Poll { ticket } => reaping.participant().poll(ticket),
        Request::Confirm { view, records } => Ok(confirm(host, view, &records).await),
        Request::Remove { view, clock, records } => {
            let remove = |(store_key, digest)| WriteOperation::Reap { view, store_key, digest, clock };
            Ok(write_all(host, records.into_iter().map(remove).collect()).await)
        }
    }
}

/// Calls `read` with the node's present state, and the layout in it.
pub(super) fn with_state<T>(host: &impl Host, read: impl FnOnce(&NodeState<'_>, &Arc<Layout>) -> T) -> T {
    let (known, departures) = (host.members(), host.departures());
    let (layout, rows) = (known.layout(), host.partition_statuses());
    let (wall_ms, version) = (host.wall_ms(), host.own_versions().cluster);
    read(&NodeState { me: known.me, layout, departures: &departures, rows: &rows, wall_ms, version }, layout)
}

/// Executes local writes, and reports which were applied.
pub(super) async fn write_all(host: &impl Host, operations: Vec<WriteOperation>) -> Reply {
    let outcomes = host.write_all(operations).await;
    Reply::Records(outcomes.into_iter().map(|outcome| outcome == Ok(ReplicaReply::Stored)).collect())
}

async fn confirm(host: &impl Host, view: View, records: &[(StoreKey, u128)]) -> Reply {
    let mut verdicts = Vec::with_capacity(records.len());
    for some in records.chunks(RECORDS_PER_TURN) {
        let mut snapshot = host.reader();
        for &(store_key, digest) in some {
            let read = snapshot(&ReplicaRequest { view, store_key, action: ReplicaAction::Read });
            verdicts.push(confirms(&store_key, digest, &read));
        }
        drop(snapshot);
        host.sleep(Duration::ZERO).await;
    }
    Reply::Records(verdicts)
}

/// Queues an operator's audit, if this node may lead. The operator may know before it does that the leader is down.
pub async fn request_run(host: &impl Host, scope: Scope, dry_run: bool) -> Result<ReapRun, Failure> {
    let known = host.members();
    if known.me.is_none() || reap::leader(known.layout()) != known.me && custody_term(host).is_none() {
        let message = "another node leads reaping audits; nothing was done. Fetch the ring and try again";
        return Err(Failure::new(ErrorCode::StaleView, message));
    }
    // It fits into a JSON number in every language.
    let run = ReapRun { id: host.random() >> 11, dry_run, ..ReapRun::default() };
    host.reaping().request_run(run.clone(), scope).map(|()| run)
}

pub fn poll_run(host: &impl Host, id: u64) -> Result<ReapRun, Failure> {
    let message = "the node has restarted since the audit was requested; some keys may have been removed. Run it again";
    let run = host.reaping().progress().runs.iter().map(|(run, _)| run).find(|run| run.id == id).cloned();
    run.ok_or(Failure { maybe_applied: true, ..Failure::new(ErrorCode::InvalidRequest, message) })
}

pub fn scope(bucket: Option<String>, key: Option<Vec<u8>>) -> Result<Scope, Failure> {
    match (bucket, key) {
        (None, None) => Ok(Scope::All),
        (Some(bucket), None) if is_bucket_name(bucket.as_bytes()) => Ok(Scope::Bucket(bucket)),
        (Some(bucket), Some(key)) if is_stored_name(bucket.as_bytes()) => {
            Ok(Scope::Key(StoreKey::of(bucket.as_bytes(), &key)))
        }
        (_, _) => Err(Failure::new(ErrorCode::InvalidRequest, "bucket: not a valid bucket name; nothing was done")),
    }
}
