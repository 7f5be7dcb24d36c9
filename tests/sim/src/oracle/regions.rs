//! The correctness checker for multi-region runs. It tracks which nodes have stored each write, and which regions must
//! receive it. Checking the exact siblings of a record is left to the single-ring oracle, since merging is the same
//! everywhere.

use std::collections::BTreeMap;

use bytes::Bytes;
use control::regions::{Phase, Region, RegionList};
use dynamo::{
    crdt::{self, Kind, State, Value},
    hlc,
    ident::OpId,
    layout::Level,
    operation::{Address, Consistency, Outcome, Sibling},
    record,
    version::{Object, Version},
};

use super::{
    KeyNumber,
    history::History,
    sessions::Facts,
    strong::{Response, StrongHistory, parse},
};
use crate::{
    exemption::Exemption,
    figures::Sometimes,
    invariant::{Invariant, Violation},
    plan::{KeyKind, Plan, RINGS_MAX, Regions},
    world::WALL_MS,
};

/// The maximum number of updates of one key. Each is identified by one bit of a counter.
const UPDATES_MAX: usize = 60;

#[derive(Debug, Default)]
pub struct RegionOracle {
    pub now_us: u64,
    pub violation: Option<Violation>,
    pub seen: Sometimes,
    pub rings: Vec<RingHistory>,
    /// The lists of regions, by version.
    lists: BTreeMap<u64, RegionList>,
    keys: Vec<KeyHistory>,
    /// When a primary region was last destroyed.
    primary_lost_us: u64,
    /// The furthest that any clock has been ahead.
    skew_ms: u64,
    /// See [`Plan::clock_tolerance_ms`].
    tolerance_ms: u64,
    is_lww: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct RingHistory {
    pub added_us: Option<u64>,
    /// The first version of the region list in which this ring served clients.
    pub opened_version: Option<u64>,
    /// True if operators have accepted the loss of this ring's data.
    pub is_doomed: bool,
}

#[derive(Debug)]
struct KeyHistory {
    address: Address,
    kind: KeyKind,
    /// The versions created so far, if this is a plain key.
    minted: Vec<Minted>,
    calls: History,
    writes: BTreeMap<OpId, Acknowledgement>,
    touches: Vec<(Sibling, Acknowledgement)>,
    /// Of a counter or set, by bit.
    updates: Vec<UpdateStatus>,
    /// Of a strong key.
    strong: StrongHistory,
}

#[derive(Debug)]
struct Minted {
    version: Version,
    /// By ring: the nodes, as bits, that have stored it or a record that covers it.
    holders: [u32; RINGS_MAX],
    is_replaced: bool,
    /// A record that covered it was reaped.
    is_forgotten: bool,
    /// That record had replaced it, so it must never return.
    is_buried: bool,
}

#[derive(Clone, Copy, Debug)]
struct Acknowledgement {
    ring: usize,
    at_us: u64,
    is_quorum: bool,
    is_each_quorum: bool,
}

#[derive(Clone, Copy, Debug)]
enum UpdateStatus {
    Unknown,
    Denied,
    Acknowledged(Acknowledgement),
}

pub fn name_of(ring: usize) -> String {
    format!("r{ring}")
}

pub fn ring_of(region: &Region) -> usize {
    region.name[1..].parse().expect("regions are named after their rings")
}

impl RegionOracle {
    pub fn new(regions: &Regions, plan: &Plan) -> Self {
        let history = |key| {
            let (minted, writes, touches, updates, strong) = Default::default();
            let (address, kind) = (regions.address(key), regions.kind(key));
            KeyHistory { address, kind, calls: History::default(), minted, writes, touches, updates, strong }
        };
        let mut rings = vec![RingHistory::default(); regions.rings.len()];
        (rings[0].added_us, rings[0].opened_version) = (Some(0), Some(1));
        let skew_ms = regions.rings.iter().map(|ring| ring.skew_ms).max().unwrap_or(0);
        let (tolerance_ms, is_lww) = (plan.clock_tolerance_ms(), regions.is_lww);
        Self { rings, keys: (0..plan.keys).map(history).collect(), skew_ms, tolerance_ms, is_lww, ..Self::default() }
    }

