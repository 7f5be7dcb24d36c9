//! End-to-end tests on real processes, covering the CLI, consistency guarantees, faults, HTTP and ring changes.

mod cli {
    mod arguments;
    mod auth;
    mod bucket;
    mod bucket_contents;
    mod certificates;
    mod compact;
    mod compression;
    mod data_types;
    mod dev;
    mod dump;
    mod files;
    mod groups;
    mod indexes;
    mod kv;
    pub(crate) mod local;
    mod lock;
    mod operations_page;
    mod operators;
    mod reaping;
    mod ring;
    mod rotation;
    mod security_page;
    mod serve;
    mod status;
    mod testkit;
    mod url;
}
mod consistency {
    mod data_types;
    mod groups;
    mod indexes;
    mod rankings;
    mod reaped_sessions;
    mod retries;
    mod scans;
    mod sessions;
    mod strong;
    mod touch;
    mod transaction_readers;
    mod transactions;
    mod watch;
}
mod faults {
    mod amnesia;
    pub(crate) mod clocks;
    mod cold_reads;
    mod detection;
    mod failures;
    mod full_disk;
    mod latency;
    mod losses;
    mod memory_limit;
    mod networks;
    mod packet_loss;
    mod pages;
    mod slow_disk;
}
mod http;
mod ring {
    mod autopilot;
    mod departed;
    mod fleet;
    mod founding;
    mod growing;
    mod init;
    mod joiners;
    mod pulling;
    mod replacing;
}

/// Nodes that run inside the test's process, with a raw RPC client.
#[path = "../../server/node/daemon/tests/support/cluster.rs"]
#[allow(dead_code, unreachable_pub, reason = "the tests of the node use the rest")]
mod in_process;
