//! Rankings: in-memory indexes that order the items of a group by score, like Redis sorted sets
//! (`docs/design/groups.md`). A shard's writer builds one when it is first read, and updates it before
//! acknowledging a write. The least recently read ones are evicted.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::{
    group::{
        Item, OwnerList, Query,
        ranking::{Position, Standing},
        score::score_of,
    },
    hlc,
    ident::{GROUP_BITS, StoreKey, split_item},
    layout::{ConflictRule, bucket_of},
    operation::{ErrorCode, Failure},
    record::{self, Record},
};
use parking_lot::Mutex;

use super::{
    entries::RecordChange,
    jobs::walk_briefly,
    sorted::{Entry, Sorted},
};
use crate::{
    format::partitioning::{first_key, last_key},
    lmdb::{schema::RECORDS, tables::Tables},
    wal::{read_view::ReadError, shared_tables::SharedTables},
};

/// Maximum number of rankings in memory. Each eviction scans all of them.
const RANKINGS_MAX: usize = 4_096;

/// The memory overhead of a ranking excluding its entries, assuming the longest name.
const RANKING_BYTES: usize = 2 << 10;

/// Number of records that the writer adds or expires in one step, during which readers of all rankings wait.
const STEP_RECORDS: usize = 256;

/// Retry delay for a ranking that exceeded the memory budget. Each attempt evicts the other rankings.
const TOO_LARGE_FOR: Duration = Duration::from_secs(60);

/// Tolerated backward clock jump. After a larger one, members that were removed as expired may be live again.
const CLOCK_SLACK_MS: u64 = 1_000;

/// The rankings of all shards. They are kept together, so that one ranking can use the whole memory budget.
#[derive(Debug)]
pub(crate) struct Rankings {
    state: Mutex<State>,
    bytes_max: usize,
}

#[derive(Debug, Default)]
struct State {
    /// The rankings, keyed by the store key of [`Query::any_address`].
    all: BTreeMap<StoreKey, Ranking>,
    bytes: usize,
    /// The rankings that readers wait for, with their shards.
    wanted: VecDeque<(u8, StoreKey)>,
}

#[derive(Debug)]
struct Ranking {
    query: Query,
    scores: Sorted,
    /// When a version of each item expires next.
    expiries: Sorted,
    /// The last expiry that was applied. What a record adds depends on this alone, so it can be taken out again.
    expired: Entry,
    /// The number of items that are not scores.
    others: usize,
    progress: Progress,
    /// The latest read, by both clocks.
    read: (Instant, u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// It has the records before this key.
    Building(StoreKey),
    Complete,
    TooLarge(Instant),
    Unreadable(StoreKey),
}

/// The result of reading a ranking.
#[derive(Debug)]
pub enum Ranked {
    /// Its items have only their positions, as sort keys.
    List(OwnerList),
    /// The writer is working on it. Ask again.
    Pending,
    /// This record must be repaired first.
    Unreadable(StoreKey),
}

impl Rankings {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { state: Mutex::default(), bytes_max }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// See `Store::rank`.
    pub(crate) fn read(
        &self,
        (shard, key): (u8, StoreKey),
        query: &Query,
        record: Option<&Record>,
        (began, now): (u64, u64),
    ) -> Result<Ranked, Failure> {
        let state = &mut *self.state.lock();
        if state.all.get(&key).is_some_and(|ranking| ranking.is_obsolete(now)) {
            state.remove(&key);
        }
        let ranking = state.all.entry(key).or_insert_with(|| {
            state.bytes += RANKING_BYTES;
            Ranking::new(query, now)
        });
        ranking.read = (Instant::now(), now);
        match ranking.progress {
            Progress::Unreadable(damaged) => {
                state.remove(&key);
                Ok(Ranked::Unreadable(damaged))
            }
            Progress::TooLarge(_) => Err(too_large(self.bytes_max)),
            Progress::Complete if !ranking.has_work(began.min(now)) => ranking.list(query, record).map(Ranked::List),
            Progress::Complete | Progress::Building(_) => {
                if !state.wanted.contains(&(shard, key)) {
                    state.wanted.push_back((shard, key));
                }
                Ok(Ranked::Pending)
            }
        }
    }

