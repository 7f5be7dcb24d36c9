//! Statistics of one or many simulation runs: operations, faults, time, and how often interesting branches were taken.
//! A branch that hardly any run takes is effectively untested, so at least one run in a hundred must take each.

use std::{collections::BTreeMap, ops::AddAssign};

use dynamo::{coordinator::Counters, maintenance, operation::Reply};
use quorate::Error;

use crate::{exemption, oracle::Oracle, plan::Fault};

/// Defines the branches: a field and its description.
macro_rules! sometimes {
    ($($(#[doc = $what:literal])+ $name:ident,)+) => {
        /// How often each interesting branch was taken.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Sometimes {
            $($(#[doc = $what])+ pub $name: u64,)+
        }

        impl Sometimes {
            pub fn named(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name),)+]
            }
        }

        impl AddAssign for Sometimes {
            fn add_assign(&mut self, other: Self) {
                $(self.$name += other.$name;)+
            }
        }
    };
}

sometimes! {
    /// Reads that returned several values.
    siblings,
    /// Reads that were required to return a previously acknowledged write.
    bound_reads,
    /// Reads of deleted keys.
    deleted,
    /// Reads that hid an expired value.
    expired,
    /// Writes that created two versions, because of a retry.
    duplicates,
    /// Retries that were recognized and deduplicated.
    recognised,
    /// Write attempts that were rejected because they arrived after their time limit.
    late_attempts,
    /// Writes to keys that had overflowed their pins (the entries that deduplicate retries).
    pin_overflows,
    /// Writes that were acknowledged without counting the coordinator's own disk.
    without_own_disk,
    /// Writes that were retried with the same id.
    asked_again,
    /// Crashes while a commit was in progress.
    crash_in_commit,
    /// Transactions that a crash undid.
    lost_in_crash,
    /// Commits that failed.
    failed_commits,
    /// Transactions that failed because the disk was full.
    full,
    /// Reads of an unreadable record.
    unreadable,
    /// Read repairs.
    repairs,
    /// Records fetched after the reply.
    fetches,
    /// Reads that were sent to another owner because the first one failed.
    upgrades,
    /// Reads that were hedged because an owner was slow.
    hedges,
    /// Reads that clients hedged because a node was silent.
    client_hedges,
    /// Forwarded writes whose second copy a witness confirmed.
    witnessed,
    /// Gets that the local record has answered alone.
    local_gets,
    /// Those for which another owner has confirmed its digest.
    confirmed_gets,
    /// Puts without a context whose coordinator first fetched newer versions.
    levelled,
    /// Writes that a node with a slow disk forwarded.
    slow_disk_avoided,
    /// Records that failed their checksum.
    corrupt,
    /// Answers to calls that had ended.
    unclaimed,
    /// Operations that were forwarded.
    forwarded,
    /// Operations that ended at their deadline.
    timeouts,
    /// Operations that were rejected because too many waited.
    overloads,
    /// Layouts that were decided.
    layouts_decided,
    /// Layouts that a node learned.
    layouts_learned,
    /// Layouts that clients learned.
    clients_refreshed,
    /// Changes that lost against another change.
    conflicts,
    /// Changes that could not be planned, mostly because too many partitions were moving.
    plans_refused,
    /// Changes whose administrator did not learn whether they were decided.
    undecided,
    /// Runs in which the ring could not be changed any more, because most acceptors were destroyed.
    unchangeable,
    /// How often an operator accepted the loss of data that only damaged records had.
    losses_accepted,
    /// Nodes that were force-removed.
    force_removed,
    /// Of those, nodes that were running.
    force_removed_alive,
    /// Plans that were not committed because they could have lost writes of a quorum.
    losses_refused,
    /// Layouts that left less than a majority of a key's owners.
    bereft,
    /// Acknowledged writes that reads may miss, because no remaining owner has them.
    forsaken,
    /// Writes whose only copies were on force-removed nodes.
    abandoned,
    /// Configurations retired by a node that did not know that a new owner was force-removed.
    retired_unaware,
    /// Transactions that both added a configuration to a row and retired one.
    views_skipped,
    /// How often a node was in sync with the owners of a key while one of them could not read its record.
    synced_beside_damage,
    /// Acknowledgements by nodes that are owners under one possible view and fallbacks under another.
    ambiguous_fallbacks,
    /// Acknowledgements that counted a fallback while the newest layout had replaced an owner that the write did not use.
    replaced_unused_owners,
    /// Requests that waited until a row had caught up with their view.
    caught_up,
    /// Requests that waited for a layout.
    held,
    /// Reads that ended without waiting for late answers.
    unlingered,
    /// Acknowledgements that counted a fallback.
    fallbacks,
    /// Versions minted by a fallback in the owners' place.
    minted_by_fallback,
    /// Hints written.
    hints_kept,
    /// Hints deleted after their delivery.
    hints_delivered,
    /// Hints that were rejected because the limit was reached.
    hints_overflowed,
    /// Objects that sync brought up to date.
    exchanged,
    /// Reaping audits that completed.
    audits,
    /// Audits that ended early.
    audits_blocked,
    /// Audits that completed while a node was absent.
    audits_with_absent,
    /// Records that those audits removed.
    reaped_with_absent,
    /// Members that a large ring left out of a broadcast because they were down.
    skipped_members,
    /// Audits in which a sweep stopped at its limit.
    audits_at_limit,
    /// Dead records that an audit kept because of a hint or a former owner.
    kept_for_notes,
    /// Records that replicas removed.
    reaped,
    /// Of those, the ones of scheduled audits.
    reaped_after_grace,
    /// Removed records with an expired value.
    reaped_expired,
    /// Records whose expired values were stripped.
    stripped,
    /// Of those, hints.
    stripped_hints,
    /// Rounds that stripped a strong value.
    strong_stripped,
    /// Rounds that outbid an abandoned promise.
    strong_settled,
    /// Records whose hidden values were dropped.
    collapsed,
    /// Sets and maps that were collapsed because concurrent updates had emptied them.
    collapsed_states,
    /// Entries that were evicted from caches.
    evicted,
    /// Records that were removed early, under space pressure.
    reaped_under_pressure,
    /// Replaced nodes that a reaper locked out.
    locked_out,
    /// Commits that were refused because the staged changes no longer gave the reviewed plan.
    plans_changed,
    /// Writes of peers that an audit fence refused.
    refused_writes,
    /// Writes that were refused because their sender is no member.
    refused_senders,
    /// Writes of clients that were minted again after they had been deleted and reaped.
    retried_after_reaping,
    /// Records rebuilt.
    rebuilt,
    /// Unreadable records that a scrub found.
    scrubbed,
    /// Damaged hints.
    rotten_hints,
    /// Updates of counters, sets and maps that clients sent, without their retries.
    updates,
    /// Of those, the ones that combine several calls.
    updates_combined,
    /// Attempts of updates that met an earlier attempt.
    updates_repeated,
    /// Attempts of updates whose earlier attempt may have been forgotten.
    updates_forgotten,
    /// Attempts of updates that a fallback minted.
    updates_by_fallback,
    /// Touches that found a value.
    touched,
    /// Calls of `expire` that changed the TTL of a plain value.
    revised,
    /// Requests that a node served by the median instead of its own clock.
    clock_corrected,
    /// Requests that were kept from a node in one of the documented windows of a wrong clock.
    clock_windows,
    /// Pages of groups that were listed.
    pages,
    /// Of those, the empty ones that were not the last.
    pages_empty,
    /// Queries of secondary indexes that have reached their end.
    index_queries,
    /// Keys that such queries were required to find.
    index_keys_owed,
    /// Entries that were counted without a read.
    index_entries_counted,
    /// Queries that failed because of a map.
    index_refusals,
    /// Indexes that a node has built from existing records.
    index_builds,
    /// Leftovers that were settled after a strong read.
    strong_leftovers,
    /// Times that an owner had replaced a value that a get could still return, and had to keep its entries.
    strong_entries_kept,
    /// Reads of a session that were judged.
    session_reads,
    /// Those that failed instead of showing too little.
    sessions_behind,
    /// Scans that completed.
    scans,
    /// Buckets that were emptied.
    buckets_emptied,
    /// Proposals of the autopilot that change addresses.
    autopilot_addresses,
    /// Those that replace nodes.
    autopilot_replacements,
    /// Those that add nodes.
    autopilot_joins,
    /// Those that serve leave requests.
    autopilot_leaves,
    /// Those that remove a dead node.
    autopilot_removals,
    /// Those that only forget departed nodes.
    autopilot_forgets,
    /// Those made by another node than the first acceptor.
    autopilot_failovers,
    /// Regions that finished joining.
    region_joins,
    /// Regions that left with their data copied.
    region_removals,
    /// Regions that were removed by force.
    region_losses,
    /// Of those, primaries.
    region_takeovers,
    /// Destroyed regions that came back after their removal.
    region_returns,
    /// Planned promotions that finished.
    region_promotions,
    /// Commands to cancel a change of the regions.
    region_cancellations,
    /// Nodes that took a new region id after a cancelled join.
    region_rejoins,
    /// Joins that were cancelled because the ring got a user before its first list.
    region_own_users,
    /// Imports that became a key's newest version although an acknowledged one had a higher clock.
    region_older_imports,
    /// Corrupt records that were rebuilt in a region.
    region_rebuilt,
    /// Mirrors of watches and feeds that were compared with the store.
    mirrors,
    /// Gaps that ended a watch.
    watch_gaps,
    /// Times that a feed caught up.
    feed_passes,
    /// Resets of a feed that had a token.
    feed_resets,
    /// Versions from other regions that watches had to deliver.
    region_watched,
    /// Buckets that were changed through the primary.
    region_bucket_changes,
    /// Checks of a key after a pass.
    region_passes,
    /// Writes that were acknowledged at `each_quorum`.
    region_each_quorum,
    /// Strong operations that were left to the primary.
    region_forwards,
    /// Strong operations that a later primary decided.
    region_strong_after_handover,
    /// Answers of replicas with a term that their receiver did not know.
    region_newer_terms,
    /// Calls between regions that were held up for seconds.
    region_late_calls,
    /// Acknowledged updates of counters and sets in regions.
    region_updates,
    /// Touches of expiring values in regions.
    region_touches,
    /// Records that were reaped while regions were linked.
    region_reaped,
    /// Of those, the ones that were reaped while a node of some region was absent.
    region_reaped_with_absent,
    /// Records that were stripped while regions were linked.
    region_stripped,
    /// Entries that were evicted in a region.
    region_evicted,
    /// Operations that a client took with it to another region.
    region_failovers,
    /// Lists of a group in a region.
    region_lists,
    /// Commits that succeeded for their clients.
    transaction_commits,
    /// Commits with a false condition.
    transaction_conflicts,
    /// Commits that failed with `maybe_applied`.
    transaction_doubts,
    /// Commits that a client repeated with the same idempotency key.
    transaction_repeats,
    /// Attempts that were aborted, and begun again.
    transaction_restarts,
    /// Attempts that the sweep finished.
    transaction_recoveries,
    /// Copies of records of transactions that were reaped.
    transaction_records_reaped,
    /// Backups that succeeded.
    transaction_backups,
    /// Steps that found a transaction excluded from a backup.
    transaction_exclusions,
    /// Retries of clients.
    retries,
}