    pub fn broken(&mut self, invariant: Invariant, what: String) {
        self.violation.get_or_insert(Violation { invariant, what, at_us: self.now_us });
    }

    /// The rings in the newest list.
    pub fn listed(&self) -> Vec<usize> {
        self.list().map_or_else(|| vec![0], |list| list.regions.iter().map(ring_of).collect())
    }

    pub fn primary(&self) -> usize {
        self.list().and_then(|list| list.region(list.primary)).map_or(0, ring_of)
    }

    /// The primary of each list so far.
    pub fn primaries(&self) -> Vec<usize> {
        self.lists.values().filter_map(|list| list.region(list.primary)).map(ring_of).collect()
    }

    pub fn term(&self) -> u64 {
        self.list().map_or(0, |list| list.term)
    }

    pub fn change(&self) -> Option<(usize, Phase)> {
        let change = self.list()?.change?;
        Some((ring_of(self.list()?.region(change.region)?), change.phase))
    }

    pub fn is_open(&self, ring: usize) -> bool {
        let is_open = |list: &RegionList| list.regions.iter().any(|it| ring_of(it) == ring && list.is_open(it.id));
        self.list().map_or(ring == 0, is_open)
    }

    pub fn list(&self) -> Option<&RegionList> {
        self.lists.values().next_back()
    }

    /// A node has learned of a list.
    pub fn decided(&mut self, list: &RegionList, majorities: &[u32]) {
        let (before, change, primary) = (self.listed(), self.change(), self.primary());
        if let Some(other) = self.lists.insert(list.version, list.clone()).filter(|other| other != list) {
            return self.broken(Invariant::I25, format!("both {other:?} and {list:?} were decided"));
        }
        let (after, is_takeover) = (self.listed(), !self.listed().contains(&primary));
        self.seen.region_takeovers += u64::from(is_takeover);
        self.seen.region_promotions += u64::from(!is_takeover && primary != self.primary());
        for ring in before.into_iter().filter(|ring| !after.contains(ring)) {
            // A takeover also drops a region whose join the survivors have not seen end.
            self.rings[ring].is_doomed |= is_takeover;
            if self.rings[ring].is_doomed {
                self.seen.region_losses += 1;
                continue;
            }
            self.seen.region_removals += u64::from(change == Some((ring, Phase::Leaving)));
            for &sink in &after {
                self.check_all_held(sink, majorities, "the removal of its region", |write| write.ring == ring);
            }
        }
        for ring in after {
            let added_us = *self.rings[ring].added_us.get_or_insert(self.now_us);
            if self.is_open(ring) && self.rings[ring].opened_version.is_none() {
                self.rings[ring].opened_version = Some(list.version);
                self.seen.region_joins += 1;
                let rings = self.rings.clone();
                self.check_all_held(ring, majorities, "joining", |write| {
                    write.is_each_quorum || write.is_quorum && write.at_us < added_us && !rings[write.ring].is_doomed
                });
            }
        }
    }

    /// All nodes of a ring have died. A primary takes with it the strong writes that it had not sent yet.
    pub fn destroyed(&mut self, ring: usize) {
        if ring == self.primary() {
            Exemption::LostPrimary.fire();
            self.primary_lost_us = self.now_us;
            self.keys.iter_mut().for_each(|key| key.strong.forget_results());
        }
    }

    /// A ring claims to have pulled a key from another, in a pass that began at this time or later.
    pub fn passed(&mut self, (source, sink): (usize, usize), key: KeyNumber, began_us: u64, majorities: &[u32]) {
        self.seen.region_passes += 1;
        let is_owed = |write: &Acknowledgement| write.ring == source && write.is_quorum && write.at_us < began_us;
        self.check_held(sink, key, majorities, "a pass", is_owed);
    }

