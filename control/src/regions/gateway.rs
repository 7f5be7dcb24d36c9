//! The *gateway* role of a node: it executes another region's queries on the owners in this ring, so that the other
//! region needs neither this ring's layout nor routes to its nodes.
//!
//! Like an operation at `quorum`, a query needs a majority of the owners. While a partition moves, it needs a majority
//! of each active set of owners, and it starts again if an owner knows of newer sets. It uses no fallbacks and creates
//! no versions, and what it writes is never streamed on to other regions.

use std::{collections::BTreeMap, rc::Rc};

use dynamo::{
    bug::{self, Bug},
    layout::{NodeIndex, View},
    merkle::UNREADABLE,
    operation::Failure,
    quorum::{CONFIGURATIONS_MAX, majority},
    ring::Ring,
    watch::late_writes,
};

use super::{
    Answer, Host, ImportTag, Query, RegionId, Replicator, Reply, Request,
    message::Budget,
    queue::merge_records,
    tasks::{Guard, Pending},
    unavailable, unexpected,
};

/// The same limit on attempts as a coordinator has.
const ATTEMPTS_MAX: usize = 2 * CONFIGURATIONS_MAX;

/// The answers to a batch of queries, in query order.
#[derive(Debug, Default)]
pub(super) struct Answers {
    pub(super) answers: Vec<Answer>,
    pub(super) epoch: u64,
    pub(super) floor_clock: u64,
}

/// Counts the owners' responses to one attempt of one query.
struct Tally {
    view: View,
    /// The owners of each active configuration, and how many more of them must answer.
    quorums: Vec<(Vec<NodeIndex>, usize)>,
    /// The owners that the view does not include yet. Only they can report a newer view once the earlier ones are gone.
    successors: Vec<NodeIndex>,
    merged: Option<Answer>,
    failure: Option<Failure>,
}

impl<H: Host> Replicator<H> {
    /// Executes queries in a region, in as many calls as their size and that of the answers require.
    pub(super) async fn query(
        self: &Rc<Self>,
        region: RegionId,
        queries: &[Query],
        needs_all: bool,
    ) -> Result<Answers, Failure> {
        let mut all = Answers::default();
        while all.answers.len() < queries.len() {
            let part = self.query_first(region, &queries[all.answers.len()..], needs_all).await?;
            all.answers.extend(part.answers);
            (all.epoch, all.floor_clock) = (all.epoch.max(part.epoch), all.floor_clock.max(part.floor_clock));
        }
        Ok(all)
    }

    /// Executes as many leading queries as fit in a single call, and at least one.
    pub(super) async fn query_first(
        self: &Rc<Self>,
        region: RegionId,
        queries: &[Query],
        needs_all: bool,
    ) -> Result<Answers, Failure> {
        let mut budget = Budget::default();
        let queries: Vec<Query> = queries.iter().take_while(|query| budget.take(query.bytes())).cloned().collect();
        let count = queries.len();
        match self.ask_region(region, Request::Records { queries, needs_all }).await? {
            Reply::Answers { mut answers, epoch, floor_clock } if answers.len() == count => {
                answers.truncate(answers.iter().position(|answer| *answer == Answer::Deferred).unwrap_or(count));
                if answers.is_empty() { Err(unexpected()) } else { Ok(Answers { answers, epoch, floor_clock }) }
            }
            _ => Err(unexpected()),
        }
    }

    /// With a `token`, imports are sent only while it is valid.
    pub(super) async fn ask_owners(
        self: &Rc<Self>,
        queries: Vec<Query>,
        needs_all: bool,
        token: Option<u64>,
    ) -> Result<Reply, Failure> {
        let imports = queries.iter().any(Query::is_import);
        let guard = imports.then(|| self.in_flight.begin());
        let _write = imports.then(|| self.host.begin_write());
        let mut result = Answers { answers: vec![Answer::Deferred; queries.len()], ..Answers::default() };
        let refusals = self.announce_late_imports(&queries).await;
        let mut open: Vec<usize> = (0..queries.len()).filter(|at| !refusals.contains_key(at)).collect();
        refusals.into_iter().for_each(|(at, answer)| result.answers[at] = answer);
        for _ in 0..ATTEMPTS_MAX {
            if !open.is_empty() {
                let (ring, tag) = (self.host.ring(), self.tag());
                if imports && self.has_import_fence() && token.is_some_and(|token| token != self.token_for(tag, &ring))
                {
                    return Ok(Reply::NeedsToken);
                }
                self.attempt((&ring, tag), &queries, &open, needs_all, &mut result, guard.clone()).await;
                open.retain(|at| matches!(result.answers[*at], Answer::Stale(_)));
            }
        }
        let Answers { mut answers, epoch, floor_clock } = result;
        open.into_iter().for_each(|at| answers[at] = Answer::Failed(unavailable("the ring keeps changing")));
        let mut budget = Budget::default();
        answers.iter_mut().filter(|answer| !budget.take(answer.bytes())).for_each(|answer| *answer = Answer::Deferred);
        Ok(Reply::Answers { answers, epoch, floor_clock })
    }

