//! Completes the decommission of this node. Once a leaving node has handed off all its data, it stops accepting hints
//! and reports its departure. The members then no longer wait for it, so it can be shut down.

use std::{sync::atomic::Ordering, time::Duration};

use dynamo::{
    departures::{Departure, Departures},
    ident::NodeId,
    layout::{Layout, MemberState},
    operation::{ErrorCode, Failure},
};

use crate::{ClusterState, Host, survey::collect_reports};

const LOG: &str = "server::membership::decommission";

/// How often a leaving node checks whether it has handed off all its data: rarely enough for any number of partitions,
/// often enough for an operator who is waiting.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Whether this node is leaving and must keep running until a peer confirms its departure.
pub fn is_unconfirmed(node: &impl ClusterState) -> bool {
    let layout = node.layout();
    is_leaving(node.id(), &layout) && !(node.state().is_departure_confirmed() && has_departed(node, &layout))
}

/// Reports this node's departure whenever it has finished leaving. Never returns.
pub async fn run(host: &impl Host) {
    let (state, me) = (host.state(), host.id());
    loop {
        if !is_leaving(me, &host.layout()) {
            state.refuses_hints.store(false, Ordering::Relaxed);
            host.wait_for_layout(|layout| is_leaving(me, layout)).await;
        }
        while is_unconfirmed(&**host) {
            let layout = host.layout();
            // Hints that were in flight when this node began to refuse them have arrived by the next check.
            if host.has_handed_over() && state.refuses_hints.swap(true, Ordering::Relaxed) {
                let reported = report_departure(host, departure_under(me, &layout)).await;
                host.disconnect();
                let Err(failure) = reported else {
                    state.is_departure_confirmed.store(true, Ordering::Relaxed);
                    break;
                };
                tracing::debug!(target: LOG, why = %failure.message, "no other node has confirmed this node's departure yet");
            }
            host.sleep(POLL_INTERVAL).await;
        }
        if has_departed(&**host, &host.layout()) {
            tracing::info!(target: LOG, "{}", describe_departure(me, &host.departures()));
        }
        host.wait_for_layout(|layout| !has_departed(&**host, layout)).await;
        state.is_departure_confirmed.store(false, Ordering::Relaxed);
    }
}

/// The message for a node's operator once its departure is confirmed.
pub fn describe_departure(node: NodeId, departures: &Departures) -> String {
    let data = match departures.is_locked_out(node) {
        true => "it did not hand over the partitions that it was locked out of",
        false => "all its data is on other nodes",
    };
    format!("this node has left the ring and may be stopped; {data}")
}

fn is_leaving(node: NodeId, layout: &Layout) -> bool {
    layout.member_with_id(node).is_some_and(|member| member.state == MemberState::Leaving)
}

/// Whether this node has departed. A task may miss the layout in which the node was active again, but that layout drops
/// the recorded departure.
fn has_departed(node: &impl ClusterState, layout: &Layout) -> bool {
    is_leaving(node.id(), layout) && node.departure_of(node.id()) >= Some(Departure::Left)
}

/// A departure that counts only under this layout. The next one may make the node active again, and audits must then
/// include it.
fn departure_under(node: NodeId, layout: &Layout) -> Departures {
    let mut departures = Departures::default();
    departures.follow(layout);
    if is_leaving(node, layout) {
        departures.note(node, Departure::Left);
    }
    departures
}

/// Records this node's departure and reports it to its peers. It is enough that one of them stores it, because they
/// exchange their departures.
async fn report_departure(host: &impl Host, departure: Departures) -> Result<(), Failure> {
    let epoch = departure.epoch();
    host.offload(move |host| host.join_departures(&departure)).await?;
    let survey = collect_reports(host).await?;
    let mut others = survey.answers.iter().filter(|(id, _)| *id != host.id()).map(|(_, answer)| &answer.departures);
    let is_confirmed = others.any(|theirs| confirms(theirs, host.id(), epoch));
    (has_departed(&**host, &host.layout()) && is_confirmed)
        .then_some(())
        .ok_or_else(|| Failure::new(ErrorCode::Unavailable, "no member confirmed the departure; retrying"))
}

/// A peer with an older layout may remember an earlier departure of the node.
fn confirms(theirs: &Departures, node: NodeId, epoch: u64) -> bool {
    theirs.epoch() >= epoch && theirs.of(node) == Some(Departure::Left)
}

#[cfg(test)]
mod tests {
    use super::{Departure, Departures, Layout, MemberState, confirms, departure_under, describe_departure};

    #[test]
    fn an_earlier_departure_does_not_confirm_a_later_one() {
        let mut layout = Layout { epoch: 4, ..Layout::round_robin(3, 0, 1) };
        layout.members[0].state = MemberState::Leaving;
        let node = layout.members[0].id;
        assert_eq!([3, 4, 6].map(|epoch| confirms(&departure_under(node, &layout), node, epoch)), [true, true, false]);
    }

    #[test]
    fn a_partly_locked_out_node_does_not_claim_to_have_handed_over_everything() {
        let mut layout = Layout::round_robin(3, 1, 1);
        layout.members[0].state = MemberState::Leaving;
        let node = layout.members[0].id;
        for is_overdue in [false, true] {
            let mut departures = Departures::default();
            departures.note(node, Departure::Replaced);
            departures.advance_lock_outs(&[(node, [0, 1].into())].into(), &layout, |at| at == 0, |_| is_overdue);
            departures.note(node, Departure::Left);
            assert_eq!(describe_departure(node, &departures).contains("all its data"), !is_overdue);
        }
    }

    #[test]
    fn a_departure_does_not_count_once_an_abort_has_made_the_node_active() {
        let [mut leaving, aborted] = [4, 5].map(|epoch| Layout { epoch, ..Layout::round_robin(3, 0, 1) });
        leaving.members[0].state = MemberState::Leaving;
        let node = leaving.members[0].id;
        let recorded = |checked: &Layout, current: &Layout| {
            let mut known = Departures::default();
            known.follow(current);
            known.join(&departure_under(node, checked));
            known.of(node)
        };
        assert_eq!(recorded(&leaving, &leaving), Some(Departure::Left));
        assert_eq!((recorded(&leaving, &aborted), recorded(&aborted, &aborted)), (None, None));
    }
}
