//! Simulated clients that page through index queries and count their results, one query at a time. They read keys through
//! their engines. A query is abandoned when a read fails, or when too few owners answer several times.

use std::{
    cell::RefMut,
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    sync::Arc,
};

use bytes::Bytes;
use dynamo::{
    group::{self, Detail},
    ident::StoreKey,
    index::{
        page::{self, Page, Pager, Refusal},
        query::{Candidates, Coverage, Query},
    },
    layout::{Layout, Level},
    operation::{Address, Consistency, Operation, Outcome, Reply},
    range_read::Required,
};
use futures_util::{
    StreamExt,
    future::{Either, join, join_all, select},
    stream::FuturesUnordered,
};

use super::{
    Index,
    owner::{Answer, Owner},
    results::{Agreement, Results, get},
};
use crate::{
    documents::Conditions,
    invariant::Invariant,
    plan::IndexPlan,
    world::{Lent, World, executor::Promise, host::Handler, listing::GROUPS, queue::Event, ring::number},
};

/// How often the nodes are asked for one part of a page.
const ROUNDS_MAX: usize = 3;

/// How often a query is tried after faults have ended, and the pause in between. Clients avoid a node that did not answer
/// for up to half a minute.
const FINAL_ATTEMPTS_MAX: usize = 12;
const FINAL_PAUSE_MS: u64 = 4_000;

pub(super) struct QueryClient {
    world: Lent,
}

/// A query in progress.
struct Search {
    client: usize,
    index: Index,
    query: Query,
    /// Of its reads.
    consistency: Consistency,
    /// Whether it began while there were faults, and stops with the other clients.
    is_early: bool,
}

/// A matching entry, with its key and the values that were read.
type Match = (Bytes, (Address, Vec<Bytes>));

/// What a get of each entry's record would have returned, at which time, on the owners that have answered.
type Gets = BTreeMap<Bytes, (Outcome, u64)>;

enum Failed {
    Unavailable,
    Refused(Refusal),
}

impl QueryClient {
    pub(super) fn new(world: Lent) -> Self {
        Self { world }
    }

    /// Makes random queries and changes the definitions, until the other clients stop.
    pub(super) async fn run(&self, plan: IndexPlan) {
        let queries = async {
            while self.pause(plan.query_every_ms).await {
                let search = self.world().draw_search();
                if let Some((search, conditions)) = search {
                    _ = self.search(search, &conditions).await;
                }
            }
        };
        let changes = async {
            while let Some(mean_ms) = plan.change_every_ms
                && self.pause(mean_ms).await
            {
                self.world().change_index();
            }
        };
        join(queries, changes).await;
    }

