//! Sends admin requests to nodes: to a single node, to all nodes concurrently, or, if any node can answer for the whole
//! cluster, to the first one that responds.

use std::time::Instant;

use dynamo::{
    ident::NodeId,
    layout::{MemberState, NodeIndex},
};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use reports::names::is_later_name;

use super::{
    ClusterConnection, ClusterOverview, Departure, Duration, Error, NodeOverview, RepairStatus, StagedPlan, Transfers,
    classify, sleep,
};
use crate::{AdminError, ErrorKind};

/// A node with its reply, or the reason why it did not answer.
#[derive(Debug)]
pub struct NodeReply<T> {
    pub index: NodeIndex,
    pub name: String,
    pub answer: Result<T, Error>,
}

/// The replies of several nodes to one request, with the nodes' names.
#[derive(Debug)]
pub struct Answers<T> {
    pub answers: Vec<(String, T)>,
    /// The nodes that did not answer, with the reason.
    pub failures: Vec<(String, Error)>,
}

impl<T> Answers<T> {
    /// Fails if no node has answered.
    pub(crate) fn of(replies: Vec<NodeReply<T>>) -> Result<Self, AdminError> {
        let (mut answers, mut failures) = (Vec::new(), Vec::new());
        for NodeReply { name, answer, .. } in replies {
            match answer {
                Ok(answer) => answers.push((name, answer)),
                Err(error) => failures.push((name, error)),
            }
        }
        // Prefer a node's refusal, which explains more than another node being down.
        match failures.iter().min_by_key(|(_, error)| error.retryable()) {
            Some((_, error)) if answers.is_empty() => Err(error.clone().into()),
            Some(_) | None => Ok(Self { answers, failures }),
        }
    }
}

impl ClusterConnection {
    /// Like [`Self::nodes`], with an error for an unknown name.
    pub fn find_nodes(&self, names: &[String]) -> Result<Vec<NodeIndex>, AdminError> {
        self.nodes(names).map_err(|name| AdminError::unknown_node(&name))
    }

    /// Resolves node names. With no names, returns all nodes of the ring that are neither gone nor force-removed. An
    /// unknown name is returned as the error. A node that rejoined without its data has a suffixed name in the ring
    /// (such as `n1.2`), and is also found by its configured name.
    pub fn nodes(&self, names: &[String]) -> Result<Vec<NodeIndex>, String> {
        let present = self.present();
        if names.is_empty() {
            return Ok(present);
        }
        let layout = self.layout();
        let fit = |index: &NodeIndex, name: &str| {
            let member = layout.member(*index)?;
            let is_active = member.state == MemberState::Active;
            match member.name == name {
                true => Some((is_active, true)),
                false => (is_active && is_later_name(&member.name, name)).then_some((true, false)),
            }
        };
        let find = |name: &String| {
            let named = present.iter().filter_map(|index| Some((fit(index, name)?, *index)));
            named.max_by_key(|(fit, _)| *fit).map(|(_, index)| index)
        };
        names.iter().map(|name| find(name).ok_or_else(|| name.clone())).collect()
    }

    pub async fn repair_status(&self, nodes: &[NodeIndex]) -> Vec<NodeReply<RepairStatus>> {
        self.ask(nodes, async |node| node.repair_status().await).await
    }

    /// One node, for requests to it alone.
    pub fn node(&self, index: NodeIndex) -> quorate::Node {
        self.client.node(index)
    }

    /// One node, for a request that it passes on to all others.
    pub fn node_with_long_timeout(&self, index: NodeIndex) -> quorate::Node {
        self.client.node(index).timeout(self.timeout.max(TIMEOUT_MIN))
    }

    /// Asks all of these nodes at once.
    pub async fn ask<T>(
        &self,
        nodes: &[NodeIndex],
        question: impl AsyncFn(quorate::Node) -> Result<T, Error>,
    ) -> Vec<NodeReply<T>> {
        let layout = self.layout();
        let asked = nodes.iter().map(|index| {
            let answering = question(self.client.node(*index));
            let name = layout.member(*index).map_or_else(|| "?".to_owned(), |member| member.name.clone());
            async move { NodeReply { index: *index, name, answer: answering.await } }
        });
        join_all(asked).await
    }
}

/// The minimum timeout of cluster-wide requests, for which the node queries all others or commits a layout. A longer
/// `--timeout` overrides it.
const TIMEOUT_MIN: Duration = Duration::from_secs(10);

/// The delay before a hedged request to the next node: a little less than a node's own timeout for unresponsive peers.
const HEDGE_AFTER: Duration = Duration::from_secs(1);