    /// For the writer: advances a ranking that a reader waits for. Returns whether there was one.
    pub(crate) fn step(&self, number: u8, tables: &SharedTables<Tables>) -> Result<bool, ReadError> {
        let mut state = self.state.lock();
        let at = state.wanted.iter().position(|(shard, _)| *shard == number);
        let Some(wanted @ (_, key)) = at.and_then(|at| state.wanted.remove(at)) else { return Ok(false) };
        let Some(ranking) = state.all.get(&key).filter(|it| it.has_work(it.read.1)) else { return Ok(true) };
        let (progress, query) = (ranking.progress, ranking.query.clone());
        let due = ranking.expiries.iter_from(&Entry::default()).take_while(|(clock, _)| *clock <= ranking.read.1);
        let due: Vec<Entry> = due.take(STEP_RECORDS).cloned().collect();
        state.wanted.push_back(wanted);
        // Readers must not wait for the disk.
        drop(state);
        let (view, mut records) = (tables.view()?, Vec::new());
        let Progress::Building(from) = progress else {
            for expiry in due {
                let item = query.address(Bytes::copy_from_slice(&expiry.1)).store_key;
                let record = view.get(RECORDS, &item.0)?.map(|it| it.into_bytes()).unwrap_or_default();
                self.change(&mut self.state.lock(), key, |ranking| ranking.expire(expiry, item, &record));
            }
            return Ok(true);
        };
        let is_own = |other: &[u8]| other.starts_with(&key.0[..usize::from(GROUP_BITS / 8)]);
        let store_key = |key: &[u8]| StoreKey(key.try_into().unwrap_or_default());
        let next = walk_briefly(&view, RECORDS, &from.0, is_own, STEP_RECORDS, |key, record| {
            records.push((store_key(key), Bytes::copy_from_slice(record)));
            Ok(())
        })?;
        self.change(&mut self.state.lock(), key, |ranking| {
            // Otherwise it was evicted meanwhile, and has started again.
            if ranking.progress == progress {
                ranking.progress = next.map_or(Progress::Complete, |next| Progress::Building(store_key(&next)));
                records.iter().for_each(|(key, record)| ranking.apply(*key, record, true));
            }
        });
        Ok(true)
    }

    /// Keeps the changes that concern a ranking. One that is requested later reads the records itself.
    pub(crate) fn retain_ranked(&self, changes: &mut Vec<RecordChange>) {
        if !changes.is_empty() {
            let state = self.state.lock();
            changes.retain(|change| state.near(&change.key).next().is_some());
        }
    }

    /// For the writer, after a commit.
    pub(crate) fn update(&self, changes: &[RecordChange]) {
        for some in changes.chunks(STEP_RECORDS) {
            let mut state = self.state.lock();
            for change in some {
                for key in state.near(&change.key).collect::<Vec<_>>() {
                    self.change(&mut state, key, |ranking| ranking.update(change));
                }
            }
        }
    }

    /// Makes the refusals of oversized rankings older.
    #[cfg(test)]
    pub(super) fn age_refusals(&self, by: Duration) {
        for ranking in self.state.lock().all.values_mut() {
            if let Progress::TooLarge(since) = &mut ranking.progress {
                *since -= by;
            }
        }
    }

    /// Changes a ranking, and evicts others as needed.
    fn change(&self, state: &mut State, key: StoreKey, change: impl FnOnce(&mut Ranking)) {
        let Some(ranking) = state.all.get_mut(&key) else { return };
        state.bytes -= ranking.bytes();
        change(ranking);
        if ranking.bytes() > self.bytes_max {
            *ranking = Ranking { progress: Progress::TooLarge(Instant::now()), ..Ranking::new(&ranking.query, 0) };
        }
        state.bytes += ranking.bytes();
        while state.bytes > self.bytes_max || state.all.len() > RANKINGS_MAX {
            // The largest build goes last, or two could evict each other forever. Many small rankings evict only their like.
            let is_crowded = state.bytes <= self.bytes_max;
            let worth = |it: &Ranking| {
                let building = matches!(it.progress, Progress::Building(_)).then(|| it.bytes());
                (building, is_crowded && it.scores.len > STEP_RECORDS, it.read.0)
            };
            let Some((&victim, _)) = state.all.iter().min_by_key(|(_, ranking)| worth(ranking)) else { break };
            state.remove(&victim);
        }
    }
}

impl State {
    /// The rankings to which a record may belong.
    fn near(&self, key: &StoreKey) -> impl Iterator<Item = StoreKey> {
        let bits = key.id().prefix(GROUP_BITS);
        self.all.range(first_key(bits, GROUP_BITS)..=last_key(bits, GROUP_BITS)).map(|(key, _)| *key)
    }

    fn remove(&mut self, key: &StoreKey) {
        self.bytes -= self.all.remove(key).map_or(0, |ranking| ranking.bytes());
    }
}

impl Ranking {
    fn new(query: &Query, now: u64) -> Self {
        Self {
            query: Query { bucket: query.bucket.clone(), group: query.group.clone(), ..Query::default() },
            scores: Sorted::default(),
            expiries: Sorted::default(),
            expired: (now, Default::default()),
            others: 0,
            progress: Progress::Building(first_key(query.prefix(), GROUP_BITS)),
            read: (Instant::now(), now),
        }
    }

