//! The scan for purgeable records that one owner of each partition runs during an audit ([`crate::reap`]). It lists the
//! records that contain only tombstones and expired values and are identical on all owners. Once the audit has proved
//! that no older copies exist, it has all owners remove them.

use alloc::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    vec,
    vec::Vec,
};
use core::mem;

use super::{
    Answer, Ask, Candidate, Demotion, Filter, Horizon, Next, NodeState, Notes, Purpose, RegionAsk, Request, Scope,
    Tally, Task, filter::accepted_digest,
};
use crate::{
    ident::StoreKey,
    layout::{Layout, NodeIndex, View},
    operation::Failure,
    region_role::RegionRole,
};

/// The maximum number of records in one scan or request.
pub const PAGE_RECORDS_MAX: usize = 1_024;

/// The maximum number of records removed in one commit. Client writes may wait behind that commit for about a
/// millisecond.
const REMOVE_RECORDS_MAX: usize = 256;

/// The maximum number of records that a node lists in one audit, which take 16 MiB. The leader immediately starts
/// another audit for the rest.
const LISTED_MAX: usize = 1 << 18;

#[derive(Debug)]
pub struct Sweep {
    me: Option<NodeIndex>,
    filter: Filter,
    /// The remaining partitions, starting with the current one.
    partitions: VecDeque<Batch>,
    /// Where the scan of the current partition continues.
    after: Option<StoreKey>,
    /// The page that the other owners are asked to confirm.
    unconfirmed: Vec<Candidate>,
    listed: usize,
    /// Live records have a limit of their own, so that pins never keep a sweep from reaching the dead ones.
    listed_live: usize,
    listed_max: usize,
    /// Whether an owner's failure ends the sweep of only that owner's partitions.
    tolerates_absence: bool,
    swept: Swept,
}

/// The result of a sweep.
#[derive(Debug, Default)]
pub struct Swept {
    pub tally: Tally,
    /// Partitions whose owners disagree on a dead record. The driver syncs them, so that the next audit can remove the
    /// record.
    pub differing: Vec<u32>,
    /// Whether the sweep stopped before it had seen every dead record.
    pub is_partial: bool,
    clock: u64,
    batches: Vec<Batch>,
    /// Whether other regions have the records too.
    is_linked: bool,
}

#[derive(Debug)]
pub struct Release {
    is_linked: bool,
    clock: u64,
    notes: Arc<Notes>,
    /// The remaining batches, starting with the current one.
    batches: VecDeque<Batch>,
    /// Whether the owners were asked to confirm the current batch again.
    is_confirming: bool,
    tally: Tally,
}

/// Records of one partition. Either all or none of them need votes.
#[derive(Clone, Debug)]
struct Batch {
    view: View,
    owners: Vec<NodeIndex>,
    records: Vec<Candidate>,
}

impl Batch {
    fn needs_votes(&self) -> bool {
        self.records.first().is_some_and(|record| record.needs_votes)
    }
}

impl Sweep {
    pub(super) fn new(node: &NodeState<'_>, scope: Scope, horizon: Horizon, salt: u64) -> Self {
        let (layout, mut swept) = (node.layout, Swept { clock: horizon.expired, ..Swept::default() });
        let only = if let Scope::Key(store_key) = &scope { Some(layout.partition(&store_key.id())) } else { None };
        let mut partitions = VecDeque::new();
        for row in node.rows.iter().filter(|row| row.view.bits == layout.partition_bits) {
            let owners: Vec<NodeIndex> = layout.owners(row.view.prefix).collect();
            let sweeper = layout.owners_on_duty(row.view.prefix, node.version).next();
            if node.me.is_none() || sweeper != node.me || only.is_some_and(|at| at != row.view.prefix) {
                continue;
            }
            if row.view == layout.settled_view(row.view.prefix) {
                partitions.push_back(Batch { view: row.view, owners, records: Vec::new() });
            } else {
                swept.tally.moving += 1;
            }
        }
        // A list that fills up with records that must be kept would otherwise hide the same partitions every time.
        partitions.rotate_left((salt % partitions.len().max(1) as u64) as usize);
        let filter = Filter::new(scope, horizon, Purpose::Remove);
        let unconfirmed = Vec::new();
        Self {
            me: node.me,
            filter,
            partitions,
            after: None,
            unconfirmed,
            listed: 0,
            listed_live: 0,
            listed_max: LISTED_MAX,
            tolerates_absence: false,
            swept,
        }
    }

