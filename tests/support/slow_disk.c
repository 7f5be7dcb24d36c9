// A library for LD_PRELOAD that delays each flush. Flushes also wait while the file named by HOLD_FLUSHES exists.
//
// The journal writes and flushes in one system call that bypasses the C library. A seccomp filter turns that call into a
// signal, whose handler makes two calls instead.
#define _GNU_SOURCE
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <stddef.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <ucontext.h>
#include <unistd.h>

#ifndef FLUSH_MS
#define FLUSH_MS 400
#endif

#if defined(__x86_64__)
#define ARGUMENT(at) machine->gregs[(const int[]){REG_RDI, REG_RSI, REG_RDX, REG_R10, REG_R8}[at]]
#define RESULT machine->gregs[REG_RAX]
#else
#define ARGUMENT(at) machine->regs[at]
#define RESULT machine->regs[0]
#endif

static const char *hold;

int fdatasync(int fd) {
  while (hold && access(hold, F_OK) == 0) usleep(10 * 1000);
  usleep(FLUSH_MS * 1000);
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
  hold = getenv("HOLD_FLUSHES");
  sigaction(SIGSYS, &action, NULL);
  prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
  prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program);
}