    fn list(&self, query: &Query, record: Option<&Record>) -> Result<OwnerList, Failure> {
        if self.others > 0 {
            let message = format!(
                "wrong type: {} of the group's items are not counters with a text name, so it is not a ranking. \
                 Delete them, or use another name",
                self.others
            );
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        if query.reverse && !query.end.is_empty() {
            let Position { order, member } = Position::decode(&query.end);
            let end = (order, member.into());
            return Ok(self.page(self.scores.iter_before(&end), query.limit, self.scores.position(&end) as u64));
        }
        let Position { order, member } = Position::decode(&query.start);
        let start = (order, member.into());
        let own = record.and_then(|it| score_of(&it.object.siblings(ConflictRule::default(), self.read.1)).ok()?);
        let is_ahead_of_itself = own.is_some_and(|score| Position::new(score, member).order < order);
        let ahead = self.scores.position(&start).saturating_sub(is_ahead_of_itself.into()) as u64;
        Ok(self.page(self.scores.iter_from(&start), query.limit, ahead))
    }

    fn page<'e>(&self, mut entries: impl Iterator<Item = &'e Entry>, limit: usize, ahead: u64) -> OwnerList {
        let item = |(order, member): &Entry| Item::new(Position { order: *order, member }.encode());
        let items = entries.by_ref().take(limit).map(item).collect();
        let standing = Some(Standing { members: self.scores.len as u64, ahead });
        OwnerList { items, is_cut: entries.next().is_some(), standing, ..OwnerList::default() }
    }

    fn update(&mut self, RecordChange { key, before, after }: &RecordChange) {
        if self.progress == Progress::Complete || matches!(self.progress, Progress::Building(next) if *key < next) {
            before.iter().for_each(|record| self.apply(*key, record, false));
            after.iter().for_each(|record| self.apply(*key, record, true));
        }
        // The record was rebuilt, and what it had added is unknown.
        if self.progress == Progress::Unreadable(*key) {
            *self = Self::new(&self.query, self.read.1);
        }
    }

    fn expire(&mut self, expiry: Entry, key: StoreKey, record: &Bytes) {
        if self.progress == Progress::Complete && self.expiries.first() == Some(&expiry) {
            self.apply(key, record, false);
            self.expiries.remove(&expiry);
            self.expired = expiry;
            self.apply(key, record, true);
        }
    }

    /// Adds a record, or takes it out.
    fn apply(&mut self, key: StoreKey, record: &Bytes, is_added: bool) {
        let Ok(Record { bucket, key: name, object, .. }) = record::decode(&key, record) else {
            self.progress = Progress::Unreadable(key);
            return;
        };
        let is_own =
            |(group, _): &(&[u8], _)| *group == self.query.group && bucket_of(&bucket) == self.query.bucket.as_bytes();
        let Some((_, member)) = split_item(&bucket, &name).filter(is_own) else { return };
        let now = self.expired.0.saturating_sub((member > &self.expired.1[..]).into());
        let change = |set: &mut Sorted, number| match is_added {
            true => set.insert((number, member.into())),
            false => set.remove(&(number, member.into())),
        };
        if let Some(expires) = object.versions.iter().map(|it| it.expires).filter(|expires| *expires > now).min() {
            change(&mut self.expiries, expires);
        }
        match score_of(&object.siblings(ConflictRule::default(), now)) {
            Ok(None) => {}
            Ok(Some(score)) if str::from_utf8(member).is_ok() => {
                change(&mut self.scores, Position::new(score, member).order);
            }
            Ok(Some(_)) | Err(_) => self.others = self.others.saturating_add_signed(if is_added { 1 } else { -1 }),
        }
    }

    fn has_work(&self, now: u64) -> bool {
        match self.progress {
            Progress::Building(_) => true,
            Progress::Complete => self.expiries.first().is_some_and(|(clock, _)| *clock <= now),
            Progress::TooLarge(_) | Progress::Unreadable(_) => false,
        }
    }

    fn is_obsolete(&self, now: u64) -> bool {
        matches!(self.progress, Progress::TooLarge(since) if since.elapsed() > TOO_LARGE_FOR)
            || now.saturating_add(hlc::clock_of(CLOCK_SLACK_MS)) < self.expired.0
    }

    fn bytes(&self) -> usize {
        RANKING_BYTES + self.scores.bytes() + self.expiries.bytes()
    }
}

fn too_large(bytes_max: usize) -> Failure {
    let message = format!(
        "the ranking does not fit in the {} MiB that this node has for rankings, an eighth of its memory. Scores can \
         still be changed and read; remove members, or give the nodes more memory",
        bytes_max >> 20
    );
    Failure::new(ErrorCode::TooLarge, message)
}