    /// [Announces](dynamo::watch::Announcement) the late imports. Returns the answers to those that must not be sent,
    /// because no majority knows of them.
    async fn announce_late_imports(self: &Rc<Self>, queries: &[Query]) -> BTreeMap<usize, Answer> {
        let now_ms = self.host.wall_ms();
        let late = queries.iter().enumerate().filter_map(|(at, query)| {
            let Query::Import(key, record) = query else { return None };
            Some((at, Query::Announce(*key, late_writes(key, record, now_ms)?)))
        });
        let (places, late): (Vec<usize>, Vec<Query>) = late.unzip();
        if late.is_empty() {
            return BTreeMap::new();
        }
        let answers = match Box::pin(self.ask_owners(late, false, None)).await {
            Ok(Reply::Answers { answers, .. }) => answers,
            other => vec![Answer::Failed(other.err().unwrap_or_else(unexpected)); places.len()],
        };
        places.into_iter().zip(answers).filter(|(_, answer)| *answer != Answer::Flag(true)).collect()
    }

    /// Answers the `open` queries. Those that have to start again get [`Answer::Stale`].
    async fn attempt(
        self: &Rc<Self>,
        (ring, tag): (&Ring, ImportTag),
        queries: &[Query],
        open: &[usize],
        needs_all: bool,
        result: &mut Answers,
        guard: Option<Rc<Guard>>,
    ) {
        let (mut tallies, mut by_owner) = (BTreeMap::new(), BTreeMap::<NodeIndex, Vec<usize>>::new());
        for &at in open {
            match self.begin_tally(ring, &queries[at], needs_all) {
                Ok(tally) => {
                    tally.owners(|node| self.is_up(node)).for_each(|node| by_owner.entry(node).or_default().push(at));
                    tallies.insert(at, tally);
                }
                Err(answer) => result.answers[at] = answer,
            }
        }
        let mut calls = Pending::new(by_owner.into_iter().map(|(node, places)| {
            let queries =
                places.iter().map(|at| (tallies[at].view, tallies[at].query_for(node, &queries[*at]))).collect();
            let (this, sender) = (Rc::clone(self), self.host.sender());
            let request = match tag.fence {
                0 => Request::Replica { sender, queries },
                _ => Request::Tagged { tag, sender, queries },
            };
            async move { (node, places, this.ask_owner(node, request).await) }
        }));
        while !tallies.is_empty()
            && let Some((node, places, reply)) = calls.next().await
        {
            let answers = match reply {
                Ok(Reply::Answers { answers, epoch, floor_clock }) => {
                    (result.epoch, result.floor_clock) = (result.epoch.max(epoch), result.floor_clock.max(floor_clock));
                    answers
                }
                Ok(Reply::Fenced(_)) => {
                    for (at, tally) in places.iter().filter_map(|at| tallies.remove_entry(at)) {
                        result.answers[at] = Answer::Stale(tally.view);
                    }
                    continue;
                }
                other => vec![Answer::Failed(other.err().unwrap_or_else(unexpected)); places.len()],
            };
            for (at, answer) in places.into_iter().zip(answers) {
                let Some(answer) = tallies.get_mut(&at).and_then(|tally| tally.count(node, answer)) else { continue };
                let Some(Tally { view, .. }) = tallies.remove(&at) else { continue };
                result.answers[at] = self.conclude(ring, view, &queries[at], answer);
            }
        }
        for (at, Tally { failure, .. }) in tallies {
            let why = failure.map_or("they are down".into(), |failure| failure.message);
            result.answers[at] = Answer::Failed(unavailable(format!("too few owners answered ({why})")));
        }
        // The remaining owners still get their copies.
        self.spawn(async move {
            while calls.next().await.is_some() {}
            drop(guard);
        });
    }

    async fn ask_owner(self: &Rc<Self>, node: NodeIndex, request: Request) -> Result<Reply, Failure> {
        let reply = self.ask_node(node, request).await?;
        if let Reply::Fenced(fence) = reply {
            self.store_import_fence(fence).await?;
        }
        Ok(reply)
    }

