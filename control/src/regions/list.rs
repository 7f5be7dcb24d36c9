//! The replicated list of regions: their names, addresses and roles, and any change in progress. Each version is
//! decided by Paxos in the primary region, and spreads with the calls between nodes.

use dynamo::{
    ident::NodeId,
    layout::{BucketProperties, Layout, MemberState},
    operation::Failure,
    region_role::RegionRole,
    settings::Settings,
};

use super::{
    Codec,
    codec::{structure, variants},
    invalid,
};

/// The maximum number of owners of a key across all regions, since a record can hold siblings from each. Changes that
/// exceed it are refused. But regions change their rings independently and can exceed it together, so nothing may rely
/// on this limit.
pub const OWNERS_MAX: usize = 30;

/// Addresses per region in the list: enough to find a live node.
const ADDRESSES_MAX: usize = 16;

/// The cluster setting that holds a ring's [`Membership`].
const SETTING: &str = "regions";

/// The amount that one takeover adds to [`RegionList::ballot_base`]. The list's format does not allow another field.
pub(super) const TAKEOVER_UNIT: u64 = 1 << 32;

/// Identifies a region by the version of the list that added it, so an ID is never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RegionId(pub u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionList {
    /// A random id that distinguishes these regions from others with the same secret, such as a restored copy.
    pub lineage: u64,
    pub version: u64,
    /// The version that last changed the regions, their roles or their acceptors, rather than only their addresses.
    pub term: u64,
    pub regions: Vec<Region>,
    /// The primary region, whose acceptors decide the next version.
    pub primary: RegionId,
    pub change: Option<Change>,
    /// The low half counts the epochs of earlier primaries, and the high half the takeovers since cluster version 4.
    pub ballot_base: u64,
    pub floor_clock: u64,
    /// The highest number of owners that a key had at the end of any earlier term.
    pub peak_owners: u8,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Region {
    pub id: RegionId,
    pub name: String,
    /// Addresses that an operator chose. They are tried before those of the ring's members.
    pub endpoints: Vec<String>,
    pub ring: RingInfo,
}

/// A summary of a recent layout.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RingInfo {
    pub id: u128,
    pub epoch: u64,
    pub replicas: u8,
    pub acceptors: Vec<NodeId>,
    pub addresses: Vec<String>,
}

/// The one change that is in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    pub region: RegionId,
    pub phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The region copies from all others, and refuses clients.
    Joining,
    /// The region refuses clients, and delivers its hints. Then it is `Leaving`.
    Draining,
    /// All other regions copy from every owner in this region.
    Leaving,
    /// The region catches up with the primary, to keep `Promoting` short.
    Preparing,
    /// No region decides strong keys. The region syncs from the primary, which makes the owners that it reads there
    /// store this list first.
    Promoting,
    /// The region has replaced a lost primary, and syncs from all other regions before it decides strong keys.
    Recovering,
}

/// What a ring knows of the regions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// Not in the list once this region is removed.
    pub me: RegionId,
    pub list: RegionList,
}

structure!(Membership { me, list });
structure!(RegionList { lineage, version, term, regions, primary, change, ballot_base, floor_clock, peak_owners });
structure!(Region { id, name, endpoints, ring });
structure!(RingInfo { id, epoch, replicas, acceptors, addresses });
structure!(Change { region, phase });
structure!(RegionId { 0 });
variants!(Phase { 0 Joining, 1 Draining, 2 Leaving, 3 Preparing, 4 Promoting, 5 Recovering });

impl RegionList {
    pub fn region(&self, id: RegionId) -> Option<&Region> {
        self.regions.iter().find(|region| region.id == id)
    }

    pub fn name(&self, id: RegionId) -> &str {
        self.region(id).map_or("(removed)", |region| &region.name)
    }

    pub(super) fn named(&self, name: &str) -> Result<&Region, Failure> {
        self.regions.iter().find(|region| region.name.eq_ignore_ascii_case(name)).ok_or_else(|| {
            let names: Vec<&str> = self.regions.iter().map(|region| &*region.name).collect();
            invalid(format!("there is no region {name:?} (the regions are {})", names.join(", ")))
        })
    }

    pub fn phase(&self, id: RegionId) -> Option<Phase> {
        self.change.filter(|change| change.region == id).map(|change| change.phase)
    }

    pub fn is_open(&self, id: RegionId) -> bool {
        self.region(id).is_some() && !matches!(self.phase(id), Some(Phase::Joining | Phase::Draining | Phase::Leaving))
    }