    /// Only the primary region lists records, for all regions.
    pub(super) fn in_region(mut self, role: RegionRole) -> Self {
        self.partitions.retain(|_| role.is_primary);
        self.swept.is_linked = role.is_linked;
        self
    }

    pub(super) fn without(mut self, blocked: &BTreeSet<u32>, tolerates_absence: bool) -> Self {
        self.partitions.retain(|partition| !blocked.contains(&partition.view.prefix));
        Self { tolerates_absence, ..self }
    }

    /// Lowers the limit on listed records.
    #[must_use]
    pub fn with_limit(self, listed_max: usize) -> Self {
        Self { listed_max: listed_max.min(LISTED_MAX), ..self }
    }

    /// Includes hidden records and demotions.
    #[must_use]
    pub fn with_rules(self, rules: Option<Arc<Layout>>) -> Self {
        Self { filter: Filter { rules, ..self.filter }, ..self }
    }

    pub fn filter(&self) -> &Filter {
        &self.filter
    }

    /// Lists the records that every one of these answers confirms.
    fn list(&mut self, mut answers: Vec<Answer>) -> Result<(), Failure> {
        let mut records = mem::take(&mut self.unconfirmed);
        let votes = answers.split_off(answers.len() - self.voters(&records).len());
        if let Some(owner) = self.failed_owner(&answers, &votes).filter(|_| self.tolerates_absence) {
            self.partitions.retain(|partition| !partition.owners.contains(&owner));
            self.after = None;
            self.swept.tally.due += count_dead(&records);
            self.swept.tally.differing += count_dead(&records);
            return Ok(());
        }
        let (count, mut confirmed) = (records.len(), vec![true; records.len()]);
        for answer in answers {
            confirmed.iter_mut().zip(answer.into_records(count)?).for_each(|(by_all, by_one)| *by_all &= by_one);
        }
        count_votes(&mut records, votes)?;
        let tally = &mut self.swept.tally;
        let due = count_dead(&records);
        tally.due += due;
        tally.due_bytes +=
            records.iter().filter(|it| it.demotion != Demotion::Done).map(|record| record.bytes).sum::<u64>();
        let mut confirmed = confirmed.into_iter();
        records.retain(|_| confirmed.next() == Some(true));
        tally.differing += due - count_dead(&records);
        tally.has_pins |= records.iter().any(|record| record.is_live);
        self.listed += count_dead(&records) as usize;
        let Some(partition) = self.partitions.front() else { return Ok(()) };
        if records.len() < count && self.swept.differing.last() != Some(&partition.view.prefix) {
            self.swept.differing.push(partition.view.prefix);
        }
        records.retain(|record| {
            self.listed_live += usize::from(record.is_live);
            !record.is_live || self.listed_live <= self.listed_max
        });
        let unaccepted = records.extract_if(.., |record| record.needs_votes).collect();
        for mut records in [records, unaccepted].into_iter().filter(|records| !records.is_empty()) {
            records.shrink_to_fit();
            self.swept.batches.push(Batch { records, ..partition.clone() });
        }
        if self.after.is_none() {
            self.partitions.pop_front();
        }
        Ok(())
    }

    fn failed_owner(&self, confirmations: &[Answer], votes: &[Answer]) -> Option<NodeIndex> {
        let owners = &self.partitions.front()?.owners;
        let others = owners.iter().filter(|owner| Some(**owner) != self.me);
        let mut answers = others.zip(confirmations).chain(owners.iter().zip(votes));
        answers.find(|(_, answer)| matches!(answer, Answer::Failed(_))).map(|(owner, _)| *owner)
    }

    /// The owners to ask which of these records they have accepted.
    fn voters(&self, records: &[Candidate]) -> &[NodeIndex] {
        let partition = self.partitions.front().filter(|_| records.iter().any(|record| record.needs_votes));
        partition.map_or(&[], |partition| &partition.owners)
    }

    fn confirmations(&self) -> Vec<Ask> {
        let Some(partition) = self.partitions.front().filter(|_| !self.unconfirmed.is_empty()) else {
            return Vec::new();
        };
        let request = Request::Confirm { view: partition.view, records: named(&self.unconfirmed) };
        let others = partition.owners.iter().filter(|owner| Some(**owner) != self.me);
        let regions =
            self.swept.is_linked.then(|| Ask::Regions(RegionAsk::Confirm { records: named(&self.unconfirmed) }));
        let registers = self.unconfirmed.iter().filter(|record| record.needs_votes);
        let records = registers.map(|record| (record.store_key, accepted_digest(record.digest))).collect();
        let accepted = Request::Confirm { view: partition.view, records };
        let votes = self.voters(&self.unconfirmed).iter().map(|&to| Ask::Node { to, request: accepted.clone() });
        others.map(|&to| Ask::Node { to, request: request.clone() }).chain(regions).chain(votes).collect()
    }
}