    /// Requires that each index answers a query, after faults have ended.
    pub(super) async fn query_every_index(&self) {
        let indexes: Vec<Index> = self.world().indexing.wanted().cloned().collect();
        'indexes: for index in indexes {
            for _ in 0..FINAL_ATTEMPTS_MAX {
                let search = Search { client: 0, ..self.world().draw_search_of(index.clone()) };
                if !matches!(self.search(search, &Conditions::default()).await, Err(Failed::Unavailable)) {
                    continue 'indexes;
                }
                // A client that reaches none of its nodes asks its endpoints.
                let (office, client) = (self.last_office(), self.world().plan.nodes);
                office.into_iter().for_each(|office| self.world().serve_client_layout(office, client));
                self.sleep(1_000 * FINAL_PAUSE_MS).await;
            }
            let problem = || format!("{:?} can't be queried although all owners are well", index.definition);
            self.world().oracle.broken(Invariant::I42, problem);
        }
    }

    async fn search(&self, mut search: Search, conditions: &Conditions) -> Result<(), Failed> {
        conditions.restrict(search.index.shape(), &mut search.query);
        self.log(&search, || format!("begins {:?}", search.query));
        let mut results = self.world().begin_results(&search.index, &search.query, conditions);
        let ended = self.all_pages(&mut search, &mut results).await;
        if let Err(Failed::Refused(refusal)) = &ended {
            self.world().judge_refusal(refusal);
        }
        ended?;
        self.log(&search, || "has ended".to_owned());
        let missed = self.world().judge_completeness(&results);
        for missed in missed {
            let address = self.world().oracle.address(missed.0).clone();
            let reply = self.execute(&search, get(address, Consistency::default())).await?;
            self.world().judge_missed(&results, &missed, &reply.outcome);
        }
        Ok(())
    }

    async fn all_pages(&self, search: &mut Search, results: &mut Results) -> Result<(), Failed> {
        let (first, mut pager) = (search.query.clone(), Pager::new(&search.query));
        loop {
            let (matches, last) = self.part(search).await?;
            last.iter().for_each(|last| search.query.advance(last));
            let page = if search.is_counting() {
                Some(Page { results: matches, next: last })
            } else {
                pager.add(matches, last)
            };
            let Some(Page { results: matches, next }) = page else { continue };
            let (size, limit) = (matches.len(), first.range.limit);
            if !search.is_counting() && (size > limit || size < limit && next.is_some()) {
                self.world().oracle.broken(Invariant::I42, || format!("a page of {first:?} has {size} results"));
            }
            for (entry, (address, values)) in matches {
                self.world().judge_result(results, &entry, &address, &values);
            }
            let Some(cursor) = next else { return Ok(()) };
            if !search.is_counting() {
                search.query = first.clone();
                search.query.range.resume_after(&cursor);
            }
        }
    }

    /// Merges the nodes' lists, and returns the entries that match, and [`Candidates::last`].
    async fn part(&self, search: &Search) -> Result<(Vec<Match>, Option<Bytes>), Failed> {
        let (mut candidates, gets) = self.merge(search).await?;
        let last = candidates.last.clone();
        let read = async |(address, listed): (Address, Option<Box<Reply>>)| {
            let reply = match listed {
                Some(reply) => *reply,
                None => self.execute(search, get(address.clone(), search.consistency)).await?,
            };
            Ok((address.store_key, values_of(&reply.outcome)))
        };
        let reads = join_all(candidates.take_reads(search.is_counting()).into_iter().map(read)).await;
        let read: BTreeMap<StoreKey, Vec<Bytes>> = reads.into_iter().collect::<Result<_, Failed>>()?;
        let counted = candidates.entries.iter().filter(|(item, _)| search.is_counting() && item.digest != 0);
        let counted: BTreeSet<Bytes> = counted.map(|(item, _)| item.sort_key.clone()).collect();
        let visible = |address: &Address| read.get(&address.store_key).into_iter().flatten().map(|value| &value[..]);
        let matches = candidates.matches(search.is_counting(), visible).map_err(Failed::Refused)?;
        self.world().figures.sometimes.index_entries_counted += counted.len() as u64;
        let with_values = |(entry, address): (Bytes, Address)| {
            let values = match counted.contains(&entry) {
                true => gets.get(&entry).map(|(outcome, _)| values_of(outcome)),
                false => read.get(&address.store_key).cloned(),
            };
            (entry, (address, values.unwrap_or_default()))
        };
        Ok((matches.into_iter().map(with_values).collect(), last))
    }

    async fn merge(&self, search: &Search) -> Result<(Candidates, Gets), Failed> {
        for _ in 0..ROUNDS_MAX {
            if search.is_early && !self.world().are_clients_busy() {
                break;
            }
            if let Some(merged) = self.round(search).await {
                return Ok(merged);
            }
        }
        Err(Failed::Unavailable)
    }

    /// Asks all owners once, and judges the entries that they agree on as reads.
    async fn round(&self, search: &Search) -> Option<(Candidates, Gets)> {
        let layout = Layout::clone(self.world().clients[search.client].machine.layout());
        let (began_us, is_patient) = (self.now_us(), self.chance(300));
        let owners = search.query.partitions(&layout).flat_map(|partition| layout.owners(partition));
        let owners: BTreeSet<usize> = owners.filter_map(|owner| Some(number(layout.member(owner)?.id))).collect();
        let ask = async |owner| (owner, self.ask(search, owner, layout.epoch).await);
        let mut asked: FuturesUnordered<_> = owners.into_iter().map(ask).collect();
        let mut coverage =
            Coverage::new(&layout, Arc::clone(&search.index.definition), &search.query, Required::Majority);
        let (mut covering, mut gets) = (BTreeMap::<u32, BTreeSet<usize>>::new(), Gets::new());
        while (is_patient || !coverage.is_complete())
            && let Some((owner, answer)) = asked.next().await
        {
            let Some(Answer { listing, gets: mut own }) = answer else { continue };
            self.log(search, || format!("gets from n{owner} {listing:?}"));
            // The merge keeps the first digest, and any result. Owners' clocks may differ on what is visible.
            for item in &listing.list.items {
                if item.siblings == 0 || item.result.is_none() && gets.contains_key(&item.sort_key) {
                    own.remove(&item.sort_key);
                }
            }
            let covered = listing.covered.clone();
            if coverage.add(listing) {
                covered.into_iter().for_each(|partition| _ = covering.entry(partition).or_default().insert(owner));
                gets.extend(own);
            }
        }
        let candidates = coverage.is_complete().then(|| coverage.finish())?;
        for (item, address) in candidates.entries.iter().filter(|(item, _)| item.digest != 0) {
            let Some(listed) = gets.get(&item.sort_key) else {
                let problem = || format!("{item:?} needs no read, although no owner knows what a get returns");
                self.world().oracle.broken(Invariant::I42, problem);
                return None;
            };
            let owners = covering[&layout.partition(&address.store_key.id())].clone();
            let quorum = Consistency { level: Some(Level::Quorum), ..Consistency::default() };
            let lists = Agreement { layout: &layout, owners, began_us };
            self.world().judge_agreement(get(address.clone(), quorum), &lists, listed.clone());
        }
        Some((candidates, gets))
    }

    /// `None` if the node refuses, or does not answer in time.
    async fn ask(&self, search: &Search, node: usize, epoch: u64) -> Option<Answer> {
        let (definition, query) = (Arc::clone(&search.index.definition), search.query.clone());
        let (me, result) = (self.world().plan.nodes + search.client, Promise::new());
        let (awaited, timeout_ms) = (result.clone(), self.world().plan.limits.call_timeout_ms);
        let request = Handler::message(false, move |world, _| {
            world.spawn(node, async move |host| {
                let answer = Owner::new(host.clone()).answer(&definition, &query, epoch).await;
                let mut world = host.world();
                if world.nodes[node].ring.epoch() > epoch {
                    world.serve_client_layout(node, me);
                }
                world.send(node, me, 0, Handler::message(false, move |_, _| result.set(answer)));
            });
        });
        self.world().send(me, node, 0, request);
        match select(awaited, pin!(self.sleep(1_000 * timeout_ms))).await {
            Either::Left((answer, _)) => answer,
            Either::Right(_) => None,
        }
    }

    /// Reads a key through the client's engine, which has the oracle judge it.
    async fn execute(&self, search: &Search, get: Operation) -> Result<Reply, Failed> {
        let result = Promise::new();
        {
            let world = &mut *self.world();
            let token = world.submit_operation(search.client, get, false, world.plan.timeout_ms);
            world.clients[search.client].awaited.insert(token, result.clone());
            world.advance_client(search.client);
        }
        let reply = result.await.map_err(|_| Failed::Unavailable)?;
        if reply.receipt.stand_ins > 0 {
            self.world()
                .oracle
                .broken(Invariant::I42, || format!("a fallback takes part in a query's read: {reply:?}"));
        }
        Ok(reply)
    }

    /// Waits for a random time. Returns whether the other clients are still busy.
    async fn pause(&self, mean_ms: u64) -> bool {
        let pause_us = self.world().random.around(1_000 * mean_ms);
        self.sleep(pause_us).await;
        self.world().are_clients_busy()
    }

    async fn sleep(&self, duration_us: u64) {
        let (at_us, expired) = (self.now_us() + duration_us, Promise::new());
        let timer = Event::Timer { node: self.world().plan.nodes, expired: expired.clone() };
        self.world().queue.push(at_us, timer);
        expired.await;
    }

    fn log(&self, search: &Search, text: impl FnOnce() -> String) {
        let world = self.world();
        world.trace.line(world.now_us, || format!("c{}'s query {}", search.client, text()));
    }

    fn now_us(&self) -> u64 {
        self.world().now_us
    }

    fn chance(&self, share: u32) -> bool {
        self.world().random.chance(share)
    }

    fn last_office(&self) -> Option<usize> {
        self.world().last_office()
    }

    fn world(&self) -> RefMut<'_, World> {
        RefMut::map(self.world.borrow_mut(), |world| world.as_deref_mut().expect("a task is being polled"))
    }
}

