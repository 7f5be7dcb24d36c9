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

/// The maximum number of records removed in one round. Client writes may wait behind their commit for about a
/// millisecond.
const REMOVE_RECORDS_MAX: usize = 256;

/// The same on a node that is short of space. A round takes as long as a client's write, so reaping falls behind if it
/// has fewer records in flight than clients have.
const URGENT_REMOVE_RECORDS_MAX: usize = 8 * REMOVE_RECORDS_MAX;

/// The maximum number of partitions in one round. They share its round trip and its flush, which on a busy node take
/// far longer than the work on a few records.
const ROUND_PARTITIONS_MAX: usize = 32;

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
    /// The pages that the other owners are asked to confirm in the next round.
    unconfirmed: Vec<Batch>,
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
    waiting: VecDeque<Batch>,
    /// The batches whose requests are in flight.
    round: Vec<Batch>,
    round_records_max: usize,
    tally: Tally,
}

/// Records of one partition. Once they are listed, either all or none of them need votes.
#[derive(Clone, Debug)]
struct Batch {
    view: View,
    owners: Vec<NodeIndex>,
    records: Vec<Candidate>,
    /// Whether the owners have confirmed them again, after the audit fence.
    is_reconfirmed: bool,
}

impl Batch {
    fn new(view: View, owners: Vec<NodeIndex>, records: Vec<Candidate>) -> Self {
        Self { view, owners, records, is_reconfirmed: false }
    }

    /// Other records of the same partition.
    fn with(&self, records: Vec<Candidate>) -> Self {
        Self { view: self.view, owners: self.owners.clone(), records, is_reconfirmed: self.is_reconfirmed }
    }

    fn needs_votes(&self) -> bool {
        self.records.iter().any(|record| record.needs_votes)
    }

    /// The owners to ask which of the records they have accepted.
    fn voters(&self) -> &[NodeIndex] {
        if self.needs_votes() { &self.owners } else { &[] }
    }

