//! One slow disk of three: writes avoid it, and `status` names it. A preloaded library delays every flush of one node.

use std::time::{Duration, Instant};

use quorate::{Client, Level};
use quorate_tests::{cluster::Cluster, preload, skip, wait_until};
use serde_json::Value;

/// The duration of a flush on the slow disk: ten times that of the slowest healthy disk.
const FLUSH: Duration = Duration::from_millis(400);

/// The journal writes and flushes by one call of the system, which passes by the C library: a filter turns that into a signal, whose
/// handler does the same with two calls.
const SHIM: &str = r#"
#define _GNU_SOURCE
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <stddef.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <ucontext.h>
#include <unistd.h>

#if defined(__x86_64__)
#define ARGUMENT(at) machine->gregs[(const int[]){REG_RDI, REG_RSI, REG_RDX, REG_R10, REG_R8}[at]]
#define RESULT machine->gregs[REG_RAX]
#else
#define ARGUMENT(at) machine->regs[at]
#define RESULT machine->regs[0]
#endif

int fdatasync(int fd) {
  usleep(400 * 1000);
  return syscall(SYS_fdatasync, fd);
}

static void write_durably(int signal, siginfo_t *information, void *context) {
  mcontext_t *machine = &((ucontext_t *)context)->uc_mcontext;
  int before = errno, fd = ARGUMENT(0);
  long written = syscall(SYS_pwritev, fd, ARGUMENT(1), ARGUMENT(2), ARGUMENT(3), ARGUMENT(4));
  if (written >= 0 && fdatasync(fd) < 0) written = -1;
  RESULT = written < 0 ? -errno : written;
  errno = before;
}

__attribute__((constructor)) static void watch(void) {
  struct sigaction action = {.sa_sigaction = write_durably, .sa_flags = SA_SIGINFO | SA_RESTART};
  struct sock_filter filter[] = {
    BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
    BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_pwritev2, 0, 1),
    BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_TRAP),
    BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
  };
  struct sock_fprog program = {.len = 4, .filter = filter};
  sigaction(SIGSYS, &action, NULL);
  prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
  prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program);
}
"#;

fn names_its_disk(node: &Value) -> bool {
    node["warnings"]
        .as_array()
        .expect("a list")
        .iter()
        .any(|one| one.as_str().is_some_and(|text| text.contains("disk is slow")))
}

#[test]
fn writes_go_round_a_slow_disk_and_status_names_it() {
    let folder = tempfile::tempdir().expect("a folder");
    let Some(library) = preload(folder.path(), SHIM) else { return skip("a slow disk: no C compiler") };
    let mut cluster = Cluster::start(3);
    cluster.stop(0);
    cluster.restart_with(0, &[("LD_PRELOAD", &library)]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let client = Client::builder().endpoints(&cluster.endpoints()).timeout(Duration::from_secs(20));
        let db = client.connect().await.expect("the client connects");
        for level in [Level::Quorum, Level::Available] {
            // Before the first flushes have ended, the speed of the disks is unknown.
            for at in 0..30 {
                db.put(format!("first-{at}"), "v").level(level).await.expect("a put succeeds");
            }
            let mut slow = 0;
            for at in 0..300 {
                let started = Instant::now();
                let stored = db.put(format!("key-{at}"), "v").level(level).await.expect("a put succeeds");
                slow += usize::from(started.elapsed() >= FLUSH * 9 / 10);
                assert_eq!(stored.siblings, 1);
            }
            // One key in three usually has the slow node as its coordinator; a busy machine makes some others slow.
            assert!(slow <= 50, "{slow} of 300 puts at {level:?} took as long as a flush of the slow disk");
        }
        let nodes = || cluster.ask(&["status"]).as_array().expect("a list of nodes").clone();
        // A stall during a commit makes a healthy disk look slow until further commits have lowered its average.
        wait_until("status names only the slow disk", || {
            cluster.run(&["kv", "put", "key-0", "v"]).expect(0);
            nodes().iter().filter(|node| names_its_disk(node)).map(|node| &node["name"]).eq(["n1"])
        });
        let avoided: u64 = nodes().iter().filter_map(|node| node["counters"]["slow_disk_avoided"].as_u64()).sum();
        assert!(avoided > 0, "no write was handed on");
    });
}