    pub fn acknowledged(
        &mut self,
        ring: usize,
        (key, op_id): (KeyNumber, OpId),
        level: Consistency,
        majorities: &[u32],
    ) {
        let write = self.acknowledgement(ring, level);
        self.keys[key].writes.insert(op_id, write);
        self.seen.region_each_quorum += u64::from(write.is_each_quorum);
        for sink in self.listed() {
            if write.is_each_quorum && self.is_open(sink) {
                self.check_held(sink, key, majorities, "its acknowledgement", |it| {
                    it.at_us == write.at_us && it.is_each_quorum
                });
            }
        }
    }

    fn acknowledgement(&self, ring: usize, level: Consistency) -> Acknowledgement {
        let is_each_quorum = level.is_each_quorum() && self.listed().contains(&ring);
        Acknowledgement { ring, at_us: self.now_us, is_quorum: level.level == Some(Level::Quorum), is_each_quorum }
    }

    fn check_all_held(
        &mut self,
        ring: usize,
        majorities: &[u32],
        when: &str,
        is_owed: impl Fn(&Acknowledgement) -> bool,
    ) {
        (0..self.keys.len()).for_each(|key| self.check_held(ring, key, majorities, when, &is_owed));
    }

    /// A majority in the ring must have stored each write of the key that it is owed.
    fn check_held(
        &mut self,
        ring: usize,
        key: KeyNumber,
        majorities: &[u32],
        when: &str,
        is_owed: impl Fn(&Acknowledgement) -> bool,
    ) {
        let is_held = |minted: &Minted| minted.holders[ring].count_ones() >= majorities[ring];
        if let Some((op_id, write)) = self.keys[key].missing(is_owed, is_held) {
            let invariant = if write.is_each_quorum { Invariant::I24 } else { Invariant::I23 };
            self.broken(invariant, format!("r{ring} lacks {op_id:?} of key {key} after {when}: {write:?}"));
        }
    }

    /// A read at `quorum` has returned.
    pub fn read(&mut self, ring: usize, key: KeyNumber, began_us: u64, siblings: &[Sibling]) {
        let is_owed = |write: &Acknowledgement| {
            write.at_us < began_us
                && (write.is_quorum && write.ring == ring || write.is_each_quorum && self.is_open(ring))
        };
        let is_shown = |Minted { version, is_replaced, .. }: &Minted| {
            let is_returned = version.content.bytes().is_none_or(|value| siblings.iter().any(|it| it.value == value));
            is_returned || *is_replaced || self.has_lost(key, version, siblings) || self.may_have_expired(version)
        };
        if let Some((op_id, write)) = self.keys[key].missing(is_owed, is_shown) {
            self.broken(Invariant::I7, format!("a read in r{ring} misses {op_id:?} of key {key}: {write:?}"));
        }
        if self.is_lww && siblings.len() > 1 {
            self.broken(Invariant::I4, format!("a read in r{ring} shows siblings of the `lww` key {key}"));
        }
    }

    /// Whether a read of an `lww` key shows a later write, or nothing because a later one is a delete or has expired.
    fn has_lost(&self, key: KeyNumber, version: &Version, shown: &[Sibling]) -> bool {
        let mut later = self.keys[key].minted.iter().map(|it| &it.version).filter(|it| outranks(it, version));
        self.is_lww
            && later.any(|winner| match shown.first() {
                Some(sibling) => winner.content.bytes() == Some(&sibling.value),
                None => winner.content.bytes().is_none() || self.may_have_expired(winner),
            })
    }