/// The extra hedging delay per member. The node queries all members, and every hedged request adds as much load.
const HEDGE_PER_MEMBER: Duration = Duration::from_millis(1);

/// How long a lock-out waits for a ring change. The acceptors end an abandoned one within 20 seconds.
const LOCK_OUT_WAIT: Duration = Duration::from_secs(30);

/// The pause between its attempts, each of which asks all nodes for their status.
const LOCK_OUT_PAUSE: Duration = Duration::from_secs(2);

/// Why no node answered a request that any node can answer.
#[derive(Debug)]
pub struct RingRequestError {
    error: AdminError,
    /// Whether one of the nodes that were asked may have executed it.
    pub maybe_applied: bool,
}

impl ClusterConnection {
    pub async fn staging(&self) -> Result<StagedPlan, RingRequestError> {
        self.ask_in_turn(async |node| node.plan().await).await
    }

    /// The partitions that move to and from these nodes.
    pub async fn transfers(&self, nodes: &[NodeIndex]) -> Vec<NodeReply<Transfers>> {
        self.ask(nodes, async |node| node.transfers().await).await
    }

    /// The nodes that can still be asked: neither gone nor force-removed, and not known by the last overview to have
    /// finished leaving ([`ClusterConnection::refresh_overview`]).
    pub fn present(&self) -> Vec<NodeIndex> {
        let layout = self.layout();
        let seen = self.last_overview.lock().clone();
        // An overview of another layout says nothing about this one.
        let nodes = seen.filter(|seen| seen.epoch == layout.epoch).map(|seen| seen.nodes).unwrap_or_default();
        let may_answer = |state| matches!(state, MemberState::Active | MemberState::Leaving);
        let is_over = |id| nodes.iter().any(|node| node.id == id && node.is_gone());
        let all = (0..).map(NodeIndex).zip(&layout.members);
        let present = all.filter(|(_, member)| may_answer(member.state) && !is_over(member.id));
        present.map(|(index, _)| index).collect()
    }

    /// The state of the cluster as one of its nodes sees it, and how many partitions lack owners without each of these
    /// sets of nodes. `None` if no node answers that supports the request.
    pub async fn overview(&self, absent: &[Vec<NodeId>]) -> Option<ClusterOverview> {
        let overview = self.ask_hedged(async |node| node.overview(absent.to_vec()).await).await?;
        self.layout_since(overview.epoch).await;
        *self.last_overview.lock() = Some(overview.clone());
        Some(overview)
    }

    /// Updates the overview if nodes are leaving, so that those that have finished are not asked any more; to be called
    /// before a request to all nodes.
    pub async fn refresh_overview(&self) {
        if self.layout().members.iter().any(|member| member.state == MemberState::Leaving) {
            self.overview(&[]).await;
        }
    }

    /// The nodes that were replaced, do not answer, and have not reported that they handed over everything, as of the
    /// last overview.
    pub fn replaced(&self) -> Vec<NodeId> {
        let seen = self.last_overview.lock();
        let nodes = seen.iter().flat_map(|seen| &seen.nodes);
        let replaced = nodes.filter(|node| node.departure == Some(Departure::Replaced) && node.is_gone());
        replaced.map(|node| node.id).collect()
    }

    /// Whether a node has left or was replaced, as of the last overview.
    pub fn has_departed(&self, index: NodeIndex) -> bool {
        let id = self.layout().member(index).map(|member| member.id);
        let seen = self.last_overview.lock();
        seen.iter().flat_map(|seen| &seen.nodes).any(|node| Some(node.id) == id && node.departure.is_some())
    }

    /// Like `has_departed`, but false for nodes that are being replaced, whose data may still be needed.
    pub(crate) fn has_left(&self, index: NodeIndex) -> bool {
        self.has_departed(index)
            && self.layout().member(index).is_some_and(|member| !self.with_successors().contains(&member.id))
    }

    /// The nodes whose place others have taken or are taking, as of the last overview.
    pub fn with_successors(&self) -> Vec<NodeId> {
        let seen = self.last_overview.lock();
        let nodes = seen.iter().flat_map(|seen| &seen.nodes);
        let is_replaced = |node: &&NodeOverview| match node.departure {
            Some(Departure::Replaced | Departure::Rejected) => true,
            Some(Departure::Left) | None => false,
        };
        nodes.filter(is_replaced).map(|node| node.id).collect()
    }

