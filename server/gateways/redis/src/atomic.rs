//! Runs commands, transactions and scripts atomically across their keys, by optimistic concurrency control. A round
//! holds the keys, reads them, runs the plans, and commits a Quorate transaction with a condition on every key that it
//! has read. A conflict repeats the round.
//!
//! The reads are no snapshot, so no reply leaves before it is validated, not even an error. A round that changes nothing
//! needs no commit for that: if a second pass finds the same versions, all keys had them at one moment in between.

use std::{collections::BTreeSet, rc::Rc, time::Duration};

use bytes::Bytes;
use dynamo::{
    operation::inherited_expiry,
    transaction::{BYTES_MAX, KEYS_MAX},
};
use futures_util::{
    StreamExt,
    future::{join_all, try_join_all},
    stream::FuturesUnordered,
};
use quorate::{Error, Transaction, hlc};

use crate::{
    BUFFER_BYTES_MAX,
    deadline::Deadline,
    memory::Share,
    queue::{Hold, Queues, back_off, timed_out},
    reply::Reply,
    state::{Entry, Expiry, State, States},
    transaction::{Plan, Watch, keys_of, observe},
    work::{Budget, Version},
};

/// Why plans have no replies.
pub(crate) enum Stop {
    /// They can't be atomic, for this reason. Nothing was changed.
    Unsupported(String),
    Failed(Reply),
}

enum End {
    /// The replies, or `None` if a watched key has changed.
    Replied(Option<Vec<Reply>>),
    /// A key has changed since it was read. Has its index, if a second pass has shown that.
    Conflict(Option<usize>),
}

struct Round<'a> {
    queues: &'a Rc<Queues>,
    plans: &'a [Plan],
    watches: &'a [Watch],
    /// In ascending order. The other lists have the same order.
    keys: &'a [Bytes],
    /// Empty if the round reads through the keys' queues.
    holds: Vec<Hold>,
    /// The key that spoiled the previous round. It is read after all others, and so at the moment for which a second
    /// pass validates them. It needs none itself, and may change as often as it likes.
    busy_key: Option<usize>,
    deadline: Deadline,
    memory: Share,
}

/// The distinct keys in ascending order. It stops counting at one more than a transaction may have.
pub(crate) fn keys(plans: &[Plan], watches: &[Watch]) -> Vec<Bytes> {
    let mut keys = BTreeSet::new();
    for key in keys_of(plans).chain(watches.iter().map(|watch| &watch.key)) {
        if keys.insert(key) && keys.len() > KEYS_MAX {
            break;
        }
    }
    keys.into_iter().cloned().collect()
}

/// Returns the reply of each plan, or `None` if a watched key has changed.
pub(crate) async fn run(
    queues: &Rc<Queues>,
    plans: &[Plan],
    watches: &[Watch],
    keys: &[Bytes],
    deadline: Deadline,
) -> Result<Option<Vec<Reply>>, Stop> {
    if keys.len() > KEYS_MAX {
        return Err(Stop::Unsupported(format!("it has more than {KEYS_MAX} keys")));
    }
    deadline.check()?;
    queues.check_bucket()?;
    let (mut conflicts, mut busy_key) = (0, None);
    while !deadline.is_late() {
        let mut holds = Vec::new();
        // Reads that held their keys at once could not share their rounds with other callers.
        if conflicts > 0 || !plans.iter().all(Plan::only_reads_value) {
            for key in keys {
                holds.push(queues.hold(key, deadline).await?);
            }
        }
        let memory = Share::of(&queues.metrics.buffered_bytes);
        match (Round { queues, plans, watches, keys, holds, busy_key, deadline, memory }).run().await? {
            End::Replied(replies) => return Ok(replies),
            End::Conflict(index) => busy_key = index,
        }
        conflicts += 1;
        back_off(conflicts).await;
    }
    Err(timed_out().into())
}

