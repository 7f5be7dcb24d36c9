//! The current time for admin commands. They use the cluster's time rather than the system clock, because they often
//! run on a node whose own clock may be wrong.

use std::time::UNIX_EPOCH;

use parking_lot::Mutex;
use quorate::{Client, cluster_clock::ClusterClock, hlc};

/// The clock of the cluster that this process connected to last.
static CLOCK: Mutex<Option<ClusterClock>> = Mutex::new(None);

pub(super) fn follow(client: &Client) {
    *CLOCK.lock() = Some(ClusterClock::from(client));
}

/// Returns the cluster's time in milliseconds since 1970, or this machine's time before the first connection. Expiry is
/// checked against this time.
pub fn cluster_ms() -> u64 {
    let clock = CLOCK.lock();
    clock.as_ref().map_or_else(wall_ms, |clock| clock.now().as_millis() as u64)
}

/// [`cluster_ms`] as a hybrid logical clock.
pub fn clock_now() -> u64 {
    hlc::clock_of(cluster_ms())
}

/// The time of this machine, in milliseconds since 1970.
pub fn wall_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64)
}
