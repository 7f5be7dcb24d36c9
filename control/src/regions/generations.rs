//! Detects a region that was started from old copies of its data directories. Its nodes agree with each other, so only
//! another region, here called the *witness*, can detect the rollback (`docs/design/regions.md`).
//!
//! A region keeps an increasing counter, its *generation*, for each witness. It stores each new generation on its own
//! Paxos acceptors first, and then on those of the witness. Before a process replicates with a region, it verifies that
//! its own ring has the generation which that region has stored. Only a verified process starts a generation, so an old
//! copy can't catch up, however long it runs.

use std::rc::Rc;

use dynamo::{
    bug::{self, Bug},
    ident::NodeId,
    layout::NodeIndex,
    operation::Failure,
    quorum::majority,
    settings::Settings,
};

use super::{
    Codec, Host, Link, RegionId, Replicator, Reply, Request, Target,
    codec::structure,
    tasks::{Pending, join_all, race},
    unavailable, unexpected,
};

/// About this many nodes of a busy ring start a generation in each tick. Each costs the acceptors a flush.
const STARTS_PER_TICK: u64 = 2;

/// How long an old copy keeps answering the other nodes of its ring, so that they reach the same verdict.
const EXIT_DELAY_TICKS: u64 = 4;

const SEAL_SETTING: &str = "regions.sealed";

/// An epoch that no acceptor refuses as sealed, for reads that do not rely on a majority.
pub(super) const ANY_EPOCH: u64 = u64::MAX;

/// Identifies the generation counter of one region for one witness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Series {
    lineage: u64,
    region: RegionId,
    witness: RegionId,
}

/// A generation counter's value. It merges by maximum, so sending the default value is a pure read.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Generation {
    pub(super) number: u64,
    /// Whether a node was rejected for lacking this generation. This only explains the outage to operators.
    is_lost: bool,
    /// At the witness: the nodes of the region that had stored it.
    holders: Vec<NodeId>,
}

structure!(Series { lineage, region, witness });
structure!(Generation { number, is_lost, holders });

impl Generation {
    pub(super) fn numbered(number: u64) -> Self {
        Self { number, ..Self::default() }
    }
}

impl Series {
    /// A counter of this ring that has no witness.
    pub(super) const fn local(id: u64) -> Self {
        Self { lineage: id, region: RegionId(0), witness: RegionId(0) }
    }

    fn setting(self) -> String {
        format!("regions.{:x}.{:x}.{:x}", self.lineage, self.region.0, self.witness.0)
    }
}

/// Makes a node refuse generations and votes up to this epoch, because their acceptors are being replaced.
pub fn seal(settings: &mut Settings, epoch: u64) {
    settings.set_versioned(SEAL_SETTING, epoch.to_le_bytes().to_vec(), epoch);
}

/// The latest sealed epoch, or 0 if there is none.
pub fn sealed_epoch(settings: &Settings) -> u64 {
    settings.get(SEAL_SETTING).and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_le_bytes)
}

/// Whether the settings have a list of regions, a vote on one, or a generation.
pub fn has_region_state(settings: &Settings) -> bool {
    settings.under("regions").count() > usize::from(settings.get(SEAL_SETTING).is_some())
}

impl<H: Host> Replicator<H> {
    /// Whether this process may replicate with a region.
    pub(super) fn is_verified(&self, link: &Link) -> bool {
        link.is_verified.get() || bug::is_on(Bug::OldRegionReplicates)
    }

    /// Fails unless this ring has the generation that a region has witnessed.
    pub(super) async fn verify(self: &Rc<Self>, link: &Link) -> Result<(), Failure> {
        if self.is_verified(link) {
            return Ok(());
        }
        let (series, _) = self.series(link.region)?;
        let witnessed = self.ask_witness(series, Generation::default()).await;
        self.find_generation(series, witnessed.map_err(|failure| Failure { maybe_applied: false, ..failure })?).await?;
        link.is_verified.set(true);
        Ok(())
    }

