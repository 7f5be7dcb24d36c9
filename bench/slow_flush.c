// Runs a command, and delays every flush of it and its descendants. See bench/slow-flush.
//
// A seccomp filter hands the system calls to a supervisor, which lets each continue after the delay. This works for any
// language, unlike LD_PRELOAD. Flushes overlap, as on a network volume.
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <signal.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

// Further flushes wait in the kernel until there is room.
#define WAITING_MAX 1024
// LMDB writes its meta page, which is shorter than this, through a descriptor with O_DSYNC.
#define SHORT_WRITE_BYTES 256
#define NS_PER_SECOND 1000000000

#define LOAD(field) BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, field))
#define NOTIFY BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF)
#define ALLOW BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW)
#define DELAY(call) BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, call, 0, 1), NOTIFY
#define DELAY_WITH_FLAGS(call, argument, flags)                    \
  BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, call, 0, 4), LOAD(args[argument]), \
      BPF_JUMP(BPF_JMP | BPF_JSET | BPF_K, flags, 0, 1), NOTIFY, ALLOW

static int install_filter(void) {
  struct sock_filter filter[] = {
    LOAD(nr),
    DELAY(SYS_fsync),
    DELAY(SYS_fdatasync),
    DELAY_WITH_FLAGS(SYS_msync, 2, MS_SYNC),
    DELAY_WITH_FLAGS(SYS_pwritev2, 5, RWF_DSYNC | RWF_SYNC),
    BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_pwrite64, 0, 3),
    LOAD(args[2]),
    BPF_JUMP(BPF_JMP | BPF_JGE | BPF_K, SHORT_WRITE_BYTES, 1, 0),
    NOTIFY,
    ALLOW,
  };
  struct sock_fprog program = {.len = sizeof filter / sizeof *filter, .filter = filter};
  // Signals must not restart the delay. The last flag stops seccomp from slowing down speculative execution.
  unsigned flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV | SECCOMP_FILTER_FLAG_SPEC_ALLOW;
  prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
  return syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &program);
}

static int64_t now_ns(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return (int64_t)now.tv_sec * NS_PER_SECOND + now.tv_nsec;
}

static int is_flush(const struct seccomp_notif *request) {
  if (request->data.nr != SYS_pwrite64) return 1;
  char path[64];
  unsigned flags = 0;
  snprintf(path, sizeof path, "/proc/%u/fdinfo/%d", request->pid, (int)request->data.args[0]);
  FILE *information = fopen(path, "r");
  if (!information) return 0;
  int found = fscanf(information, "pos: %*d flags: %o", &flags);
  fclose(information);
  return found == 1 && (flags & O_DSYNC);
}

// Fails only if the caller was killed.
static void resume(int listener, uint64_t id) {
  struct seccomp_notif_resp response = {.id = id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
  ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &response);
}

// All delays are equal, so flushes are due in the order of their arrival.
static void supervise(int listener, int64_t delay_ns) {
  struct { uint64_t id; int64_t due_ns; } waiting[WAITING_MAX];
  size_t first = 0, count = 0;
  prctl(PR_SET_TIMERSLACK, 1);
  for (;;) {
    int64_t left_ns = count ? waiting[first].due_ns - now_ns() : NS_PER_SECOND;
    if (left_ns <= 0) {
      resume(listener, waiting[first].id);
      first = (first + 1) % WAITING_MAX;
      count--;
      continue;
    }
    struct pollfd readable = {.fd = listener, .events = count < WAITING_MAX ? POLLIN : 0};
    struct timespec timeout = {.tv_sec = left_ns / NS_PER_SECOND, .tv_nsec = left_ns % NS_PER_SECOND};
    struct seccomp_notif request = {0};
    if (ppoll(&readable, 1, &timeout, NULL) <= 0 || ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &request) < 0) continue;
    if (is_flush(&request)) {
      size_t last = (first + count++) % WAITING_MAX;
      waiting[last].id = request.id;
      waiting[last].due_ns = now_ns() + delay_ns;
    } else {
      resume(listener, request.id);
    }
  }
}

int main(int count, char **arguments) {
  char *unit = NULL;
  double delay_ms = count > 2 ? strtod(arguments[1], &unit) : -1;
  if (!(delay_ms >= 0 && delay_ms <= 60000) || unit == arguments[1] || *unit) {
    errx(2, "usage: bench/slow-flush MILLISECONDS COMMAND [ARGUMENT...]");
  }
  int listener = install_filter();
  if (listener < 0) err(1, "cannot intercept flushes, which needs Linux 5.19");
  pid_t command = getpid(), supervisor = fork();
  if (supervisor < 0) err(1, "fork");
  if (supervisor == 0) {
    // It outlives Ctrl-C, so that the command can still flush while it stops.
    setpgid(0, 0);
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() == command) supervise(listener, delay_ms * 1e6);
    return 0;
  }
  execvp(arguments[2], arguments + 2);
  err(127, "%s", arguments[2]);
}
