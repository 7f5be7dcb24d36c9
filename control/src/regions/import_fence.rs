//! The *import fence*, which keeps a delayed record from another region from resurrecting data whose tombstone was
//! purged (`docs/design/reaping.md`, `tests/models/audit.pml`).
//!
//! Such a record, an *import*, enters the ring through any node, its *gateway*. The *audit* that precedes purging waits
//! only for a partition's *custodians*, so an unreachable gateway may still hold any record in memory.
//!
//! The import fence is a counter that works like a fencing token. A ring with custodians raises it before each audit
//! drain (the wait for operations in flight) that other regions rely on. A sender first obtains a token from the
//! gateway, and presents it with its imports. The gateway tags each import with the counter's value from when it issued
//! that token, and owners reject tags below their own value. So only the sender can resubmit a rejected import, and
//! audits do wait for senders, which are custodians.
//!
//! In a ring whose audits have always needed every node, the counter is 0 and none of this applies.

use std::rc::Rc;

use dynamo::{custody::Custody, ident::StoreKey, operation::Failure, reap, ring::Ring};

use super::{
    Codec, Generation, Host, Query, RegionId, Replicator, Reply, Series, codec::structure, generations::ANY_EPOCH,
    unavailable,
};

/// An import fence is reserved on a majority of the acceptors before any node has it, so the next one exceeds all tags.
const RESERVED: Series = Series::local(0);
const PUBLISHED: Series = Series::local(1);

/// The import fence of a node that has drained before any was raised.
const FIRST: u64 = 1;

/// A gateway's state at the time it issued a token. A gateway with an old term may have admitted a removed node or
/// region.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ImportTag {
    pub(super) fence: u64,
    term: u64,
}

structure!(ImportTag { fence, term });

impl<H: Host> Replicator<H> {
    /// Whether this ring's audits proceed without absent nodes.
    pub(super) fn tolerates_absence(&self) -> bool {
        let Some(known) = self.host.membership().filter(|known| known.role().is_linked) else { return false };
        reap::custody_term(self.host.ring().newest(), &self.host.settings(), known.role()).is_some()
    }

    /// A node without an import fence was never cleared, so every audit waits for it.
    pub(super) fn has_import_fence(&self) -> bool {
        self.import_fence.get() > 0
    }

    pub(super) fn load_import_fence(&self) {
        self.import_fence.set(self.generation(PUBLISHED).number);
    }

    /// Chooses the import fence that the next drain stores. Returns whether this ring needs one.
    pub(super) async fn raise_import_fence(self: &Rc<Self>) -> Result<bool, Failure> {
        if !self.has_import_fence() && !self.tolerates_absence() {
            return Ok(false);
        }
        let (latest, _) = self.merge_on_acceptors(RESERVED, &Generation::default()).await?;
        let next = Generation::numbered(latest.number.max(FIRST) + 1);
        self.merge_on_acceptors(RESERVED, &next).await?;
        self.merge_on_acceptors(PUBLISHED, &next).await.map(|_| true)
    }

    pub(super) async fn fetch_import_fence(self: &Rc<Self>) -> Result<(), Failure> {
        if !self.tolerates_absence() {
            return Ok(());
        }
        let (latest, _) = self.merge_on_acceptors(PUBLISHED, &Generation::default()).await?;
        self.store_import_fence(latest.number.max(FIRST)).await
    }

    /// Stores the fence. It must be durable, because a gateway can outlive an owner's restart.
    pub(super) async fn store_import_fence(&self, fence: u64) -> Result<(), Failure> {
        self.merge_generation(PUBLISHED, Generation::numbered(fence), ANY_EPOCH).await?;
        self.import_fence.update(|own| own.max(fence));
        Ok(())
    }

    pub(super) fn tag(&self) -> ImportTag {
        ImportTag { fence: self.import_fence.get(), term: self.term() }
    }

    pub(super) fn passes_import_fence(&self, tag: ImportTag) -> bool {
        !self.has_import_fence() || tag.fence >= self.import_fence.get() && tag.term >= self.term()
    }

    pub(super) fn token(&self) -> u64 {
        self.token_for(self.tag(), &self.host.ring())
    }

    /// The token also depends on the epoch, because the owners in a later layout may lack the import fence.
    pub(super) fn token_for(&self, tag: ImportTag, ring: &Ring) -> u64 {
        match tag.fence {
            0 => self.token.get(),
            _ => xxhash_rust::xxh3::xxh3_64_with_seed(&(tag, ring.epoch()).encode(), self.token.get()),
        }
    }

    /// The only token with which this node may import keys that it fetches now; `None` if audits wait for it anyway.
    pub(super) fn pin(&self, sink: RegionId, keys: &[StoreKey]) -> Option<u64> {
        let custody = self.has_import_fence().then(|| Custody::of(&self.host.settings()))?;
        let (ring, me) = (self.host.ring(), self.host.me());
        let mut partitions: Vec<u32> = keys.iter().map(|key| ring.newest().partition(&key.id())).collect();
        partitions.dedup();
        let is_custodian = me.is_some_and(|me| partitions.iter().all(|at| custody.includes(ring.newest(), *at, me)));
        (!is_custodian).then(|| self.link(sink).map_or_else(|_| self.token(), |link| link.token.get()))
    }

    /// Serves [`super::Request::Pinned`].
    pub(super) async fn import_pinned(self: &Rc<Self>, token: u64, imports: Vec<Query>) -> Result<Reply, Failure> {
        if token == self.token() {
            let reply = self.ask_owners(imports, false, Some(token)).await?;
            if reply != Reply::NeedsToken {
                return Ok(reply);
            }
        }
        Err(unavailable("the records were delayed past a reaping audit, and must be read again"))
    }
}
