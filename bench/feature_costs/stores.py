"""Running stores, and the worker processes that call them.

A worker answers three lines with one line of JSON each. It parses a job, runs it and says how many seconds that took,
and then sends the replies as text. The CPU clocks are read around the second exchange, to count only the calls."""

import json
import subprocess
import tempfile
import threading
import time
from abc import ABC, abstractmethod
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, NamedTuple

import environment
import harness
import servers
import valkey
from nodes import Nodes, starting
from servers import HOST

from .builds import Build
from .cases import LIBRARIES, STRONG, Data, Step
from .jobs import Calls, CaseError, Job

# For one call, and for a whole job. Both are far beyond any acceptable time, so that a slow case is still measured.
CALL_TIMEOUT, JOB_TIMEOUT_S = "60s", 180

# Valkey has a database for each bucket and size.
DATABASES = 256

# The worker of untimed steps. It uses the Python client.
HELPER = "helper"


class Cost(NamedTuple):
    wall_s: float
    client_cpu_s: float
    server_cpu_s: float
    # Only of commands. It is at least their worker's own size, which Linux passes on to them.
    peak_bytes: float


def cpu_s(processes: list[subprocess.Popen[bytes]]) -> float:
    """Includes threads that have ended. The clock is the one that clock_getcpuclockid returns."""
    return sum(time.clock_gettime(~process.pid << 3 | 2) for process in processes)


class Store(ABC):
    """A cluster, which loads each bucket and starts each worker when it is first needed."""

    nodes: Nodes

    def __init__(self, build: Build, count: int, scratch: Path) -> None:
        self.build, self.count, self._stack = build, count, ExitStack()
        self.folder = Path(self._stack.enter_context(tempfile.TemporaryDirectory(dir=scratch)))
        self._workers: dict[tuple[str, str], subprocess.Popen[bytes]] = {}
        self._loaded: set[str] = set()
        self._token = ""

    @abstractmethod
    def bucket(self, data: Data, scale: int, interface: str) -> str: ...

    @abstractmethod
    def create(self, bucket: str, data: Data) -> None: ...

    @abstractmethod
    def job(self, calls: Calls, interface: str) -> tuple[str, Job] | None:
        """The kind of worker and its job, or None if the store has no such operation."""

    def load(self, data: Data, scale: int, interface: str) -> str:
        if (bucket := self.bucket(data, scale, interface)) not in self._loaded:
            self.create(bucket, data)
            for step in data.steps:
                self.run(step, bucket, "base", HELPER)
            self._loaded.add(bucket)
        return bucket

    def run(self, step: Step, bucket: str, turn: str, interface: str) -> Cost | None:
        calls = Calls(step, bucket, turn, self._token)
        if not (planned := self.job(calls, interface)):
            return None
        kind, job = planned
        if not (worker := self._workers.get((interface, kind))) or worker.poll() is not None:
            worker = self._workers[interface, kind] = self._start_worker(interface, kind)
        watchdog = threading.Timer(JOB_TIMEOUT_S, worker.kill)
        watchdog.start()
        try:
            self._ask(worker, job)
            client_before, server_before = cpu_s([worker]), cpu_s(self.nodes.processes)
            seconds = self._ask(worker, "run")
            client, server = cpu_s([worker]) - client_before, cpu_s(self.nodes.processes) - server_before
            result = self._ask(worker, "reply")
        finally:
            watchdog.cancel()
        calls.check(result["replies"])
        if step.operation.endswith("_token"):
            [self._token] = result["replies"]
        return Cost(seconds, result.get("cpu_s", client), server, result.get("peak_bytes", 0))

    def close(self) -> None:
        """A graceful shutdown would wait for load balancers."""
        for process in (*self._workers.values(), *self.nodes.processes):
            process.kill()
            process.wait()
        self._stack.close()

    def _start_worker(self, interface: str, kind: str) -> subprocess.Popen[bytes]:
        command = [*self.build.worker(interface if kind in ("quorate", "redis") else "python"), kind]
        pipe, ending = subprocess.PIPE, servers.end_with_parent
        with (self.folder / "errors").open("ab") as errors:
            return subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=errors, cwd=self.folder, preexec_fn=ending)

    def _ask(self, worker: subprocess.Popen[bytes], message: object) -> Any:
        assert worker.stdin and worker.stdout
        with suppress(BrokenPipeError):
            worker.stdin.write(json.dumps(message).encode() + b"\n")
            worker.stdin.flush()
        if line := worker.stdout.readline():
            return json.loads(line)
        code, errors = worker.wait(), self.folder / "errors"
        printed = errors.read_text(errors="replace")
        errors.write_text("")
        raise CaseError(f"the worker exited with {code}:\n{printed[-1500:]}")