impl Sometimes {
    /// Adds the counters of a coordinator.
    pub(crate) fn count(&mut self, counters: &Counters) {
        self.repairs += counters.repairs;
        self.late_attempts += counters.late_attempts;
        self.pin_overflows += counters.pin_overflows;
        self.fetches += counters.fetches;
        self.upgrades += counters.upgrades;
        self.hedges += counters.hedges;
        self.witnessed += counters.witnessed;
        self.levelled += counters.caught_up;
        self.slow_disk_avoided += counters.slow_disk_avoided;
        self.corrupt += counters.corrupt;
        self.unclaimed += counters.unclaimed;
        self.forwarded += counters.forwarded;
        self.timeouts += counters.timeouts;
        self.overloads += counters.overloads;
        self.unlingered += counters.late_replies_skipped;
    }

    /// Adds the counters of a node's maintenance.
    pub(crate) fn count_maintenance(&mut self, status: &maintenance::MaintenanceStatus) {
        self.exchanged += status.exchange.repaired;
    }
}

#[derive(Clone, Debug, Default)]
pub struct Figures {
    /// Operations that ended for their clients.
    pub operations: u64,
    pub succeeded: u64,
    /// Of these, failures that may have been applied.
    pub unclear: u64,
    /// Writes that a coordinator acknowledged.
    pub acknowledged: u64,
    /// Faults, without those of single messages.
    pub faults: u64,
    pub struck: BTreeMap<Fault, u64>,
    /// Messages dropped because of a network partition.
    pub messages_cut: u64,
    pub messages_lost: u64,
    pub messages_doubled: u64,
    /// Records damaged in transit.
    pub messages_damaged: u64,
    pub events: u64,
    /// Records that were sent to new owners for their first copies.
    pub copied: u64,
    pub simulated_us: u64,
    /// Records and replies that the oracle checked.
    pub judged: u64,
    /// Branches taken.
    pub sometimes: Sometimes,
    pub exemptions: exemption::Counts,
}