impl Task for Sweep {
    type Output = Result<Swept, Failure>;

    fn next(&mut self, mut answers: Vec<Answer>) -> Next<Self::Output> {
        let is_start = answers.is_empty();
        if let [Answer::Page { candidates, next }] = &mut answers[..] {
            (self.unconfirmed, self.after) = (mem::take(candidates), *next);
            answers.clear();
            let confirmations = self.confirmations();
            if !confirmations.is_empty() {
                return Next::Ask(confirmations);
            }
        }
        if !is_start && let Err(failure) = self.list(answers) {
            return Next::End(Err(failure));
        }
        match self.partitions.front() {
            Some(partition) if self.listed < self.listed_max => {
                Next::Ask(vec![Ask::Scan { view: partition.view, after: self.after, filter: self.filter.clone() }])
            }
            unswept => {
                let has_unlisted = self.listed_live > self.listed_max;
                self.swept.is_partial = unswept.is_some();
                self.swept.tally.has_more = unswept.is_some() || has_unlisted;
                Next::End(Ok(mem::take(&mut self.swept)))
            }
        }
    }
}

impl Swept {
    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }
}

impl Release {
    pub(super) fn new(mut swept: Swept, notes: Arc<Notes>) -> Self {
        // Removals go first: votes are slower, and need space.
        swept.batches.sort_by_key(Batch::needs_votes);
        Self {
            is_linked: swept.is_linked,
            clock: swept.clock,
            notes,
            batches: swept.batches.into(),
            is_confirming: false,
            tally: Tally::default(),
        }
    }

    /// Leaves in the first batch what is to be removed next: at least one record, and none that is noted.
    fn select(&mut self) -> Option<&Batch> {
        while let Some(mut batch) = self.batches.pop_front() {
            let listed = count_dead(&batch.records);
            batch.records.retain(|record| !self.notes.covers(batch.view.prefix, &record.store_key));
            self.tally.noted += listed - count_dead(&batch.records);
            if batch.records.len() > REMOVE_RECORDS_MAX {
                let records = batch.records.split_off(REMOVE_RECORDS_MAX);
                self.batches.push_front(Batch { view: batch.view, owners: batch.owners.clone(), records });
            }
            if !batch.records.is_empty() {
                self.batches.push_front(batch);
                break;
            }
        }
        self.batches.front()
    }

    /// Leaves in the current batch the records that every owner has confirmed or removed. Sync restores the others where
    /// they are gone.
    fn retain_agreed(&mut self, answers: Vec<Answer>) -> Result<(), Failure> {
        let Some(Batch { records, .. }) = self.batches.front_mut() else { return Ok(()) };
        let verdicts: Vec<Vec<bool>> =
            answers.into_iter().map(|answer| answer.into_records(records.len())).collect::<Result<_, _>>()?;
        let listed = count_dead(records);
        let mut agreed = (0..).map(|at: usize| verdicts.iter().all(|verdict| verdict[at]));
        records.retain(|_| agreed.next() == Some(true));
        self.tally.differing += listed - count_dead(records);
        Ok(())
    }

    fn finish_batch(&mut self) {
        for record in self.batches.pop_front().iter().flat_map(|batch| &batch.records).filter(|it| !it.is_live) {
            if record.demotion == Demotion::Due || record.needs_votes {
                self.tally.demoted += 1;
            } else {
                self.tally.removed += 1;
            }
            // Its original size is known only when it is demoted.
            if record.demotion != Demotion::Done && !record.needs_votes {
                self.tally.removed_bytes += record.bytes;
            }
        }
    }
}

impl Task for Release {
    type Output = Result<Tally, Failure>;