    /// A node may just have missed a generation. Only a node that once stored it and now lacks it proves that its
    /// directory is an old copy.
    async fn find_generation(self: &Rc<Self>, series: Series, witnessed: Generation) -> Result<(), Failure> {
        if self.generation(series).number >= witnessed.number {
            return Ok(());
        }
        let (ring, holders) = (self.host.ring(), &witnessed.holders);
        let mut nodes: Vec<_> = holders.iter().filter_map(|id| ring.newest().index_of(*id)).collect();
        nodes.extend(&ring.newest().electors);
        nodes.sort_unstable();
        nodes.dedup();
        let (found, mut lacking) = self.merge_on(&nodes, ANY_EPOCH, series, &Generation::default()).await;
        if found.number >= witnessed.number {
            return Ok(());
        }
        lacking.retain(|id| holders.contains(id));
        let known = self.membership()?;
        let (name, witness) = (known.list.name(series.region), known.list.name(series.witness));
        if !lacking.contains(&self.host.sender().id) && lacking.len() < majority(holders.len(), 0) {
            return Err(unavailable(format!(
                "region {name} may run on old copies of its data directories: no node that responds has the state \
                 that region {witness} has seen. Start its other nodes. {}",
                advice(name)
            )));
        }
        let failure = unavailable(format!(
            "a data directory in region {name} is an old copy: region {witness} has seen generation {}, and the copy \
             has only {}. It could bring back deleted keys, so nothing was replicated. If only this node was \
             restored, replace it. {}",
            witnessed.number,
            found.number,
            advice(name)
        ));
        let is_holder = |id| holders.contains(id);
        let ticks = if ring.newest().members.iter().all(|it| is_holder(&it.id)) { 0 } else { EXIT_DELAY_TICKS };
        let (this, reason) = (Rc::clone(self), failure.clone());
        self.spawn(async move {
            let _ = this.ask_witness(series, Generation { is_lost: true, ..witnessed }).await;
            this.host.sleep(ticks * this.config.tick_ms).await;
            this.host.stop_as_old_copy(&reason);
        });
        Err(failure)
    }

    /// What to add to the error of a call to a region whose nodes were rejected.
    pub(super) fn old_copy_note(&self, region: RegionId, name: &str) -> Option<String> {
        let is_lost = self.generation(self.series(region).ok()?.1).is_lost;
        is_lost.then(|| format!(". A node there has started from an old copy of its data directory. {}", advice(name)))
    }

    /// Starts a generation after this process has started, and while records are replicated, forever.
    pub(super) async fn keep_generations(self: &Rc<Self>, link: &Link) {
        let is_among = |nodes: &[NodeIndex]| self.host.me().is_some_and(|me| nodes.contains(&me));
        let mut acceptors = self.host.ring().newest().electors.clone();
        let mut is_due = is_among(&acceptors);
        loop {
            let ring = self.host.ring();
            let layout = ring.newest();
            if acceptors != layout.electors {
                acceptors.clone_from(&layout.electors);
                is_due |= is_among(&acceptors);
            }
            is_due |= link.has_traffic.get() && self.host.random() % (layout.members.len() as u64) < STARTS_PER_TICK;
            if is_due && link.error.borrow().is_none() {
                link.has_traffic.set(false);
                is_due = self.start_generation(link).await.is_err();
            }
            let was_down = link.error.borrow().is_some();
            let reconnected = link.ready.until(|| was_down && link.error.borrow().is_none());
            race(reconnected, self.host.sleep(self.config.tick_ms)).await;
        }
    }

    /// Makes every other region detect the copies of this one that were taken until now.
    pub(super) async fn outdate_copies(self: &Rc<Self>) -> Result<(), Failure> {
        join_all(self.links().iter().map(|link| self.start_generation(link))).await.into_iter().collect()
    }

    async fn start_generation(self: &Rc<Self>, link: &Link) -> Result<(), Failure> {
        self.verify(link).await?;
        let (series, _) = self.series(link.region)?;
        let (latest, _) = self.merge_on_acceptors(series, &Generation::default()).await?;
        let next = Generation::numbered(latest.number + 1);
        let (_, holders) = self.merge_on_acceptors(series, &next).await?;
        let witnessed = self.ask_witness(series, Generation { holders, ..next }).await?;
        if witnessed.number > latest.number + 1
            && witnessed.number > self.merge_on_acceptors(series, &Generation::default()).await?.0.number
        {
            tracing::warn!(
                target: "server::regions",
                "this region's acceptors lack a generation that was witnessed; its holders may have been lost"
            );
            self.merge_on_acceptors(series, &Generation::numbered(witnessed.number)).await?;
            return Err(unavailable("the region had to catch up with its witness"));
        }
        Ok(())
    }

