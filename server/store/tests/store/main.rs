//! Integration tests of one node's store through its public API: its responses, and what it preserves when it is
//! killed, filled, corrupted or misused.

mod agreed;
mod bucket_sizes;
#[cfg(target_os = "linux")]
mod cold;
mod compaction;
mod crash;
mod damage;
#[path = "../../../../tests/support/src/disk.rs"]
#[allow(dead_code, unreachable_pub, reason = "shared with the tests of other crates")]
mod disk;
mod expiry;
mod failing;
mod full;
#[path = "../../../../tests/support/src/harness.rs"]
#[allow(dead_code, unreachable_pub, reason = "shared with the tests of other crates")]
mod harness;
mod header;
mod hint_crash;
mod hint_damage;
mod hints;
mod lost_files;
mod moves;
mod opening;
mod page_kinds;
#[path = "../../../../tests/support/src/pages.rs"]
#[allow(dead_code, unreachable_pub, reason = "shared with the tests of other crates")]
mod pages;
mod parent_directories;
mod process;
mod round_trip;
mod sizes;
mod support;
mod sweep;
mod trees;
mod upgrading;
