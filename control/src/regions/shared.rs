//! Replicates users, settings and bucket properties between regions. Users and settings merge as they do between nodes.
//! Bucket properties are decided in the primary region, and the other rings copy them into their own layouts.

use std::{collections::BTreeMap, rc::Rc};

use dynamo::{
    layout::{BucketProperties, ConflictRule, Layout},
    operation::{ErrorCode, Failure},
};
use xxhash_rust::xxh3::xxh3_128;

use super::{
    Codec, Host, Link, LinkReport, Membership, Phase, Replicator, Reply, Request, RingInfo,
    changes::check_present,
    tasks::{join, join_all},
    unavailable, unexpected,
};

/// The maximum number of buckets that are changed concurrently, so that they can share an epoch.
const BUCKETS_IN_FLIGHT: usize = 64;

/// Half of a command's timeout.
const QUEUES_WAIT_MS: u64 = 5_000;

impl<H: Host> Replicator<H> {
    /// Changes a bucket's properties in all regions. Returns whether they differed, once the primary and this ring have
    /// applied them.
    pub async fn set_bucket(
        self: &Rc<Self>,
        name: String,
        before: BucketProperties,
        after: BucketProperties,
    ) -> Result<bool, Failure> {
        let known = self.membership()?;
        known.role().check_open()?;
        let request = Request::SetBucket { name: name.clone(), before, after: after.clone() };
        let reply = self.ask_region(known.list.primary, request).await?;
        if known.me != known.list.primary {
            self.overwrite_bucket(name, after).await.map_err(Failure::after_another)?;
        }
        Ok(reply == Reply::Changed(true))
    }

    /// Fails unless the bucket has these properties in the primary. Changes nothing.
    pub async fn confirm_bucket(self: &Rc<Self>, name: String, properties: BucketProperties) -> Result<(), Failure> {
        let request = Request::SetBucket { name, before: properties.clone(), after: properties };
        self.ask_region(self.membership()?.list.primary, request).await.map(drop)
    }

    pub(super) async fn set_bucket_as_primary(
        self: &Rc<Self>,
        name: String,
        mut before: BucketProperties,
        after: BucketProperties,
    ) -> Result<Reply, Failure> {
        let known = self.membership()?;
        if !known.role().decides {
            return Err(unavailable("a region is being promoted; nothing was done. Try again"));
        }
        known.list.regions.iter().try_for_each(|region| region.check_bucket(&name, &after))?;
        // A region that is unaware of the change would accept writes that no majority has decided.
        if after.conflict_rule == ConflictRule::Strong {
            let current = self.host.ring().newest().bucket(&name);
            // After an interrupted attempt, the bucket may be strong only in the caller's region.
            if before.conflict_rule == ConflictRule::Strong && current.conflict_rule != ConflictRule::Strong {
                before = current.clone();
            }
            if current != before && current != after {
                let message = format!("the properties of {name} were changed concurrently; nothing was done");
                return Err(Failure::new(ErrorCode::Conflict, message));
            }
            // The other regions made the bucket strong first, and copy the remaining properties. Repeating the change
            // only confirms it.
            if current.conflict_rule != ConflictRule::Strong || current == after {
                self.make_strong_elsewhere(&known, &name, &after).await?;
            }
            if current.conflict_rule != ConflictRule::Strong {
                self.await_queues().await.map_err(|failure| {
                    unavailable(format!("the bucket is not strong yet, because {}", failure.message)).after_another()
                })?;
            }
        }
        let is_changed = self.host.set_bucket(&name, before, after).await?;
        // A new primary may not have copied the change, and this ring would then revert it.
        if !self.membership()?.role().decides {
            return Err(unavailable("a region was promoted during the change. Try again").after_another());
        }
        Ok(Reply::Changed(is_changed))
    }

    async fn make_strong_elsewhere(
        self: &Rc<Self>,
        known: &Membership,
        name: &str,
        properties: &BucketProperties,
    ) -> Result<(), Failure> {
        let failed = |failure: Failure| {
            unavailable(format!("making a bucket strong needs every region ({}). Try again", failure.message))
        };
        // An absent node would make the change fail after its ring has committed it.
        for (region, report) in self.survey(&known.others().map(|region| region.id).collect::<Vec<_>>()).await {
            check_present(known.list.name(region), &report.map_err(failed)?)?;
        }
        let request = Request::MakeStrong { name: name.into(), properties: properties.clone() };
        let replies = join_all(known.others().map(|region| self.ask_ring(region, request.clone()))).await;
        replies.into_iter().find_map(Result::err).map_or(Ok(()), |failure| Err(failed(failure).after_another()))
    }