impl Figures {
    pub(crate) fn count_result(&mut self, result: &Result<Reply, Error>) {
        self.operations += 1;
        match result {
            Ok(_) => self.succeeded += 1,
            Err(error) => self.unclear += u64::from(error.maybe_applied()),
        }
    }

    pub(crate) fn end(&mut self, now_us: u64, events: u64, retries: u64, oracle: &Oracle) {
        self.simulated_us = now_us;
        self.events = events;
        self.acknowledged = oracle.acknowledged();
        self.judged = oracle.judged;
        self.sometimes += oracle.seen;
        self.sometimes.retries = retries;
    }
}

impl AddAssign for Figures {
    fn add_assign(&mut self, more: Self) {
        self.operations += more.operations;
        self.succeeded += more.succeeded;
        self.unclear += more.unclear;
        self.acknowledged += more.acknowledged;
        self.faults += more.faults;
        more.struck.into_iter().for_each(|(fault, count)| *self.struck.entry(fault).or_default() += count);
        self.messages_cut += more.messages_cut;
        self.messages_lost += more.messages_lost;
        self.messages_doubled += more.messages_doubled;
        self.messages_damaged += more.messages_damaged;
        self.copied += more.copied;
        self.events += more.events;
        self.simulated_us += more.simulated_us;
        self.judged += more.judged;
        self.sometimes += more.sometimes;
        more.exemptions.into_iter().for_each(|(name, count)| *self.exemptions.entry(name).or_default() += count);
    }
}
