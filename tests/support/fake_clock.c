// A library for LD_PRELOAD that shifts a process's clocks by the offsets in the file OFFSETS, which may change at any time.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define SECOND_NS 1000000000

static const volatile struct {
  int64_t realtime_ns, monotonic_ns;
} *offsets;

static int (*real_clock_gettime)(clockid_t, struct timespec *);
static long (*real_syscall)(long, ...);

// Other constructors may need this library before its own has run.
__attribute__((constructor)) static void initialize(void) {
  if (offsets) return;
  real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
  real_syscall = dlsym(RTLD_NEXT, "syscall");
  int fd = open(OFFSETS, O_RDONLY);
  offsets = mmap(NULL, sizeof *offsets, PROT_READ, MAP_SHARED, fd, 0);
  if (offsets == MAP_FAILED) abort();
  close(fd);
}

static int64_t offset_ns(clockid_t clock) {
  switch (clock) {
  case CLOCK_REALTIME:
  case CLOCK_REALTIME_COARSE:
    return offsets->realtime_ns;
  case CLOCK_MONOTONIC:
  case CLOCK_MONOTONIC_COARSE:
  case CLOCK_MONOTONIC_RAW:
  case CLOCK_BOOTTIME:
    return offsets->monotonic_ns;
  default:
    return 0;
  }
}

static struct timespec shifted(struct timespec time, int64_t ns) {
  __int128 total = (__int128)time.tv_sec * SECOND_NS + time.tv_nsec + ns;
  return (struct timespec){total / SECOND_NS, total % SECOND_NS};
}

int clock_gettime(clockid_t clock, struct timespec *time) {
  initialize();
  int64_t offset;
  // A reading from before a suspension must not get the offset from after it, or the monotonic clock would go back.
  do {
    offset = offset_ns(clock);
    if (real_clock_gettime(clock, time) < 0) return -1;
  } while (offset != offset_ns(clock));
  *time = shifted(*time, offset);
  return 0;
}

// Rust's timed waits pass an absolute deadline to the kernel, whose clocks are not shifted.
long syscall(long number, ...) {
  initialize();
  long arguments[6];
  va_list list;
  va_start(list, number);
  for (int at = 0; at < 6; at++) arguments[at] = va_arg(list, long);
  va_end(list);

  struct timespec deadline;
  if (number == SYS_futex && ((int)arguments[1] & FUTEX_CMD_MASK) == FUTEX_WAIT_BITSET && arguments[3]) {
    clockid_t clock = arguments[1] & FUTEX_CLOCK_REALTIME ? CLOCK_REALTIME : CLOCK_MONOTONIC;
    deadline = shifted(*(struct timespec *)arguments[3], -offset_ns(clock));
    arguments[3] = (long)&deadline;
  }
  return real_syscall(number, arguments[0], arguments[1], arguments[2], arguments[3], arguments[4], arguments[5]);
}
