"""Runs jobs side by side, each exactly once and in a process group of its own. There are no retries."""

import contextlib
import itertools
import os
import signal
import subprocess
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from .job import REPORT, Job, Lane, Outcome, Result, results

# Low enough that nodes with deadlines get the CPU first, high enough that these jobs progress beside them.
NICENESS = 10

POLL_SECONDS = 0.01


@dataclass(frozen=True)
class Finished:
    job: Job
    results: Sequence[Result]
    output: str = ""
    seconds: float = 0.0
    cpu_seconds: float = 0.0

    @property
    def has_failed(self) -> bool:
        return any(result.outcome is Outcome.FAILED for result in self.results)


@dataclass(frozen=True)
class Running:
    job: Job
    process: subprocess.Popen[bytes]
    # A file, not a pipe: a pipe would stay open for as long as any process that the job left behind.
    log: Path
    started: float


class Pool:
    def __init__(self, scratch: Path, slots: Mapping[Lane, int], timeout_seconds: float) -> None:
        self._logs = (scratch / f"{number}.log" for number in itertools.count())
        self._slots = slots
        self._timeout_seconds = timeout_seconds
        # Cluster jobs can starve those at a low priority, whose timeouts therefore count from here.
        self._last_cluster_job = 0.0

    def run(
        self, jobs: Sequence[Job], on_poll: Callable[[Sequence[Running], int], None] = lambda _running, _waiting: None
    ) -> Generator[Finished]:
        """Starts the jobs of each lane in their order, and yields them as they finish. `on_poll` gets the running jobs
        and the number of waiting ones."""
        waiting = {lane: [job for job in reversed(jobs) if job.lane is lane] for lane in Lane}
        running: list[Running] = []
        try:
            while running or any(waiting.values()):
                for lane, queue in waiting.items():
                    while queue and sum(it.job.slots for it in running if it.job.lane is lane) < self._slots[lane]:
                        started = self._start(queue.pop())
                        if isinstance(started, Running):
                            running.append(started)
                        else:
                            yield started
                on_poll(running, sum(map(len, waiting.values())))
                time.sleep(POLL_SECONDS)
                now = time.monotonic()
                if any(one.job.lane is Lane.CLUSTER for one in running):
                    self._last_cluster_job = now
                for one in list(running):
                    if finished := self._reap(one, now):
                        running.remove(one)
                        yield finished
        finally:
            for one in running:
                kill_group(one.process)
                one.process.wait()

    def _start(self, job: Job) -> Running | Finished:
        if job.missing:
            return Finished(job, [Result(job.name, Outcome.SKIPPED, job.missing)])
        log, started = next(self._logs), time.monotonic()
        command = [str(word).replace(REPORT, str(log.with_suffix(".xml"))) for word in job.command]
        if job.lane is not Lane.CLUSTER:
            command = ["nice", "-n", str(NICENESS), *command]
        try:
            with log.open("wb") as file:
                process = subprocess.Popen(
                    command,
                    cwd=job.folder,
                    env={**os.environ, **job.environment},
                    stdin=subprocess.DEVNULL,
                    stdout=file,
                    stderr=subprocess.STDOUT,
                    # Not a session of its own: Linux would then schedule it as a group and ignore its niceness.
                    process_group=0,
                )
        except OSError as error:
            return Finished(job, [Result(job.name, Outcome.FAILED, f"it did not start: {error}")])
        return Running(job, process, log, started)

    def _reap(self, running: Running, now: float) -> Finished | None:
        job, seconds = running.job, now - running.started
        starved = 0.0 if job.lane is Lane.CLUSTER else max(0.0, self._last_cluster_job - running.started)
        is_late = seconds - starved > self._timeout_seconds
        if is_late:
            kill_group(running.process)
        exited, status, usage = os.wait4(running.process.pid, 0 if is_late else os.WNOHANG)
        if not exited:
            return None
        # A group's id is not reused while it has a member.
        kill_group(running.process)
        code = running.process.returncode = os.waitstatus_to_exitcode(status)
        output = running.log.read_text(errors="replace")
        running.log.unlink()
        if is_late:
            found = [Result(job.name, Outcome.FAILED, f"killed after {self._timeout_seconds:.0f} s")]
        else:
            found = results(job, code, output, running.log.with_suffix(".xml"))
        return Finished(job, found, output, seconds, usage.ru_utime + usage.ru_stime)


def kill_group(process: subprocess.Popen[bytes]) -> None:
    """Kills a job and everything that it has started."""
    # macOS reports a group of zombies as a permission error.
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(process.pid, signal.SIGKILL)