    /// A copy that was in flight during the sweep may have undone a demotion. After the audit fence, none is left.
    fn must_reconfirm(&self) -> bool {
        !self.is_reconfirmed
            && !self.needs_votes()
            && self.records.iter().any(|record| record.demotion == Demotion::Done)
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
                partitions.push_back(Batch::new(row.view, owners, Vec::new()));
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

    fn take_page(&mut self, candidates: Vec<Candidate>, next: Option<StoreKey>) {
        let partition = self.partitions.front().filter(|_| !candidates.is_empty());
        self.unconfirmed.extend(partition.map(|partition| partition.with(candidates)));
        self.after = next;
        if next.is_none() {
            self.partitions.pop_front();
        }
    }

    /// The next scan, unless the pages so far must be confirmed first.
    fn scan(&self) -> Option<Ask> {
        let found: u64 = self.unconfirmed.iter().map(|page| count_dead(&page.records)).sum();
        let has_room = self.listed + (found as usize) < self.listed_max
            && !fill_round(self.unconfirmed.iter().map(|page| page.records.len()));
        let partition = self.partitions.front().filter(|_| has_room)?;
        Some(Ask::Scan { view: partition.view, after: self.after, filter: self.filter.clone() })
    }

    fn list_all(&mut self, answers: Vec<Answer>) -> Result<(), Failure> {
        let mut answers = answers.into_iter();
        for page in mem::take(&mut self.unconfirmed) {
            let count = self.others(&page).count() + usize::from(self.swept.is_linked);
            let confirmations: Vec<_> = answers.by_ref().take(count).collect();
            let votes: Vec<_> = answers.by_ref().take(page.voters().len()).collect();
            if confirmations.len() + votes.len() < count + page.voters().len() {
                return Err(super::unavailable("a scan for records to reap failed"));
            }
            self.list(page, confirmations, votes)?;
        }
        // Only a failed scan leaves an answer over.
        answers.next().map_or(Ok(()), |answer| Err(answer.into_failure()))
    }

    /// Lists the records of a page that every one of these answers confirms.
    fn list(&mut self, mut page: Batch, answers: Vec<Answer>, votes: Vec<Answer>) -> Result<(), Failure> {
        let mut records = mem::take(&mut page.records);
        if let Some(owner) = self.failed_owner(&page, &answers, &votes).filter(|_| self.tolerates_absence) {
            let is_affected = |partition: &Batch| partition.owners.contains(&owner);
            if self.partitions.front().is_some_and(is_affected) {
                self.after = None;
            }
            self.partitions.retain(|partition| !is_affected(partition));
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
        if records.len() < count && self.swept.differing.last() != Some(&page.view.prefix) {
            self.swept.differing.push(page.view.prefix);
        }
        records.retain(|record| {
            self.listed_live += usize::from(record.is_live);
            !record.is_live || self.listed_live <= self.listed_max
        });
        let unaccepted = records.extract_if(.., |record| record.needs_votes).collect();
        for mut records in [records, unaccepted].into_iter().filter(|records| !records.is_empty()) {
            records.shrink_to_fit();
            self.swept.batches.push(page.with(records));
        }
        Ok(())
    }

    fn others(&self, page: &Batch) -> impl Iterator<Item = NodeIndex> {
        page.owners.iter().copied().filter(|owner| Some(*owner) != self.me)
    }

    fn failed_owner(&self, page: &Batch, confirmations: &[Answer], votes: &[Answer]) -> Option<NodeIndex> {
        let mut answers = self.others(page).zip(confirmations).chain(page.owners.iter().copied().zip(votes));
        answers.find(|(_, answer)| matches!(answer, Answer::Failed(_))).map(|(owner, _)| owner)
    }

    fn confirmations(&self, page: &Batch) -> Vec<Ask> {
        let request = Request::Confirm { view: page.view, records: named(&page.records) };
        let regions = self.swept.is_linked.then(|| Ask::Regions(RegionAsk::Confirm { records: named(&page.records) }));
        let registers = page.records.iter().filter(|record| record.needs_votes);
        let records = registers.map(|record| (record.store_key, accepted_digest(record.digest))).collect();
        let accepted = Request::Confirm { view: page.view, records };
        let votes = page.voters().iter().map(|&to| Ask::Node { to, request: accepted.clone() });
        self.others(page).map(|to| Ask::Node { to, request: request.clone() }).chain(regions).chain(votes).collect()
    }
}

impl Task for Sweep {
    type Output = Result<Swept, Failure>;

    fn next(&mut self, mut answers: Vec<Answer>) -> Next<Self::Output> {
        if let [Answer::Page { candidates, next }] = &mut answers[..] {
            self.take_page(mem::take(candidates), *next);
            if let Some(scan) = self.scan() {
                return Next::Ask(vec![scan]);
            }
            let confirmations: Vec<Ask> = self.unconfirmed.iter().flat_map(|page| self.confirmations(page)).collect();
            if !confirmations.is_empty() {
                return Next::Ask(confirmations);
            }
            answers.clear();
        }
        if let Err(failure) = self.list_all(answers) {
            return Next::End(Err(failure));
        }
        if let Some(scan) = self.scan() {
            return Next::Ask(vec![scan]);
        }
        self.swept.is_partial = !self.partitions.is_empty();
        self.swept.tally.has_more = self.swept.is_partial || self.listed_live > self.listed_max;
        Next::End(Ok(mem::take(&mut self.swept)))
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
        swept.batches.sort_by_cached_key(Batch::needs_votes);
        Self {
            is_linked: swept.is_linked,
            clock: swept.clock,
            notes,
            waiting: swept.batches.into(),
            round: Vec::new(),
            round_records_max: REMOVE_RECORDS_MAX,
            tally: Tally::default(),
        }
    }

    /// Moves the next records that are not noted into the round. A batch that needs votes has a round of its own.
    fn begin_round(&mut self) {
        let mut room = self.round_records_max;
        while room > 0
            && self.round.len() < ROUND_PARTITIONS_MAX
            && let Some(mut batch) = self.waiting.pop_front_if(|batch| self.round.is_empty() || !batch.needs_votes())
        {
            let (listed, records_max) = (count_dead(&batch.records), room.min(REMOVE_RECORDS_MAX));
            batch.records.retain(|record| !self.notes.covers(batch.view.prefix, &record.store_key));
            self.tally.noted += listed - count_dead(&batch.records);
            if batch.records.len() > records_max {
                let rest = batch.records.split_off(records_max);
                self.waiting.push_front(batch.with(rest));
            }
            room -= batch.records.len();
            if !batch.records.is_empty() {
                self.round.push(batch);
            }
        }
    }

    fn asks(&self, batch: &Batch) -> Vec<Ask> {
        if batch.needs_votes() {
            return vec![Ask::Settle { view: batch.view, records: batch.records.clone() }];
        }
        let (view, clock, records) = (batch.view, self.clock, named(&batch.records));
        let (request, regions) = match batch.must_reconfirm() {
            true => (Request::Confirm { view, records: records.clone() }, RegionAsk::Confirm { records }),
            false => (Request::Remove { view, clock, records: records.clone() }, RegionAsk::Remove { clock, records }),
        };
        let owners = batch.owners.iter().map(|&to| Ask::Node { to, request: request.clone() });
        owners.chain(self.is_linked.then_some(Ask::Regions(regions))).collect()
    }

    fn end_round(&mut self, answers: Vec<Answer>) -> Result<(), Failure> {
        let mut answers = answers.into_iter();
        for mut batch in mem::take(&mut self.round) {
            let (needs_votes, was_asked_to_confirm) = (batch.needs_votes(), batch.must_reconfirm());
            let count = if needs_votes { 1 } else { batch.owners.len() + usize::from(self.is_linked) };
            match self.retain_agreed(&mut batch.records, answers.by_ref().take(count)) {
                Ok(()) if was_asked_to_confirm => self.waiting.push_front(Batch { is_reconfirmed: true, ..batch }),
                Ok(()) => self.count_released(&batch.records),
                // The votes of the remaining batches would be delayed just as long.
                Err(_) if needs_votes => {
                    let left = self.waiting.drain(..).chain([batch]);
                    self.tally.differing += left.map(|batch| count_dead(&batch.records)).sum::<u64>();
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    /// Leaves the records that every owner has confirmed or removed. Sync restores the others where they are gone.
    fn retain_agreed(
        &mut self,
        records: &mut Vec<Candidate>,
        answers: impl Iterator<Item = Answer>,
    ) -> Result<(), Failure> {
        let verdicts: Vec<Vec<bool>> =
            answers.map(|answer| answer.into_records(records.len())).collect::<Result<_, _>>()?;
        let listed = count_dead(records);
        let mut agreed = (0..).map(|at: usize| verdicts.iter().all(|verdict| verdict[at]));
        records.retain(|_| agreed.next() == Some(true));
        self.tally.differing += listed - count_dead(records);
        Ok(())
    }

    fn count_released(&mut self, records: &[Candidate]) {
        for record in records.iter().filter(|it| !it.is_live) {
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
        if let Err(failure) = self.end_round(answers) {
            return Next::End(Err(failure));
        }
        self.begin_round();
        let asks: Vec<Ask> = self.round.iter().flat_map(|batch| self.asks(batch)).collect();
        if asks.is_empty() { Next::End(Ok(self.tally)) } else { Next::Ask(asks) }
    }

    fn set_urgent(&mut self, is_urgent: bool) {
        self.round_records_max = if is_urgent { URGENT_REMOVE_RECORDS_MAX } else { REMOVE_RECORDS_MAX };
    }
}

/// Whether scanned pages with these numbers of records are enough for a round.
pub(super) fn fill_round(pages: impl ExactSizeIterator<Item = usize>) -> bool {
    pages.len() >= ROUND_PARTITIONS_MAX || pages.sum::<usize>() >= PAGE_RECORDS_MAX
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
        let batch = Batch::new(view, vec![NodeIndex(0), NodeIndex(1)], vec![record]);
        let mut release = Release::new(Swept { batches: vec![batch; 2], ..Swept::default() }, Arc::new(Notes::new(0)));
        let mut answers = Vec::new();
        for (is_removal, verdicts) in [(false, &[true, false, true, true][..]), (true, &[true, true])] {
            let Next::Ask(asks) = release.next(answers) else { panic!("the release has ended early") };
            let removals = asks.iter().map(|ask| matches!(ask, Ask::Node { request: Request::Remove { .. }, .. }));
            assert_eq!(removals.collect::<Vec<_>>(), vec![is_removal; verdicts.len()]);
            answers = verdicts.iter().map(|it| Answer::Reply(Reply::Records(vec![*it]))).collect();
        }
        assert_eq!(release.next(answers), Next::End(Ok(Tally { differing: 1, removed: 1, ..Tally::default() })));
    }

    #[test]
    fn failed_votes_hold_up_no_removal() {
        let (view, store_key) = (View { prefix: 0, bits: 2, lo: 1, hi: 1 }, StoreKey([0; 32]));
        let batches = [true, false, true].map(|needs_votes| {
            let demotion = Demotion::Unneeded;
            let record = Candidate { store_key, digest: 1, bytes: 0, is_live: false, demotion, needs_votes };
            Batch::new(view, vec![NodeIndex(0)], vec![record])
        });
        let mut release = Release::new(Swept { batches: batches.into(), ..Swept::default() }, Arc::new(Notes::new(0)));
        assert!(matches!(release.next(Vec::new()), Next::Ask(asks) if matches!(asks[0], Ask::Node { .. })));
        let removed = vec![Answer::Reply(Reply::Records(vec![true]))];
        assert!(matches!(release.next(removed), Next::Ask(asks) if matches!(asks[0], Ask::Settle { .. })));
        let failed = vec![Answer::Failed(crate::reap::unavailable("no majority"))];
        assert_eq!(release.next(failed), Next::End(Ok(Tally { differing: 2, removed: 1, ..Tally::default() })));
    }
}
