// A library for LD_PRELOAD that kills the process before the flush whose number is in KILLED_AT.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>

static _Atomic int flushes;

static int flush(const char *name, int fd) {
  if (flushes++ == atoi(getenv("KILLED_AT"))) {
    fputs("killed at a flush\n", stderr);
    raise(SIGKILL);
  }
  return ((int (*)(int))dlsym(RTLD_NEXT, name))(fd);
}

int fsync(int fd) { return flush("fsync", fd); }
int fdatasync(int fd) { return flush("fdatasync", fd); }