    /// Makes all nodes reject the data of a replaced node; returns those that did not confirm it.
    pub async fn lock_out(&self, node: NodeId) -> Vec<NodeReply<()>> {
        let started = Instant::now();
        // One node goes first, because only a node that lacks the lock-out asks the acceptors. That fails while they decide
        // a ring change, or if the node has missed one.
        for index in self.asked().into_iter().cycle() {
            let first = self.node_with_long_timeout(index);
            let failed = self.failures(&[index], async |_| first.forget(node).await).await;
            let Some(NodeReply { answer: Err(error), .. }) = failed.first() else {
                // The plan's survey spreads the lock-out. A node that misses it asks the acceptors itself.
                _ = first.plan().await;
                break;
            };
            if !error.retryable() || started.elapsed() >= LOCK_OUT_WAIT {
                return failed;
            }
            sleep(LOCK_OUT_PAUSE).await;
            self.refresh_overview().await;
            // A node that has failed meanwhile may share the only copies of a write with the replaced one.
            let silent = self.failures(&self.present(), async |other| other.status().await.map(drop)).await;
            if !silent.is_empty() {
                return silent;
            }
        }
        self.failures(&self.present(), async |other| other.forget(node).await).await
    }

    async fn failures(
        &self,
        nodes: &[NodeIndex],
        question: impl AsyncFn(quorate::Node) -> Result<(), Error>,
    ) -> Vec<NodeReply<()>> {
        self.ask(nodes, question).await.into_iter().filter(|reply| reply.answer.is_err()).collect()
    }

    /// Makes a node reject new operations, or accept them again; returns how many are still in flight there.
    pub async fn drain(&self, node: NodeIndex, undo: bool) -> Result<u64, Error> {
        let node = self.client.node(node);
        if undo { node.undrain().await } else { node.drain().await }
    }

    /// The nodes in the order in which they are asked: first those that the operator named, by their addresses in the
    /// ring.
    fn asked(&self) -> Vec<NodeIndex> {
        let (layout, mut asked) = (self.layout(), self.present());
        let is_named = |index: &NodeIndex| {
            layout
                .member(*index)
                .is_some_and(|member| member.addresses.iter().any(|address| self.endpoints.contains(address)))
        };
        asked.sort_by_key(|index| !is_named(index));
        asked
    }

    /// The staged changes, from the first node that answers: for a command that shows more than these, and must not
    /// wait long for a node that hangs.
    pub async fn staging_hedged(&self) -> Option<StagedPlan> {
        self.ask_hedged(async |node| node.plan().await).await
    }

    /// Asks one node, another one soon after, and so on until one answers: for requests that change nothing.
    pub(crate) async fn ask_hedged<T>(&self, question: impl AsyncFn(quorate::Node) -> Result<T, Error>) -> Option<T> {
        let (mut waiting, mut asked) = (self.asked().into_iter(), FuturesUnordered::new());
        let hedge_after = HEDGE_AFTER + HEDGE_PER_MEMBER * waiting.len() as u32;
        loop {
            match waiting.next() {
                Some(index) => asked.push(question(self.node_with_long_timeout(index))),
                None if asked.is_empty() => return None,
                None => {}
            }
            tokio::select! {
                Some(answer) = asked.next() => if let Ok(answer) = answer { return Some(answer) },
                () = sleep(hedge_after), if waiting.len() > 0 => {}
            }
        }
    }

    /// Asks one node after the other until one answers. All of these requests may be repeated: staging and clearing are
    /// idempotent, and a commit names what it commits. If no node answers and one may have begun, the failure says so.
    pub async fn ask_in_turn<T>(
        &self,
        question: impl AsyncFn(quorate::Node) -> Result<T, Error>,
    ) -> Result<T, RingRequestError> {
        let (mut last, mut maybe_applied) = (None, false);
        for index in self.asked() {
            let error = match question(self.node_with_long_timeout(index)).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            // A node that received the request and did not answer may have executed it.
            maybe_applied |= error.maybe_applied() || matches!(error.code(), "timeout" | "connection_lost");
            let is_final = !error.retryable();
            // Prefer a node's answer, which explains more than another node being down.
            if is_final || last.is_none() || !matches!(error, Error::Connection(_)) {
                last = Some(error);
            }
            if is_final {
                break;
            }
        }
        let no_node = || AdminError::failed("the ring has no node to send the request to; nothing was sent");
        let error = last.map_or_else(|| no_node().next("quorate ring show"), |error| classify(&error, maybe_applied));
        Err(RingRequestError { error, maybe_applied })
    }
}

impl From<RingRequestError> for AdminError {
    fn from(failed: RingRequestError) -> Self {
        match failed.error.kind {
            ErrorKind::MaybeApplied => failed.error.next("quorate ring plan shows what is staged now"),
            _ if failed.error.code == "unsupported" => failed.error.next("quorate upgrade status"),
            _ => failed.error,
        }
    }
}
