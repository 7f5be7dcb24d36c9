"""The processes of Cassandra and Valkey: started, awaited, and watched until they rest."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import servers
from cases import Store
from servers import Server, ServerError

# Three Java machines that start at once on two processors need much of this.
START_TIMEOUT_S = 180.0
ASK_EVERY_S = 0.2

# Nodes rest when they take less than this share of a processor each for a while.
REST_SHARE = 0.1
REST_S = 0.3
REST_TIMEOUT_S = 60.0


class Nodes(Server):
    """A store whose threads come and go, and which goes on working after it has answered."""

    def processor_ns(self) -> int:
        """Includes the threads that have ended."""
        fields = (Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split() for process in self.processes)
        return sum(int(one[11]) + int(one[12]) for one in fields) * 10**9 // os.sysconf("SC_CLK_TCK")

    def wait_for(self, holds: Callable[[], bool]) -> None:
        until = time.monotonic() + START_TIMEOUT_S
        while not holds():
            if time.monotonic() > until or any(process.poll() is not None for process in self.processes):
                raise ServerError(f"{self.store} does not serve")
            time.sleep(ASK_EVERY_S)

    def rest(self) -> None:
        """Waits for the end of the work that a load has left behind, which would slow the store whose turn is next."""
        until = time.monotonic() + REST_TIMEOUT_S
        while time.monotonic() < until:
            before = self.processor_ns()
            time.sleep(REST_S)
            if self.processor_ns() - before < len(self.processes) * REST_SHARE * REST_S * 1e9:
                return
        raise ServerError(f"{self.store} is still busy {REST_TIMEOUT_S:.0f} s after its turn")


@contextlib.contextmanager
def starting(store: Store, commands: Sequence[list[str]], ports: Sequence[int], folder: Path) -> Iterator[Nodes]:
    """Nodes that accept connections, to be set up. If that fails they are stopped, and the error shows their logs."""
    nodes = Nodes(store, ",".join(f"{servers.HOST}:{port}" for port in ports), [])
    logs = [folder / f"log-{number}" for number in range(len(commands))]
    try:
        for command, log in zip(commands, logs, strict=True):
            nodes.processes.append(servers.spawn(command, folder, log))
        nodes.wait_for(lambda: all(map(servers.accepts, ports, nodes.processes)))
        yield nodes
    except ServerError as error:
        nodes.stop()
        lines = [line for log in logs for line in log.read_text(errors="replace").splitlines()[-servers.LOG_LINES_SHOWN :]]
        raise ServerError(f"{error}; the end of its logs:\n" + "\n".join(lines)) from None
    except BaseException:
        nodes.stop()
        raise