    fn next(&mut self, answers: Vec<Answer>) -> Next<Self::Output> {
        if !answers.is_empty() {
            if let Err(failure) = self.retain_agreed(answers) {
                if !self.batches.front().is_some_and(Batch::needs_votes) {
                    return Next::End(Err(failure));
                }
                self.tally.differing += self.batches.drain(..).map(|batch| count_dead(&batch.records)).sum::<u64>();
            }
            if !self.is_confirming {
                self.finish_batch();
            }
        }
        let is_confirmed = self.is_confirming && self.batches.front().is_some_and(|batch| !batch.records.is_empty());
        let (clock, is_linked) = (self.clock, self.is_linked);
        let Some(batch) = self.select() else { return Next::End(Ok(self.tally)) };
        if batch.needs_votes() {
            let settle = Ask::Settle { view: batch.view, records: batch.records.clone() };
            self.is_confirming = false;
            return Next::Ask(vec![settle]);
        }
        // A copy that was in flight during the sweep may have undone a demotion. After the audit fence, none is left.
        let must_confirm = !is_confirmed && batch.records.iter().any(|record| record.demotion == Demotion::Done);
        let (view, records) = (batch.view, named(&batch.records));
        let (request, regions) = match must_confirm {
            true => (Request::Confirm { view, records: records.clone() }, RegionAsk::Confirm { records }),
            false => (Request::Remove { view, clock, records: records.clone() }, RegionAsk::Remove { clock, records }),
        };
        let owners = batch.owners.iter().map(|&to| Ask::Node { to, request: request.clone() });
        let asks = owners.chain(is_linked.then_some(Ask::Regions(regions))).collect();
        self.is_confirming = must_confirm;
        Next::Ask(asks)
    }
}

/// Clears [`Candidate::needs_votes`] where a majority of the owners has accepted the record.
fn count_votes(records: &mut [Candidate], votes: Vec<Answer>) -> Result<(), Failure> {
    let registers: Vec<&mut Candidate> = records.iter_mut().filter(|record| record.needs_votes).collect();
    let votes: Vec<Vec<bool>> =
        votes.into_iter().map(|answer| answer.into_records(registers.len())).collect::<Result<_, _>>()?;
    for (at, record) in registers.into_iter().enumerate() {
        record.needs_votes = votes.iter().filter(|of_owner| of_owner[at]).count() <= votes.len() / 2;
    }
    Ok(())
}

fn count_dead(records: &[Candidate]) -> u64 {
    records.iter().filter(|record| !record.is_live).count() as u64
}

fn named(records: &[Candidate]) -> Vec<(StoreKey, u128)> {
    records.iter().map(|record| (record.store_key, record.digest)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reap::Reply;

    #[test]
    fn a_demoted_record_is_removed_only_if_every_owner_confirms_it_after_the_fence() {
        let (view, store_key) = (View { prefix: 0, bits: 2, lo: 1, hi: 1 }, StoreKey([0; 32]));
        let record =
            Candidate { store_key, digest: 1, bytes: 1, is_live: false, demotion: Demotion::Done, needs_votes: false };
        let batch = Batch { view, owners: vec![NodeIndex(0), NodeIndex(1)], records: vec![record] };
        let mut release = Release::new(Swept { batches: vec![batch; 2], ..Swept::default() }, Arc::new(Notes::new(0)));
        let mut answers = Vec::new();
        for (is_removal, verdict) in [(false, false), (false, true), (true, true)] {
            let Next::Ask(asks) = release.next(answers) else { panic!("the release has ended early") };
            assert_eq!(matches!(asks[0], Ask::Node { request: Request::Remove { .. }, .. }), is_removal);
            answers = [true, verdict].map(|it| Answer::Reply(Reply::Records(vec![it]))).into();
        }
        assert_eq!(release.next(answers), Next::End(Ok(Tally { differing: 1, removed: 1, ..Tally::default() })));
    }

    #[test]
    fn failed_votes_hold_up_no_removal() {
        let (view, store_key) = (View { prefix: 0, bits: 2, lo: 1, hi: 1 }, StoreKey([0; 32]));
        let batches = [true, false, true].map(|needs_votes| {
            let demotion = Demotion::Unneeded;
            let record = Candidate { store_key, digest: 1, bytes: 0, is_live: false, demotion, needs_votes };
            Batch { view, owners: vec![NodeIndex(0)], records: vec![record] }
        });
        let mut release = Release::new(Swept { batches: batches.into(), ..Swept::default() }, Arc::new(Notes::new(0)));
        assert!(matches!(release.next(Vec::new()), Next::Ask(asks) if matches!(asks[0], Ask::Node { .. })));
        let removed = vec![Answer::Reply(Reply::Records(vec![true]))];
        assert!(matches!(release.next(removed), Next::Ask(asks) if matches!(asks[0], Ask::Settle { .. })));
        let failed = vec![Answer::Failed(crate::reap::unavailable("no majority"))];
        assert_eq!(release.next(failed), Next::End(Ok(Tally { differing: 2, removed: 1, ..Tally::default() })));
    }
}