    /// The region that decides strong keys; none during a handover.
    pub fn decider(&self) -> Option<RegionId> {
        let is_paused = self.change.is_some_and(|change| matches!(change.phase, Phase::Promoting | Phase::Recovering));
        (!is_paused).then_some(self.primary)
    }

    /// Whether the change in progress waits for a pass that copies from `source` to `sink`.
    pub(super) fn awaits(&self, source: RegionId, sink: RegionId) -> bool {
        let is_awaited = |Change { region, phase }| match phase {
            Phase::Joining | Phase::Recovering => sink == region,
            Phase::Preparing | Phase::Promoting => sink == region && source == self.primary,
            Phase::Leaving => source == region,
            Phase::Draining => false,
        };
        source != sink && self.change.is_some_and(is_awaited)
    }

    pub(super) fn ballot_epochs(&self) -> u64 {
        self.ballot_base % TAKEOVER_UNIT
    }

    /// How many owners a key has over all regions.
    pub(super) fn owners(&self) -> u8 {
        self.regions.iter().map(|region| region.ring.replicas).fold(0, u8::saturating_add)
    }

    /// The next version, which begins a term.
    pub(super) fn with_change(&self, change: Option<Change>) -> Self {
        let peak_owners = self.peak_owners.max(self.owners());
        Self { version: self.version + 1, term: self.version + 1, change, peak_owners, ..self.clone() }
    }
}

impl Phase {
    pub fn word(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Draining => "draining",
            Self::Leaving => "leaving",
            Self::Preparing => "preparing",
            Self::Promoting => "promoting",
            Self::Recovering => "recovering",
        }
    }
}

impl Region {
    /// Fails if its ring can't have a bucket with these properties.
    pub(super) fn check_bucket(&self, bucket: &str, properties: &BucketProperties) -> Result<(), Failure> {
        let (name, replicas) = (&self.name, self.ring.replicas);
        if properties.r.max(properties.w) > replicas {
            return Err(invalid(format!(
                "bucket {bucket} needs more replicas than region {name} has (N = {replicas})"
            )));
        }
        Ok(())
    }
}

impl RingInfo {
    pub fn of(layout: &Layout) -> Self {
        let active = layout.members.iter().filter(|member| member.state == MemberState::Active);
        let stride = active.clone().count().div_ceil(ADDRESSES_MAX).max(1);
        Self {
            id: layout.cluster,
            epoch: layout.epoch,
            replicas: layout.replicas,
            acceptors: layout.acceptors().map(|member| member.id).collect(),
            addresses: active.step_by(stride).filter_map(|member| member.addresses.first().cloned()).collect(),
        }
    }
}

impl Membership {
    pub fn of(settings: &Settings) -> Option<Self> {
        let stored = settings.get(SETTING)?;
        // The last field, `peak_owners`, is optional.
        Self::decode(stored).or_else(|_| Self::decode(&[stored, &[0]].concat())).ok()
    }

    /// Adds it to the settings, where the highest version wins.
    pub fn store(&self, settings: &mut Settings) {
        settings.set_versioned(SETTING, self.encode(), self.list.version);
    }

    /// The regions that this one replicates with.
    pub fn others(&self) -> impl Iterator<Item = &Region> {
        let is_member = self.list.region(self.me).is_some();
        self.list.regions.iter().filter(move |region| is_member && region.id != self.me)
    }

    /// This ring's acceptors, as the list names them.
    pub(super) fn acceptors(&self) -> &[NodeId] {
        self.list.region(self.me).map_or(&[], |region| &region.ring.acceptors)
    }

    /// Whether this ring can have this many replicas within [`OWNERS_MAX`].
    pub fn allows_replicas(&self, replicas: u8) -> bool {
        self.others().map(|region| region.ring.replicas).chain([replicas]).map(usize::from).sum::<usize>() <= OWNERS_MAX
    }

    /// How many owners in other regions may have added siblings to a record. Those siblings outlive a removed region.
    pub fn remote_owners(&self) -> usize {
        let own = self.list.region(self.me).map_or(0, |region| region.ring.replicas);
        usize::from(self.list.owners().max(self.list.peak_owners) - own)
    }

    pub fn role(&self) -> RegionRole {
        let Self { me, list } = self;
        RegionRole {
            term: list.term,
            is_linked: list.regions.iter().any(|region| region.id != *me),
            is_open: list.is_open(*me),
            is_primary: list.primary == *me,
            decides: list.decider() == Some(*me),
            is_changing: list.change.is_some(),
            ballot_base: list.ballot_epochs(),
            takeovers: list.ballot_base / TAKEOVER_UNIT,
            floor_clock: list.floor_clock,
        }
    }
}
