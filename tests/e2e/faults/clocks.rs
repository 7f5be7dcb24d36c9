//! Tests that `quorate status` reports a node whose clock is an hour off, whichever node is queried. A preloaded
//! library shifts the clock of one process.

use quorate_tests::{cluster::Cluster, command::ask, preload, skip};

/// C source of the preloaded library, which adds an hour to the system time.
pub(crate) const LATER: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <time.h>
int clock_gettime(clockid_t clock, struct timespec *time) {
  static int (*real)(clockid_t, struct timespec *);
  if (!real) real = dlsym(RTLD_NEXT, "clock_gettime");
  int result = real(clock, time);
  if (clock == CLOCK_REALTIME) time->tv_sec += 3600;
  return result;
}
"#;

#[test]
fn a_node_whose_clock_is_an_hour_off_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let Some(library) = preload(folder.path(), LATER) else {
        return skip("a node with a wrong clock: no C compiler on this machine");
    };
    let mut cluster = Cluster::start(2);
    (0..2).for_each(|node| cluster.kill(node));
    cluster.spawn(0);
    cluster.restart_with(1, &[("LD_PRELOAD", &library)]);
    cluster.node_mut(0).wait_until_listening();
    for node in 0..2 {
        let address = cluster.address(node).to_string();
        let ran = ask(&address, &["status"]);
        let told = ran.text();
        let named: Vec<&str> = told.lines().filter(|line| line.contains("clock")).collect();
        assert!(
            matches!(named[..], [line] if line.contains("n2: its clock is 1h") && line.contains("ahead")),
            "{told}"
        );
    }
}