impl Search {
    fn is_counting(&self) -> bool {
        self.query.range.detail == Detail::Digest
    }
}

impl World {
    fn are_clients_busy(&self) -> bool {
        self.has_active_faults && self.begun < self.plan.operations
    }

    fn draw_search(&mut self) -> Option<(Search, Conditions)> {
        let at = self.random.index(self.indexing.wanted().count());
        let index = self.indexing.wanted().nth(at)?.clone();
        let conditions = Conditions::draw(index.shape(), &mut self.random);
        Some((self.draw_search_of(index), conditions))
    }

    fn draw_search_of(&mut self, index: Index) -> Search {
        let (random, bucket) = (&mut self.random, index.definition.bucket.clone());
        let groups: Vec<_> = GROUPS.iter().filter(|(of, _)| *of == bucket).collect();
        let group = if index.shape().is_grouped { random.pick(&groups).1.into() } else { Bytes::new() };
        let limit = random.pick(&[1, 2, 3, 100]) + self.plan.keys / 10;
        let detail = if random.chance(300) { Detail::Digest } else { Detail::Values };
        let range = group::Query { bucket, group, reverse: random.chance(500), limit, detail, ..Default::default() };
        let level = page::level(*random.pick(&[None, Some(Level::Available), Some(Level::Quorum)]));
        Search {
            client: random.index(self.plan.clients),
            query: Query { index: index.definition.name.clone(), fields: 0, range },
            index,
            consistency: Consistency { level: (!self.plan.is_strong).then_some(level), ..Consistency::default() },
            is_early: self.has_active_faults,
        }
    }

    /// Only maps can't be indexed here.
    fn judge_refusal(&mut self, refusal: &Refusal) {
        self.figures.sometimes.index_refusals += 1;
        let is_typed = |address: &Address| self.oracle.kind(self.oracle.number(&address.store_key)).is_some();
        if !matches!(refusal, Refusal::Unindexable(address, _) if is_typed(address)) {
            self.oracle.broken(Invariant::I42, || format!("a query fails without a map: {refusal:?}"));
        }
    }
}

fn values_of(outcome: &Outcome) -> Vec<Bytes> {
    match outcome {
        Outcome::Found { siblings, .. } => siblings.iter().map(|sibling| sibling.value.clone()).collect(),
        Outcome::NotFound { .. } | Outcome::Stored { .. } | Outcome::Failed(_) => Vec::new(),
    }
}