    /// Waits for the writes that the other regions have yet to send here, which a change of a conflict rule must not
    /// miss.
    pub async fn await_queues(self: &Rc<Self>) -> Result<(), Failure> {
        let Some(known) = self.host.membership() else { return Ok(()) };
        let (began, mut waiting): (_, Vec<_>) = (self.host.now(), known.others().map(|region| region.id).collect());
        while let Some(region) = waiting.first() {
            let waited_ms = self.host.now().since(began);
            if waited_ms > QUEUES_WAIT_MS {
                return Err(unavailable(format!("region {} is lagging. Try again", known.list.name(*region))));
            }
            self.host.sleep(waited_ms / 4 + 1).await;
            let is_flushed = |link: &LinkReport| link.dirty_partitions == 0 && link.queue_age_ms <= waited_ms;
            let mut reports = self.survey(&waiting).await;
            reports.retain(|(_, report)| !report.as_ref().is_ok_and(|it| it.link(known.me).is_some_and(is_flushed)));
            waiting = reports.into_iter().map(|(region, _)| region).collect();
        }
        Ok(())
    }

    pub(super) async fn overwrite_bucket(&self, name: String, properties: BucketProperties) -> Result<Reply, Failure> {
        let before = self.host.ring().newest().bucket(&name);
        self.host.set_bucket(&name, before, properties).await.map(Reply::Changed)
    }

    /// The hashes of the shared tables and of the bucket properties.
    pub(super) fn shared_hashes(&self) -> (u128, u128) {
        (xxh3_128(&self.host.tables().encode()), xxh3_128(&buckets_of(self.host.ring().newest()).encode()))
    }

    pub(super) fn shared(&self, tables: u128, buckets: u128) -> Reply {
        let (ring, own) = (self.host.ring(), self.shared_hashes());
        Reply::Shared {
            ring: RingInfo::of(ring.newest()),
            tables: (own.0 != tables).then(|| self.host.tables()),
            buckets: (own.1 != buckets).then(|| buckets_of(ring.newest())),
        }
    }

    /// On the ring's leader, copies the shared state of a region, forever.
    pub(super) async fn follow_shared(self: &Rc<Self>, link: &Link) {
        let mut newest_epoch = 0;
        loop {
            let is_due = self.is_leader() && link.error.borrow().is_none();
            let result = if is_due { self.copy_shared(link, &mut newest_epoch).await } else { Ok(()) };
            link.shared_error.replace(result.err().map(|failure| failure.message.to_string()));
            self.pause(self.config.tick_ms).await;
        }
    }

    async fn copy_shared(self: &Rc<Self>, link: &Link, newest_epoch: &mut u64) -> Result<(), Failure> {
        // Read before the call, so that a reply can't undo a change that was made while it was in flight.
        let (own, (tables, buckets)) = (self.host.ring(), self.shared_hashes());
        let reply = self.ask_region(link.region, Request::Shared { tables, buckets }).await?;
        let (Reply::Shared { ring, tables, buckets }, known) = (reply, self.membership()?) else {
            return Err(unexpected());
        };
        if let Some(tables) = tables {
            self.host.merge_tables(tables).await?;
        }
        *newest_epoch = ring.epoch.max(*newest_epoch);
        let is_source = known.list.primary == link.region && ring.epoch == *newest_epoch;
        // The lost primary may have made a bucket strong in some regions only.
        let is_recovering = known.list.phase(known.me) == Some(Phase::Recovering);
        if let Some(buckets) = buckets.filter(|_| is_source || is_recovering) {
            self.copy_buckets(own.newest(), buckets, is_recovering).await?;
        }
        self.refresh_ring(link.region, ring).await
    }

    async fn copy_buckets(
        &self,
        own: &Layout,
        source: Vec<(String, BucketProperties)>,
        only_strong: bool,
    ) -> Result<(), Failure> {
        let defaults = own.buckets.keys().map(|name| (name.clone(), BucketProperties::default()));
        let mut wanted: BTreeMap<String, BucketProperties> = defaults.chain(source).collect();
        wanted.retain(|name, after| {
            own.bucket(name) != *after && (after.conflict_rule == ConflictRule::Strong || !only_strong)
        });
        let change = async |(name, after): (String, BucketProperties)| {
            if own.is_strong(&name) && after.conflict_rule != ConflictRule::Strong {
                return Err(unavailable(format!(
                    "bucket {name} is not strong in the primary region yet; if this lasts, run `quorate bucket set \
                     {name} --conflict-rule strong`"
                )));
            }
            let changed = self.host.set_bucket(&name, own.bucket(&name), after).await;
            changed.map(drop).map_err(|failure| unavailable(format!("bucket {name}: {}", failure.message)))
        };
        join(BUCKETS_IN_FLIGHT, wanted.into_iter().map(change)).await.into_iter().collect()
    }
}

fn buckets_of(layout: &Layout) -> Vec<(String, BucketProperties)> {
    layout.buckets.clone().into_iter().filter(|(_, properties)| *properties != BucketProperties::default()).collect()
}
