//! This node's copy of the list of regions ([`control::regions`]). It is stored in the cluster settings, and cached
//! here for threads that must not wait for the settings' lock.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst},
};

use control::{
    ClusterState,
    regions::{self, OWNERS_MAX},
};
use dynamo::{
    layout::NodeIndex,
    operation::{ErrorCode, Failure},
    region_role::{RegionRole, SETTING_TAKEOVERS},
    settings::Settings,
    staging::Change,
};
use tokio::sync::watch;

use super::Membership;

#[derive(Default)]
pub struct KnownRegions {
    pub known: watch::Sender<Option<Arc<regions::Membership>>>,
    term: AtomicU64,
    restored_takeovers: AtomicU64,
    is_closed: AtomicBool,
    remote_owners: AtomicUsize,
    /// The highest term (phase number in the history of region changes) that a member has reported.
    reported_term: AtomicU64,
    /// The last member that reported a later term than this node's.
    pub ahead: watch::Sender<Option<NodeIndex>>,
}

impl KnownRegions {
    pub(super) fn of(settings: &Settings) -> Self {
        let regions = Self::default();
        regions.publish(settings);
        regions
    }

    /// Publishes the list of regions in `settings`, which must already be durable.
    pub(super) fn publish(&self, settings: &Settings) {
        let restored = settings.get(SETTING_TAKEOVERS).and_then(|text| str::from_utf8(text).ok()?.parse::<u32>().ok());
        self.restored_takeovers.fetch_max(restored.map_or(0, u64::from), SeqCst);
        let Some(new) = regions::Membership::of(settings).filter(|new| self.get().as_deref() != Some(new)) else {
            return;
        };
        let list = &new.list;
        if list.term != self.term() {
            let change = list.change.map(|change| format!("{} is {}", list.name(change.region), change.phase.word()));
            tracing::info!(
                term = list.term,
                region = list.name(new.me),
                primary = list.name(list.primary),
                change,
                "regions"
            );
        }
        // Update under the lock, so that a thread sees the new list if and only if replies carry its term.
        self.known.send_modify(|known| {
            self.is_closed.store(!new.role().is_open, SeqCst);
            self.remote_owners.store(new.remote_owners(), SeqCst);
            self.term.store(new.list.term, SeqCst);
            *known = Some(Arc::new(new));
        });
    }

    pub fn get(&self) -> Option<Arc<regions::Membership>> {
        self.known.borrow().clone()
    }

    pub fn role(&self) -> RegionRole {
        let role = self.known.borrow().as_ref().map_or(RegionRole::STANDALONE, |known| known.role());
        RegionRole { takeovers: role.takeovers + self.restored_takeovers.load(SeqCst), ..role }
    }

    /// Rises whenever the role changes.
    pub(crate) fn role_version(&self) -> u64 {
        self.term() + self.restored_takeovers.load(SeqCst)
    }

    pub fn term(&self) -> u64 {
        self.term.load(SeqCst)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(SeqCst)
    }

    pub fn is_removed(&self) -> bool {
        self.get().is_some_and(|known| known.list.region(known.me).is_none())
    }

    pub(crate) fn remote_owners(&self) -> usize {
        self.remote_owners.load(SeqCst)
    }

    pub(crate) fn reported_term(&self) -> u64 {
        self.reported_term.load(SeqCst)
    }

    /// Takes the term in a member's reply. Returns whether it is later than this node's; then the list is fetched.
    pub(crate) fn note_term(&self, node: NodeIndex, term: u64) -> bool {
        let is_later = term > self.term();
        if is_later {
            self.reported_term.fetch_max(term, SeqCst);
            self.ahead.send_replace(Some(node));
        }
        is_later
    }

    /// Refuses what is only safe in a ring without other regions.
    pub fn check_unlinked(&self, advice: &str) -> Result<(), Failure> {
        let message = || format!("this cluster is one of several regions; nothing was done. {advice}");
        if self.role().is_linked { Err(Failure::new(ErrorCode::InvalidRequest, message())) } else { Ok(()) }
    }

    /// Refuses an operator's ring change that the other regions rule out.
    pub fn check_change(&self, change: &Change) -> Result<(), Failure> {
        match change {
            Change::Bucket { .. } => self.check_unlinked("Use `quorate bucket set`"),
            Change::Replicas(n) if self.get().is_some_and(|known| !known.allows_replicas(*n)) => {
                let message =
                    format!("all regions together may have at most {OWNERS_MAX} replicas of a key; nothing was done");
                Err(Failure::new(ErrorCode::InvalidRequest, message))
            }
            _ => Ok(()),
        }
    }
}

impl Membership {
    /// Blocks until it is durable.
    pub fn save_regions(&self, known: &regions::Membership) -> Result<(), Failure> {
        self.edit_settings(None, |settings| known.store(settings)).map(drop)
    }

    /// Refuses clients while this ring's data is incomplete, or no longer replicated.
    pub fn check_open(&self) -> Result<(), Failure> {
        if self.regions.is_closed() { self.regions.role().check_open() } else { self.check_not_restoring() }
    }

    /// Refuses to list or watch a strong bucket in a secondary region, whose copies may be stale or undecided.
    pub fn check_listable(&self, bucket: &str) -> Result<(), Failure> {
        let secondary = self.regions.get().filter(|known| {
            known.me != known.list.primary || known.list.phase(known.me) == Some(regions::Phase::Recovering)
        });
        let Some(known) = secondary.filter(|_| self.layout().is_strong(bucket)) else { return Ok(()) };
        let primary = known.list.name(known.list.primary);
        let message = format!(
            "a strong bucket can be scanned, listed, queried and watched only in the primary region, {primary}"
        );
        Err(Failure::new(ErrorCode::Unsupported, message))
    }
}