    /// This region's series for another one, and the reverse.
    fn series(&self, other: RegionId) -> Result<(Series, Series), Failure> {
        let known = self.membership()?;
        let series = |region, witness| Series { lineage: known.list.lineage, region, witness };
        Ok((series(known.me, other), series(other, known.me)))
    }

    async fn ask_witness(self: &Rc<Self>, series: Series, generation: Generation) -> Result<Generation, Failure> {
        let known = self.membership()?;
        let region = known.list.region(series.witness).ok_or_else(|| unavailable("the region was removed"))?;
        let reply = Box::pin(self.send(Target::Region(region), Request::Witness(series, generation))).await;
        // The gateway may be cut off from its own ring.
        let reply = reply.inspect_err(|_| self.host.change_gateway(region.id))?;
        if let Reply::Generation(latest) = reply { Ok(latest) } else { Err(unexpected()) }
    }

    /// Serves [`Request::Witness`].
    pub(super) async fn witness(self: &Rc<Self>, series: Series, generation: Generation) -> Result<Reply, Failure> {
        Ok(Reply::Generation(self.merge_on_acceptors(series, &generation).await?.0))
    }

    pub(super) async fn merge_on_acceptors(
        self: &Rc<Self>,
        series: Series,
        generation: &Generation,
    ) -> Result<(Generation, Vec<NodeId>), Failure> {
        let ring = self.host.ring();
        let acceptors = &ring.newest().electors;
        let (latest, responders) = self.merge_on(acceptors, ring.epoch(), series, generation).await;
        if responders.len() < majority(acceptors.len(), 0) {
            return Err(unavailable(
                "a region's acceptors are changing, or no majority responded; see `quorate status` there",
            ));
        }
        Ok((latest, responders))
    }

    /// Returns the latest generation and the nodes that responded. Waits for a majority, and for all that are up.
    async fn merge_on(
        self: &Rc<Self>,
        nodes: &[NodeIndex],
        epoch: u64,
        series: Series,
        generation: &Generation,
    ) -> (Generation, Vec<NodeId>) {
        let ask =
            async |node| (node, self.ask_node(node, Request::Generation(series, generation.clone(), epoch)).await);
        let (mut calls, mut waiting) = (Pending::new(nodes.iter().copied().map(ask)), nodes.to_vec());
        let (mut latest, mut responders) = (self.generation(series), Vec::new());
        while (responders.len() < majority(nodes.len(), 0) || waiting.iter().any(|node| self.is_up(*node)))
            && let Some((node, reply)) = calls.next().await
        {
            waiting.retain(|other| *other != node);
            if let Ok(Reply::Generation(stored)) = reply {
                latest = latest.max(stored);
                responders.extend(self.host.ring().newest().member(node).map(|member| member.id));
            }
        }
        responders.sort_unstable();
        (latest, responders)
    }

    /// Serves [`Request::Generation`].
    pub(super) async fn merge_generation(
        &self,
        series: Series,
        generation: Generation,
        epoch: u64,
    ) -> Result<Reply, Failure> {
        let is_sealed = || epoch <= sealed_epoch(&self.host.settings());
        if generation > self.generation(series) && !is_sealed() {
            let mut settings = Settings::default();
            settings.set_versioned(&series.setting(), generation.encode(), generation.number);
            self.host.merge_settings(settings).await?;
        }
        // After the write, because a handover that has overtaken it lacks the generation.
        if is_sealed() {
            return Err(unavailable("the acceptors are changing"));
        }
        Ok(Reply::Generation(self.generation(series)))
    }

    pub(super) fn generation(&self, series: Series) -> Generation {
        let settings = self.host.settings();
        settings.get(&series.setting()).and_then(|bytes| Generation::decode(bytes).ok()).unwrap_or_default()
    }
}

fn advice(name: &str) -> String {
    format!(
        "If the region was restored, start it on its latest directories. If they are lost, run `quorate region remove \
         {name} --allow-data-loss` in another region, and add it again with empty directories"
    )
}