    /// An audit has released a record's pins, or dropped the values that its winner hides.
    pub fn collapsed(&mut self, key: KeyNumber, before: &Bytes, after: &Bytes) {
        let Some((before, after)) = self.keys[key].plain(before).zip(self.keys[key].plain(after)) else { return };
        for dropped in before.versions.iter().filter(|it| after.versions.iter().all(|kept| kept.dot != it.dot)) {
            if !(self.is_lww && after.versions.iter().any(|winner| outranks(winner, dropped))) {
                self.broken(Invariant::I1, format!("an audit drops {dropped:?} of key {key}, which nothing hides"));
            }
            self.keys[key].calls.reaped();
            self.keys[key].minted.iter_mut().for_each(|it| it.is_replaced |= it.version.dot == dropped.dot);
        }
    }

    /// A touch at `quorum` has returned.
    pub fn touched(&mut self, ring: usize, key: KeyNumber, siblings: &[Sibling]) {
        let touch = self.acknowledgement(ring, Consistency::default());
        self.seen.region_touches += u64::from(siblings.iter().any(|sibling| sibling.expires != 0));
        self.keys[key].touches.extend(siblings.iter().map(|sibling| (sibling.clone(), touch)));
    }

    pub fn minted(&mut self, key: KeyNumber, record: &Bytes) {
        let history = &mut self.keys[key];
        let Some(object) = history.plain(record) else { return };
        history.minted.iter_mut().for_each(|minted| minted.is_replaced |= minted.is_replaced_in(&object));
        history.calls.observe(&object);
        for version in object.versions {
            if history.minted.iter().all(|minted| minted.version.dot != version.dot) {
                history.calls.minted(&version.op_id, self.now_us);
                let (holders, is_replaced, is_forgotten, is_buried) = Default::default();
                history.minted.push(Minted { version, holders, is_replaced, is_forgotten, is_buried });
            }
        }
    }

    pub fn committed(&mut self, (ring, node): (usize, usize), key: KeyNumber, record: &Bytes) {
        let Some(object) = self.keys[key].plain(record) else {
            let versions = record::decode_of(&self.keys[key].address, record).unwrap_or_default().versions;
            if let Some(live) = versions.iter().find(|it| it.is_stripped() && !self.may_have_expired(it)) {
                self.broken(Invariant::I16, format!("r{ring} strips {live:?} of key {key}, which is live"));
            }
            return;
        };
        self.keys[key].calls.observe(&object);
        for minted in self.keys[key].minted.iter_mut().filter(|minted| object.context.covers(minted.version.dot)) {
            minted.holders[ring] |= 1 << node;
        }
        for Version { dot, op_id, .. } in object.live() {
            let (invariant, problem) = match self.keys[key].minted.iter().find(|minted| minted.version.dot == *dot) {
                None => (Invariant::I2, "no coordinator has minted"),
                Some(minted) if minted.is_buried && self.listed().contains(&ring) => {
                    (Invariant::I3, "was deleted and reaped")
                }
                Some(_) => continue,
            };
            self.broken(
                invariant,
                format!("r{ring} n{node} stores {op_id:?} of key {key} as {dot:?}, which {problem}"),
            );
        }
    }

