//! The replication protocol of Amazon's Dynamo (DeCandia et al., SOSP 2007), as pure state machines.
//!
//! `docs/design/` explains the protocol, and `docs/reference/glossary.md` defines its terms.
//!
//! # From the paper to the modules
//!
//! | Section | Topic | Modules |
//! |---|---|---|
//! | 4.1 System interface | Operations, their results, and the opaque context | [`operation`], [`token`] |
//! | 4.2 Partitioning | Hashing keys onto the ring, and assigning partitions to nodes | [`ident`], [`layout`] |
//! | 4.3 Replication | A node's copy of its partitions, and the record format | [`replica`], [`record`] |
//! | 4.4 Data versioning | Dotted version vector sets, in place of vector clocks | [`version`] |
//! | 4.5 Execution of get and put | Coordinating a request, and counting R and W | [`coordinator`], [`quorum`] |
//! | 4.6 Hinted handoff | Choosing fallback nodes for a sloppy quorum | [`layout::fallbacks`] |
//! | | Storing and delivering hints | [`hint`], [`handoff`] |
//! | 4.7 Replica synchronization | Merkle trees, and anti-entropy with them | [`merkle`], [`exchange`] |
//! | | Messages between nodes about whole partitions | [`peer`] |
//! | 4.8 Membership | The ring's history, and operators' changes to it | [`ring`], [`staging`], [`departures`] |
//! | 4.8.3 Failure detection | A circuit breaker for each peer | [`peer_health`] |
//! | 4.9 Adding and removing nodes | Moving partitions to new owners | [`rebalance`], [`rebalance_progress`] |
//! | 5 Implementation | A state machine for each request, and read repair | [`coordinator`] |
//! | 6.2 Uniform load distribution | Balancing equal-sized partitions over the nodes (strategy 3) | [`planner`] |
//! | 6.4 Client-driven coordination | Clients route to an owner, which coordinates | [`layout`], [`layout::delta`] |
//! | 6.5 Background tasks | Scheduling and throttling repair | [`maintenance`], [`round`], [`local_partitions`] |
//!
//! Gossip (4.8) and the storage engine (5) perform I/O, so they are in `server/`.
//!
//! # Beyond the paper
//!
//! | Feature | Modules |
//! |---|---|
//! | Agreement on each ring change, by Paxos | [`proposer`], [`acceptor`] |
//! | Routine ring changes without an operator | [`autopilot`] |
//! | Strong (linearizable) keys, by CASPaxos | [`version::register`] |
//! | Transactions on strong keys | [`transaction`] |
//! | Counters, sets and maps (CRDTs) | [`crdt`] |
//! | Ordered groups of keys, range reads and parallel scans | [`group`], [`range_read`], [`segment`] |
//! | Secondary indexes | [`index`] |
//! | Safe retries of writes | [`command`], [`version::guard`] |
//! | Hedged reads (speculative retry) | [`hedging`] |
//! | Clocks for TTLs and last writer wins | [`hlc`], [`cluster_time`] |
//! | Reaping (purging) tombstones and expired values | [`reap`], [`custody`] |
//! | Rebuilding corrupt records from other owners | [`rebuild`] |
//! | Watches: streams of every write | [`watch`] |
//! | Change feeds: streams of the current states of changed keys | [`feed`] |
//! | Regions: rings that replicate to each other asynchronously | [`region_role`] |
//! | Access control, quotas and storage options | [`access`] |
//! | Cluster-wide settings | [`settings`] |
//! | Rolling upgrades, and the values that the wire formats reserve | [`upgrade`], [`reserved`] |
//! | Prefetching the memory of a batch | [`cpu_cache`] |
//! | Deterministic simulation: time, seeded randomness and injected bugs | [`tick`], [`random`], [`bug`] |
//!
//! # Purity
//!
//! Nothing in this crate performs I/O, reads a clock, or draws entropy. The caller, or *driver*, passes in the time as
//! a [`tick::Tick`] and randomness as arguments, and executes the *effects* that a state machine returns. The server,
//! the client, the simulator and the tests drive the same machines.
//!
//! # Layering
//!
//! Imports run one way. Identifiers and layouts are at the bottom, then come versions and quorums, then the coordinator
//! and repair, with maintenance above them all. `tests/repo/layers.rs` defines the order and checks it.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod acceptor;
pub mod access;
pub mod autopilot;
pub mod bug;
pub mod cluster_time;
pub mod codec;
pub mod command;
pub mod coordinator;
pub mod cpu_cache;
pub mod crdt;
pub mod custody;
pub mod departures;
pub mod exchange;
pub mod feed;
pub mod group;
pub mod handoff;
pub mod hedging;
pub mod hint;
pub mod hlc;
pub mod ident;
pub mod index;
pub mod layout;
pub mod local_partitions;
pub mod maintenance;
pub mod merkle;
pub mod operation;
pub mod peer;
pub mod peer_health;
pub mod planner;
pub mod proposer;
pub mod quorum;
pub mod random;
pub mod range_read;
pub mod reap;
pub mod rebalance;
pub mod rebalance_progress;
pub mod rebuild;
pub mod record;
mod region_codec;
pub mod region_role;
pub mod replica;
pub mod reserved;
pub mod ring;
pub mod round;
pub mod segment;
pub mod settings;
pub mod staging;
pub mod tick;
pub mod token;
pub mod transaction;
pub mod upgrade;
pub mod version;
pub mod watch;