    fn begin_tally(&self, ring: &Ring, query: &Query, needs_all: bool) -> Result<Tally, Answer> {
        let (layout, id) = (ring.newest(), query.key().id());
        if matches!(query, Query::Sum(range) | Query::Keys(range) if range.bits < layout.partition_bits) {
            return Err(Answer::Split);
        }
        let (epoch, views) = &mut *self.views.borrow_mut();
        if std::mem::replace(epoch, layout.epoch) != layout.epoch {
            views.clear();
        }
        let partition = layout.partition(&id);
        if matches!(query, Query::Confirm(..))
            && self.has_import_fence()
            && !layout.owners(partition).all(|it| self.is_up(it))
        {
            return Err(Answer::OwnerAbsent);
        }
        let view = views.get(&partition).copied().unwrap_or_else(|| layout.view(partition));
        let Some(configurations) = ring.configurations(&id, &view) else { return Err(self.behind(view.hi)) };
        let is_new = |node: &NodeIndex| configurations.iter().all(|it| !it.owners.contains(node));
        let successors =
            layout.owners(partition).filter(|node| is_new(node) && !ring.is_force_removed(*node)).collect();
        let quorums = configurations.into_iter().map(|mut configuration| {
            let all = configuration.owners.len();
            configuration.owners.retain(|node| !ring.is_force_removed(*node));
            let present = configuration.owners.len();
            let need = match needs_all {
                true => present,
                false if !query.is_import() && bug::is_on(Bug::PassAsksOneOwner) => 1,
                false => majority(present, all - present),
            };
            (configuration.owners, need)
        });
        Ok(Tally { view, quorums: quorums.collect(), successors, merged: None, failure: None })
    }

    fn conclude(&self, ring: &Ring, view: View, query: &Query, answer: Answer) -> Answer {
        match (query, answer) {
            (_, Answer::Stale(newer)) if newer.bits != view.bits => self.behind(ring.epoch() + 1),
            (_, Answer::Stale(newer)) => {
                let (epoch, views) = &mut *self.views.borrow_mut();
                if *epoch == ring.epoch() {
                    let known = views.entry(view.prefix).or_insert(view);
                    *known = known.join(&newer);
                }
                Answer::Stale(newer)
            }
            (Query::Confirm(..), _) if view != ring.newest().settled_view(view.prefix) => Answer::Flag(false),
            (_, answer) => answer,
        }
    }

    fn behind(&self, epoch: u64) -> Answer {
        self.host.fetch_layout(epoch);
        Answer::Failed(unavailable("the gateway is still fetching a layout"))
    }
}

impl Tally {
    /// The owners to ask. Those that seem to be down are asked only if there is no quorum without them.
    fn owners(&self, is_up: impl Fn(NodeIndex) -> bool) -> impl Iterator<Item = NodeIndex> {
        let mut nodes: Vec<_> = self.successors.iter().copied().filter(|node| is_up(*node)).collect();
        for (owners, need) in &self.quorums {
            let has_quorum = owners.iter().filter(|node| is_up(**node)).count() >= *need;
            nodes.extend(owners.iter().filter(|node| !has_quorum || is_up(**node)));
        }
        nodes.sort_unstable();
        nodes.dedup();
        nodes.into_iter()
    }

    /// A successor only checks the view, so it gets a read with a short answer.
    fn query_for(&self, node: NodeIndex, query: &Query) -> Query {
        if self.successors.contains(&node) { Query::Expired(query.key(), 0) } else { query.clone() }
    }

    /// Counts an owner's answer. Returns the result of the attempt, once there is one.
    fn count(&mut self, node: NodeIndex, answer: Answer) -> Option<Answer> {
        match answer {
            _ if self.successors.contains(&node) && !matches!(answer, Answer::Stale(_)) => {}
            Answer::Failed(failure) => self.failure = Some(failure),
            Answer::Stale(view) if view.bits == self.view.bits && self.view.covers(&view) => {}
            Answer::Stale(_) | Answer::Split | Answer::Deferred | Answer::OwnerAbsent => return Some(answer),
            Answer::Sum { .. } | Answer::Keys(_) | Answer::Record(_) | Answer::Flag(_) => {
                self.merged = self.merged.take().into_iter().chain([answer]).reduce(merge);
                for (_, need) in self.quorums.iter_mut().filter(|(owners, _)| owners.contains(&node)) {
                    *need = need.saturating_sub(1);
                }
            }
        }
        self.merged.take_if(|_| self.quorums.iter().all(|(_, need)| *need == 0))
    }
}

fn merge(one: Answer, other: Answer) -> Answer {
    match (one, other) {
        (one, other) if one == other => one,
        (Answer::Flag(_), Answer::Flag(_)) => Answer::Flag(false),
        (Answer::Sum { sum: one, .. }, Answer::Sum { sum: other, .. }) => {
            Answer::Sum { sum: if one.count > other.count { one } else { other }, is_agreed: false }
        }
        (Answer::Keys(mut keys), Answer::Keys(others)) => {
            keys.extend(others);
            keys.sort_unstable();
            let agreed = keys.chunk_by(|one, other| one.0 == other.0).map(|copies| match copies {
                [one, other] if one == other => *one,
                _ => (copies[0].0, UNREADABLE),
            });
            Answer::Keys(agreed.collect())
        }
        (Answer::Record(Some(one)), Answer::Record(Some(other))) => match merge_records(&one, &other) {
            Ok(record) => Answer::Record(Some(record)),
            Err(error) => Answer::Failed(error.failure()),
        },
        (Answer::Record(one), Answer::Record(other)) => Answer::Record(one.or(other)),
        (one, _) => Answer::Failed(one.into_failure()),
    }
}