    /// A replica has reaped a record, or has stripped it to `after`.
    pub fn removed(&mut self, ring: usize, key: KeyNumber, before: &Bytes, after: Option<&Bytes>) {
        let listed = self.listed();
        let Some(before) = self.keys[key].plain(before).filter(|_| listed.contains(&ring)) else { return };
        let (after, now) = (after.and_then(|after| self.keys[key].plain(after)), self.latest_clock(self.now_us));
        for version in before.live().filter(|version| after.iter().all(|after| !after.versions.contains(version))) {
            let extends = |(sibling, touch): &(Sibling, Acknowledgement)| {
                let is_timely =
                    !version.is_expired(self.latest_clock(touch.at_us)) && !self.rings[touch.ring].is_doomed;
                let is_stale_copy = after.is_some() && version.expires < sibling.expires;
                is_timely
                    && sibling.clock == version.clock
                    && sibling.expires > now
                    && !Exemption::StaleCopyStripped.excuses(is_stale_copy)
            };
            let is_replaced = self.keys[key].minted.iter().any(|it| it.version.dot == version.dot && it.is_replaced);
            if !self.may_have_expired(version) || !is_replaced && self.keys[key].touches.iter().any(extends) {
                self.broken(Invariant::I16, format!("r{ring} removes {version:?} of key {key}, which is live"));
            }
        }
        if after.is_some() {
            self.seen.region_stripped += u64::from(listed.len() > 1);
            return;
        }
        self.keys[key].calls.reaped();
        self.seen.region_reaped += u64::from(listed.len() > 1);
        // A record may cover what was reaped before, without having replaced it.
        for minted in self.keys[key].minted.iter_mut().filter(|minted| !minted.is_forgotten) {
            minted.is_forgotten = before.context.covers(minted.version.dot);
            minted.is_buried = minted.is_replaced_in(&before);
        }
    }

    pub fn session_facts(&self, key: KeyNumber, is_disturbed: bool) -> Facts {
        let kept = self.keys[key].minted.iter().filter(|minted| !minted.is_forgotten);
        let loss = self.rings.iter().any(|ring| ring.is_doomed).then_some(Exemption::LostRegion);
        Facts { versions: kept.map(|it| (it.version.dot, it.version.clock)).collect(), is_disturbed, loss }
    }

    pub fn clock_jumped(&mut self, offset_ms: i64) {
        self.skew_ms = self.skew_ms.max(offset_ms.try_into().unwrap_or(0));
    }

    fn may_have_expired(&self, version: &Version) -> bool {
        version.is_expired(hlc::clock_of(WALL_MS + self.now_us / 1_000 + self.tolerance_ms + 1))
            || Exemption::FastClock.excuses(version.is_expired(self.latest_clock(self.now_us)))
    }

    fn latest_clock(&self, at_us: u64) -> u64 {
        hlc::clock_of(WALL_MS + at_us / 1_000 + self.skew_ms + self.tolerance_ms + 1)
    }

    pub fn client_history(&mut self, key: KeyNumber) -> &mut History {
        &mut self.keys[key].calls
    }

    pub fn strong(&mut self, key: KeyNumber) -> &mut StrongHistory {
        &mut self.keys[key].strong
    }

    pub fn strong_ended(&mut self, key: KeyNumber, (call, began_us): (usize, u64), outcome: &Outcome) {
        let response = match outcome {
            Outcome::Failed(failure) if !failure.maybe_applied => return self.strong(key).deny(call),
            Outcome::Failed(_) => return,
            _ if Exemption::LostPrimary.excuses(began_us <= self.primary_lost_us) => return,
            Outcome::Found { siblings, .. } => Response::found(&siblings[0]),
            Outcome::NotFound { .. } => Response::default(),
            Outcome::Stored { clock, .. } => Response::stored(*clock),
        };
        self.seen.region_strong_after_handover += u64::from(self.primary() != 0);
        self.keys[key].strong.succeed(call, response, self.now_us);
    }

    /// The bit of a new update, if one is left.
    pub fn begin_update(&mut self, key: KeyNumber) -> Option<usize> {
        let updates = &mut self.keys[key].updates;
        Some(updates.len()).filter(|bit| *bit < UPDATES_MAX).inspect(|_| updates.push(UpdateStatus::Unknown))
    }

    pub fn update_ended(&mut self, ring: usize, (key, bit): (KeyNumber, usize), level: Consistency, outcome: &Outcome) {
        self.keys[key].updates[bit] = match outcome {
            Outcome::Failed(failure) if failure.maybe_applied => UpdateStatus::Unknown,
            Outcome::Failed(_) => UpdateStatus::Denied,
            _ => {
                self.seen.region_updates += 1;
                UpdateStatus::Acknowledged(self.acknowledgement(ring, level))
            }
        };
    }

