//! The event counters of a node. Each worker has its own set, so counting never makes two cores share a cache line;
//! `status` adds them up. They only increase, except for those that serve as gauges.

use std::sync::atomic::{AtomicU64, Ordering};

/// A counter that one thread changes and any thread may read.
#[derive(Debug, Default)]
pub struct Count(AtomicU64);

impl Count {
    pub fn one(&self) {
        self.add(1);
    }

    pub fn add(&self, number: u64) {
        self.0.fetch_add(number, Ordering::Relaxed);
    }

    /// Subtracts `number`, for counters that show a current number.
    pub fn subtract(&self, number: u64) {
        self.0.fetch_sub(number, Ordering::Relaxed);
    }

    /// Sets the counter to a number that was counted elsewhere.
    pub fn set(&self, number: u64) {
        self.0.store(number, Ordering::Relaxed);
    }

    pub fn read(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

macro_rules! counters {
    ($($name:ident: $help:literal,)+) => {
        /// One worker's counters. Aligned so that two workers' sets share no cache line.
        #[derive(Debug, Default)]
        #[repr(align(128))]
        pub struct Counters {
            $(#[doc = $help] pub $name: Count,)+
        }

        impl Counters {
            /// Name, value and meaning of each counter, added up over all workers.
            pub fn sum(all: &[impl AsRef<Self>]) -> Vec<(&'static str, u64, &'static str)> {
                vec![$((stringify!($name), all.iter().map(|counters| counters.as_ref().$name.read()).sum(), $help),)+]
            }
        }
    };
}

counters! {
    gets_found: "gets that found at least one value",
    gets_not_found: "gets that found no value",
    gets_failed: "gets that ended in an error",
    puts_stored: "puts that reached their quorum",
    puts_failed: "puts that ended in an error, whether or not they may have been applied",
    deletes_stored: "deletes that reached their quorum",
    deletes_failed: "deletes that ended in an error, whether or not they may have been applied",
    operations_invalid: "invalid operations rejected without being executed",
    layouts_asked_for: "requests for the layout",
    layouts_told: "responses that carried all or part of a layout; the other requests already had the latest one",
    layouts_told_as_deltas: "layout responses that carried only a delta",
    layouts_told_bytes: "bytes of all layout responses",
    batches: "client calls that carried operations",
    batch_operations: "operations in client calls; divide by batches for the mean batch size",
    forwards: "operations forwarded to an owner of their key",
    slow_disk_avoided: "writes forwarded to an owner with a faster disk, because this node's disk is slow",
    forwarded_here: "operations that another node forwarded to this one",
    peer_batches_in: "calls from other nodes",
    peer_operations_in: "operations in calls from other nodes",
    peer_batches_out: "calls to other nodes",
    peer_operations_out: "operations in calls to other nodes; divide by peer_batches_out for the mean batch size",
    peer_calls_timed_out: "calls to other nodes that timed out",
    peer_calls_lost: "calls to other nodes that lost their connection before the response",
    peer_operations_unsent: "operations not sent to another node because it was down or its queue was full",
    repairs: "merged records sent to replicas by read repair",
    repairs_dropped: "read repairs not sent because a queue was full; a later read tries again",
    late_attempts: "write attempts refused because their time limit had passed; a waiting client resends them",
    pin_overflows: "writes to keys with more retried writes than they can track; an overwritten value can return as a sibling",
    puts_levelled: "puts without a context that first fetched versions of the key that this node lacked",
    read_fetches: "records fetched after the reply because only their digest was known",
    read_hedges: "hedged reads: records requested from another replica because the first was slow",
    read_hedges_withheld: "hedged reads skipped because the hedging budget was exhausted",
    hints_sent: "writes sent to fallback nodes as hints for unresponsive owners",
    hints_lost: "hints that a fallback refused or did not acknowledge",
    hint_reads: "hint reads on fallback nodes, including this one",
    stood_in: "operations that this node coordinated as a fallback, because no owner could be reached",
    reads_shared: "reads that a busy worker handed to an idle one",
    writes_paced: "background writes delayed for other clients",
    lingers_cut_short: "completed operations that stopped waiting for late replicas because too many were already waiting",
    feed_entries: "keys sent to consumers of change feeds",
    feed_gaps: "feed requests for changes that this node's log no longer has",
    index_reads: "strong reads that this node made to confirm its secondary indexes or to remove replaced entries",
    transactions_restarted: "attempts of transactions that were aborted by a waiting operation, and begun again",
    transactions_recovered: "transactions that this node finished because their coordinator had not",
    quorum_timeouts: "operations that timed out",
    overloads: "operations refused because too many were in flight",
    expired: "operations dropped because their deadline had passed before any work was done",
    stale_views: "operations from other nodes rejected because their view of the partition was stale",
    corrupt_records: "damaged records found on this node or another one; none was served",
    connections_accepted: "connections accepted",
    connections_refused: "connections closed immediately because too many were open",
    connections_failed: "connections ended by a malformed frame, a limit or a timeout",
    panics: "connections ended by a bug; please report it with the log",
    hellos_refused: "handshakes rejected: wrong version, cluster or secret",
    clients: "open client connections",
    peers: "open connections from other nodes",
    strangers: "open connections that have not completed the handshake",
    operations_in_flight: "operations in flight from clients and other nodes",
    client_operations_in_flight: "operations in flight that a drain waits for: those of this region's clients",
    bytes_in_flight: "bytes of requests in flight from clients and other nodes",
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::Counters;

    #[test]
    fn the_counters_of_all_workers_are_added_up_by_name() {
        let workers = [Arc::new(Counters::default()), Arc::new(Counters::default())];
        workers[0].batches.add(2);
        workers[1].batches.one();
        let sum = Counters::sum(&workers);
        assert_eq!(sum.iter().find(|(name, ..)| *name == "batches").map(|(_, number, _)| *number), Some(3));
    }
}