def redis_job(calls: Calls, interface: str, port: int, database: int, has_replicas: bool) -> tuple[str, Job]:
    step, pipelines = calls.step, calls.pipelines(has_replicas)
    address = ["-h", HOST, "-p", str(port)]
    if step.operation == "get_on_connections":
        load = ["--dbnum", database, "-c", step.in_flight, "-n", step.calls, "-r", step.keys, "-q", *pipelines[0][0]]
        return "command", {"commands": [[[str(environment.valkey("valkey-benchmark")), *address, *map(str, load)], ""]]}
    if interface == "command":
        program = [str(environment.valkey("valkey-cli")), *address, "-n", str(database)]
        texts = ("".join(" ".join(map(json.dumps, words)) + "\n" for words in pipeline) for pipeline in pipelines)
        return "command", {"commands": [[program, text] for text in texts]}
    url = f"redis://{HOST}:{port}/{database}"
    return "redis", {"url": url, "pipelines": pipelines, "handle": step.handle, "value": calls.fields["value"]}


class Quorate(Store):
    """Nodes with default settings. Each bucket of the proxy is strong, and has its own proxy process."""

    def __init__(self, build: Build, count: int, scratch: Path) -> None:
        super().__init__(build, count, scratch)
        self._proxies: dict[str, int] = {}
        *ports, self._http = servers.free_ports(count + 1)
        commands = servers.quorate_commands(build.quorate, ports, self.folder)
        commands[0].append(f"--http={HOST}:{self._http}")
        with starting("quorate", commands, ports, self.folder) as self.nodes:
            self.nodes.wait_for(lambda: servers.accepts(self._http, self.nodes.processes[0]))
        self._options = [f"--endpoints={self.nodes.endpoint}", f"--timeout={CALL_TIMEOUT}"]
        time.sleep(harness.SETTLE_SECONDS if count > 1 else 0)

    def bucket(self, data: Data, scale: int, interface: str) -> str:
        return f"{'proxied-' if interface == 'proxy' else ''}{data.name}-{scale}"

    def create(self, bucket: str, data: Data) -> None:
        program, is_proxied = str(self.build.quorate), bucket.startswith("proxied-")
        if options := f"{data.options} {STRONG if is_proxied else ''}".split():
            harness.output([program, "bucket", "ensure", bucket, *options, *self._options])
        if is_proxied:
            [port] = servers.free_ports(1)
            command = [program, "redis", f"--listen={HOST}:{port}", f"--database=0={bucket},independent-keys"]
            self.nodes.processes.append(servers.spawn([*command, *self._options], self.folder, self.folder / "proxy"))
            self.nodes.wait_for(lambda: servers.accepts(port, self.nodes.processes[-1]))
            self._proxies[bucket] = port

    def job(self, calls: Calls, interface: str) -> tuple[str, Job]:
        if calls.operation.is_proxied and (port := self._proxies.get(calls.fields["bucket"])):
            return redis_job(calls, interface, port, 0, has_replicas=False)
        if interface == "http":
            return "http", calls.requests(CALL_TIMEOUT) | {"address": f"{HOST}:{self._http}"}
        if interface in (*LIBRARIES, HELPER) and calls.operation.has_methods:
            return "quorate", calls.methods() | {"url": f"quorate://{self.nodes.endpoint}?timeout={CALL_TIMEOUT}"}
        return "command", calls.commands(str(self.build.quorate), self._options)


class ValkeyWithDatabases(valkey.Valkey):
    def command(self, port: int, primary: int, folder: Path) -> list[str]:
        return [*super().command(port, primary, folder), "--databases", str(DATABASES)]


class Valkey(Store):
    def __init__(self, build: Build, count: int, scratch: Path) -> None:
        super().__init__(build, count, scratch)
        self._databases: list[str] = []
        self.nodes = ValkeyWithDatabases().start("valkey", count, self.folder)
        self._port = int(self.nodes.endpoint.split(",")[0].removeprefix(f"{HOST}:"))

    def bucket(self, data: Data, scale: int, interface: str) -> str:
        return f"{data.name}-{scale}"

    def create(self, bucket: str, data: Data) -> None:
        self._databases.append(bucket)

    def job(self, calls: Calls, interface: str) -> tuple[str, Job] | None:
        if not calls.operation.redis:
            return None
        return redis_job(calls, interface, self._port, self._databases.index(calls.fields["bucket"]), self.count > 1)