    /// Checks the record on which all regions have converged.
    pub fn judge_record(&mut self, key: KeyNumber, record: Option<&Bytes>) {
        let history = &self.keys[key];
        let object = record.and_then(|record| record::decode_of(&history.address, record).ok()).unwrap_or_default();
        let survives = |write: &Acknowledgement| {
            write.is_each_quorum || !Exemption::LostRegion.excuses(self.rings[write.ring].is_doomed)
        };
        let is_kept =
            |it: &Minted| object.context.covers(it.version.dot) && (it.is_replaced || !it.is_replaced_in(&object));
        if let Some((op_id, write)) = history.missing(survives, is_kept) {
            return self.broken(Invariant::I1, format!("{op_id:?} of key {key} is lost: {write:?}"));
        }
        let is_undone = |(sibling, touch): &&(Sibling, Acknowledgement)| {
            let copies = || object.versions.iter().filter(|version| version.clock == sibling.clock);
            copies().any(Version::is_stripped) && copies().all(|it| it.expires < sibling.expires) && survives(touch)
        };
        if let Some((_, touch)) = history.touches.iter().find(is_undone) {
            return self.broken(Invariant::I16, format!("stripping has undone a touch of key {key}: {touch:?}"));
        }
        let kind = match history.kind {
            KeyKind::Counter => Kind::Counter,
            KeyKind::Set => Kind::Set,
            KeyKind::Map => Kind::Map,
            KeyKind::Plain | KeyKind::Strong => return,
        };
        let bits = match crdt::read(object.live().map(|version| State::decode(version.content.bytes()?)), kind) {
            Ok(Value::Counter(sum)) => sum,
            Ok(Value::Map(fields)) => fields.iter().filter_map(|(_, value)| parse(value)).sum(),
            Ok(Value::Set(members)) => members.iter().filter_map(|value| parse(value)).map(|bit| 1 << bit).sum(),
            other => return self.broken(Invariant::I15, format!("key {key} holds {other:?}")),
        };
        let is_wrong = |bit: &usize| match history.updates.get(*bit) {
            Some(UpdateStatus::Acknowledged(write)) => bits >> bit & 1 == 0 && survives(write),
            Some(UpdateStatus::Unknown) => false,
            Some(UpdateStatus::Denied) | None => bits >> bit & 1 == 1,
        };
        if let Some(bit) = (0..64).find(is_wrong) {
            let what = format!("key {key} holds {bits:b}, but update {bit} is {:?}", history.updates.get(bit));
            self.broken(Invariant::I15, what);
        }
    }
}

fn outranks(one: &Version, other: &Version) -> bool {
    (one.clock, one.dot) > (other.clock, other.dot)
}

impl KeyHistory {
    /// The object in a record of a plain key.
    fn plain(&self, record: &Bytes) -> Option<Object> {
        (self.kind == KeyKind::Plain).then(|| record::decode_of(&self.address, record).expect("no record is damaged"))
    }

    /// A write that is owed, of which no version is present or was reaped. A delete of nothing has no version.
    fn missing(
        &self,
        is_owed: impl Fn(&Acknowledgement) -> bool,
        is_present: impl Fn(&Minted) -> bool,
    ) -> Option<(OpId, Acknowledgement)> {
        let is_missing = |(op_id, _): &(OpId, Acknowledgement)| {
            let mut versions = self.minted.iter().filter(|minted| minted.version.op_id == *op_id).peekable();
            versions.peek().is_some() && !versions.any(|minted| minted.is_forgotten || is_present(minted))
        };
        self.writes.iter().filter(|(_, write)| is_owed(write)).map(|(op_id, write)| (*op_id, *write)).find(is_missing)
    }
}

impl Minted {
    fn is_replaced_in(&self, object: &Object) -> bool {
        object.context.covers(self.version.dot) && object.versions.iter().all(|it| it.dot != self.version.dot)
    }
}
