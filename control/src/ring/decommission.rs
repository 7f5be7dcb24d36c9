//! The end of a node's decommissioning: when all its data is on other nodes, it accepts no more hints and reports its departure to the
//! members. They remember that they need not ask it any more, so that it may be switched off for good. The log says so once, and `status`
//! as long as the node runs.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use dynamo::{
    departures::{Departure, Departures},
    layout::{Layout, MemberState},
    operation::{ErrorCode, Failure},
};

use super::{Membership, RingCalls, member_reports::collect_reports};

/// How often a leaving node checks whether it has handed over everything: rarely enough for any number of partitions, often enough for an
/// operator who waits.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How far this node's decommissioning is.
#[derive(Debug, Default)]
pub(crate) struct DecommissionState {
    /// The node accepts no hints any more, so that its report of having no data stays true.
    refuses_hints: AtomicBool,
    /// Other nodes have confirmed that they know of the departure.
    is_confirmed: AtomicBool,
}

impl DecommissionState {
    /// For a node that starts; one that had left accepts no hints from the beginning.
    pub(crate) fn new(departure: Option<Departure>) -> Self {
        let refuses_hints = AtomicBool::new(departure == Some(Departure::Left));
        Self { refuses_hints, is_confirmed: AtomicBool::new(false) }
    }

    /// Whether the node refuses to keep hints.
    pub(crate) fn refuses_hints(&self) -> bool {
        self.refuses_hints.load(Ordering::Relaxed)
    }

    /// Whether the node has left the ring without data that others need, and other nodes know that.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.is_confirmed.load(Ordering::Relaxed)
    }

    fn take_back(&self) {
        self.refuses_hints.store(false, Ordering::Relaxed);
        self.is_confirmed.store(false, Ordering::Relaxed);
    }
}

impl Membership {
    /// Whether this node is leaving and no other node has confirmed the departure yet; until then it must not be stopped.
    pub(crate) fn is_departure_unconfirmed(&self) -> bool {
        is_leaving(self, &self.layout()) && !self.decommission.is_confirmed()
    }
}

/// Waits until this node is leaving and has handed over everything, then reports the departure; starts over if the node stays in the ring
/// and leaves it later.
pub(crate) async fn report_when_handed_over(node: Arc<Membership>, peers: impl RingCalls) {
    let mut changes = node.changes();
    loop {
        if changes.wait_for(|known| is_leaving(&node, known.layout())).await.is_err() {
            // The node stops; the tasks of this thread must not end.
            return std::future::pending().await;
        }
        while is_leaving(&node, &node.layout()) && !node.decommission.is_confirmed() {
            // Hints that were under way when this node began to refuse them have arrived by the next check.
            if node.has_handed_over() && node.decommission.refuses_hints.swap(true, Ordering::Relaxed) {
                let reported = report_departure(&node, &peers).await;
                // Connections are kept for one attempt.
                peers.disconnect();
                match reported {
                    Ok(()) => node.decommission.is_confirmed.store(true, Ordering::Relaxed),
                    Err(failure) => {
                        tracing::debug!(why = %failure.message, "no other node has confirmed this node's departure yet")
                    }
                }
            }
            if !node.decommission.is_confirmed() {
                tokio::time::sleep(LOOK_EVERY).await;
            }
        }
        if is_leaving(&node, &node.layout()) {
            tracing::info!("this node has left the ring: all its data is on other nodes, and it may be stopped");
        }
        if changes.wait_for(|known| !is_leaving(&node, known.layout())).await.is_err() {
            return std::future::pending().await;
        }
        node.decommission.take_back();
    }
}

fn is_leaving(node: &Membership, layout: &Layout) -> bool {
    let member = layout.index_of(node.id).and_then(|index| layout.member(index));
    member.is_some_and(|member| member.state == MemberState::Leaving)
}

/// Records that this node has left, and reports it to the other nodes. One that remembers it is enough, because they exchange their
/// records.
async fn report_departure(node: &Arc<Membership>, peers: &impl RingCalls) -> Result<(), Failure> {
    let noting = Arc::clone(node);
    let noted = tokio::task::spawn_blocking(move || noting.note_departure(noting.id, Departure::Left)).await;
    noted.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))?;
    let gathered = collect_reports(node, peers).await?;
    let mut others = gathered.answers.iter().filter(|(id, _)| *id != node.id).map(|(_, answer)| &answer.departures);
    // Nodes of earlier versions remember no departures; if all others are such nodes, their answer is enough.
    let can_remember = others.clone().any(|theirs| *theirs != Departures::default());
    let is_confirmed = others.any(|theirs| theirs.of(node.id) == Some(Departure::Left));
    let is_answered = gathered.answers.len() > 1;
    (is_confirmed || is_answered && !can_remember)
        .then_some(())
        .ok_or_else(|| Failure::new(ErrorCode::Unavailable, "no member confirmed the departure; retrying"))
}