impl Round<'_> {
    async fn run(mut self) -> Result<End, Stop> {
        let (mut states, versions) = self.first_pass().await?;
        for (key, version) in self.keys.iter().zip(&versions) {
            if let Some(watch) = self.watches.iter().find(|watch| watch.key == key) {
                if version.as_ref() != Some(&watch.version) {
                    return Ok(End::Replied(None));
                }
                states.of(key).is_expiry_observed = true;
            }
        }
        let replies = self.apply(&mut states);
        let has_changes = states.by_key.iter().any(|(_, state)| state.changes > 0);
        if replies.is_ok() && has_changes {
            if !self.commit(states, versions).await? {
                return Ok(End::Conflict(None));
            }
        } else if let Some(index) = self.second_pass(&versions).await? {
            return Ok(End::Conflict(Some(index)));
        }
        Ok(End::Replied(Some(replies?)))
    }

    /// A key has no version if the plans begin by overwriting it, and so need no read.
    async fn first_pass(&mut self) -> Result<(States, Vec<Option<Version>>), Stop> {
        let mut found: Vec<(Option<Entry>, Option<Version>)> = vec![(None, None); self.keys.len()];
        let (last, first): (Vec<_>, Vec<_>) = self.keys_to_read().partition(|index| Some(*index) == self.busy_key);
        let (mut bytes, mut memory) = (0, Share::of(&self.queues.metrics.buffered_bytes));
        for indices in [first, last] {
            let read = async |index| (index, self.read(index).await);
            let mut reads: FuturesUnordered<_> = indices.into_iter().map(read).collect();
            while let Some((index, result)) = reads.next().await {
                let (version, entry) = result?;
                let its_bytes = entry.as_ref().map_or(0, |entry| entry.value.memory_bytes());
                bytes += its_bytes;
                if bytes > BUFFER_BYTES_MAX {
                    return Err(Stop::Unsupported("its keys hold more than 32 MiB".to_owned()));
                }
                memory.grow(its_bytes)?;
                found[index] = (entry, Some(version));
            }
        }
        self.memory = memory;
        let now_ms = self.queues.now_ms();
        let state = |(key, (entry, version)): (&Bytes, _)| ((key.clone(), State::new(entry, now_ms)), version);
        let (by_key, versions) = self.keys.iter().zip(found).map(state).unzip();
        Ok((States { by_key, now_ms }, versions))
    }

    fn keys_to_read(&self) -> impl Iterator<Item = usize> + use<> {
        let (mut overwrites, now_ms) = (vec![None; self.keys.len()], self.queues.now_ms());
        let watched = self.watches.iter().map(|watch| (&watch.key, false));
        for (key, is_overwritten) in watched.chain(self.plans.iter().flat_map(|plan| plan.overwrites(now_ms))) {
            let index = self.keys.binary_search(key).expect("the round has all keys");
            overwrites[index].get_or_insert(is_overwritten);
        }
        (0..self.keys.len()).filter(move |index| overwrites[*index] != Some(true))
    }

    async fn read(&self, index: usize) -> Result<(Version, Option<Entry>), Reply> {
        match self.holds.get(index) {
            Some(hold) => hold.read(self.deadline).await.map(|(mut state, version)| (version, state.entry().cloned())),
            None => observe(self.queues, &self.keys[index], self.deadline).await,
        }
    }

    /// After an error, the states must be discarded.
    fn apply(&mut self, states: &mut States) -> Result<Vec<Reply>, Reply> {
        let mut budget = Budget::new();
        let apply = |plan: &Plan| {
            let reply = plan.apply(states);
            budget.spend(&reply)?;
            self.memory.grow(reply.memory_bytes()).map(|()| reply)
        };
        self.plans.iter().map(apply).collect()
    }

    /// Returns the index of a key that has changed since the first pass.
    async fn second_pass(&self, versions: &[Option<Version>]) -> Result<Option<usize>, Reply> {
        let indices = (0..versions.len()).filter(|index| versions[*index].is_some() && Some(*index) != self.busy_key);
        let check = async |index: usize| {
            let (version, _) = self.read(index).await?;
            Ok::<_, Reply>((Some(version) != versions[index]).then_some(index))
        };
        Ok(try_join_all(indices.map(check)).await?.into_iter().flatten().next())
    }

    /// Returns false if a key has changed since it was read.
    async fn commit(&mut self, states: States, versions: Vec<Option<Version>>) -> Result<bool, Stop> {
        let (mut transaction, mut stored, mut bytes) = (self.queues.client.transaction(), Vec::new(), 0);
        for ((key, mut state), version) in states.by_key.into_iter().zip(versions) {
            let (bucket, context) = (&self.queues.bucket, version.map(|version| version.condition(&state)));
            if state.changes == 0 {
                transaction = context.iter().fold(transaction, |it, context| it.check(bucket, key.clone(), context));
                continue;
            }
            let has_new_expiry = state.has_new_expiry;
            transaction = match state.entry() {
                None => transaction.delete(bucket, key),
                Some(Entry { value, expiry }) => {
                    let value = value.encode();
                    bytes += value.len();
                    if bytes > BYTES_MAX {
                        return Err(Stop::Unsupported(format!("it writes more than {} MiB", BYTES_MAX >> 20)));
                    }
                    stored.push(key.clone());
                    expiring(transaction.put(bucket, key, value), *expiry, has_new_expiry)
                }
            };
            transaction = context.iter().fold(transaction, Transaction::context);
        }
        // The new values, and their message.
        self.memory.grow(2 * bytes)?;
        if self.deadline.is_late() {
            return Err(timed_out().into());
        }
        match transaction.timeout(self.deadline.left()).commit().await.inspect_err(|error| self.queues.note(error)) {
            Ok(()) => {
                join_all(stored.into_iter().map(|key| self.await_version(key))).await;
                Ok(true)
            }
            Err(error) if error.maybe_applied() => Err(Stop::Failed(error.into())),
            Err(Error::Conflict(_)) => Ok(false),
            Err(error) if error.code() == "unsupported" => {
                Err(Stop::Unsupported("the cluster has no transactions until its upgrade is finalized".to_owned()))
            }
            // Deletes must go on, because they free space.
            Err(error) if error.code() == "storage_full" && stored.is_empty() => {
                Err(Stop::Unsupported("the cluster has no space for its transaction".to_owned()))
            }
            Err(error) => Err(Stop::Failed(error.into())),
        }
    }

    /// A committed value gets its version a moment later, and a read waits for that. Otherwise a `FLUSHDB` that follows
    /// the reply could take the value for a newer one, and the next commit would leave other proxies no time to read.
    async fn await_version(&self, key: Bytes) {
        // The commit stands even if this fails.
        if let Ok(lookup) = self.queues.bucket.get(key).timeout(self.deadline.left()).lookup().await {
            lookup.siblings().iter().for_each(|sibling| self.queues.note_write(sibling.clock));
        }
    }
}

impl From<Reply> for Stop {
    fn from(reply: Reply) -> Self {
        Self::Failed(reply)
    }
}

/// Gives the transaction's last put its expiry.
fn expiring(transaction: Transaction, expiry: Expiry, is_new: bool) -> Transaction {
    match expiry {
        Expiry::Never => transaction,
        Expiry::At(time_ms) if is_new => transaction.ttl_ms(hlc::clock_of(time_ms as u64)),
        Expiry::At(time_ms) => transaction.ttl_ms(inherited_expiry(hlc::clock_of(time_ms as u64))),
        Expiry::After(ttl_ms) => transaction.ttl(Duration::from_millis(ttl_ms as u64)),
    }
}
