"""Starts etcd and Quorate, of one or several nodes, each with its data in the scratch folder and free ports of the loopback interface.
They end with this process, however it ends.
"""

from __future__ import annotations

import contextlib
import ctypes
import itertools
import secrets
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from cases import Store

HOST = "127.0.0.1"
START_TIMEOUT_S = 30.0
STOP_TIMEOUT_S = 15.0
# Another process may take a port between the search for a free one and the server's listen; this often in a row is no
# accident.
PORT_ATTEMPTS = 5
LOG_LINES_SHOWN = 12

ETCD_MISSING = "etcd is not installed; on Debian: apt-get install etcd-server (nothing but the program /usr/bin/etcd is used)"


class ServerError(Exception):
    """A store could not be started."""


@dataclass
class Server:
    """A running store with the processes of its nodes."""

    store: Store
    endpoint: str
    processes: list[subprocess.Popen[bytes]]

    def processor_ns(self) -> int:
        """The processor time of all threads of its nodes so far."""
        return sum(threads_ns(process.pid) for process in self.processes)

    def stop(self) -> None:
        """Ends all nodes at the same time: one that is left alone might wait for the others."""
        for process in self.processes:
            process.terminate()
        until = time.monotonic() + STOP_TIMEOUT_S
        for process in self.processes:
            try:
                process.wait(max(0.0, until - time.monotonic()))
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()


def threads_ns(process: int) -> int:
    """The processor time of a process's threads so far."""
    used = 0
    for task in Path(f"/proc/{process}/task").iterdir():
        try:
            used += int((task / "schedstat").read_text().split()[0])
        except (FileNotFoundError, ProcessLookupError):
            # The thread has ended meanwhile.
            continue
    return used


def start(store: Store, folder: Path, quorate: Path) -> Server:
    """Starts a store and waits until its nodes accept connections."""
    folder.mkdir()
    kind, _, count = store.partition("-")
    nodes = int(count) if count.isdigit() else 1
    for attempt in range(PORT_ATTEMPTS):
        # What nodes have stored under other ports would be in the way.
        data = folder / str(attempt)
        data.mkdir()
        ports = free_ports(2 * nodes)
        if kind == "etcd":
            commands = etcd_commands(ports[:nodes], ports[nodes:], data)
        else:
            commands = quorate_commands(quorate, ports[:nodes], data)
        server = Server(store, ",".join(f"{HOST}:{port}" for port in ports[:nodes]), [])
        try:
            for number, command in enumerate(commands):
                server.processes.append(spawn(command, data, data / f"log-{number}"))
            if all(accepts(port, process) for port, process in zip(ports, server.processes)):
                return server
        except BaseException:
            server.stop()
            raise
        server.stop()
    logs = sorted(data.glob("log-*"))
    lines = [line for log in logs for line in log.read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:]]
    raise ServerError(f"{store} does not serve; the end of its logs:\n" + "\n".join(lines))


def spawn(command: list[str], folder: Path, log: Path) -> subprocess.Popen[bytes]:
    with log.open("wb") as output:
        return subprocess.Popen(
            command, cwd=folder, stdin=subprocess.DEVNULL, stdout=output, stderr=output, preexec_fn=end_with_parent
        )


def etcd_commands(ports: Sequence[int], peer_ports: Sequence[int], folder: Path) -> list[list[str]]:
    """Members with default settings, except for their addresses and folders."""
    program = shutil.which("etcd")
    if program is None:
        raise ServerError(ETCD_MISSING)
    members = {f"n{number}": addresses for number, addresses in enumerate(zip(ports, peer_ports, strict=True), 1)}
    cluster = ",".join(f"{name}=http://{HOST}:{peer_port}" for name, (_, peer_port) in members.items())
    return [
        [
            *(program, "--name", name, "--data-dir", str(folder / name), "--initial-cluster", cluster),
            *("--listen-client-urls", f"http://{HOST}:{port}", "--advertise-client-urls", f"http://{HOST}:{port}"),
            *("--listen-peer-urls", f"http://{HOST}:{peer_port}"),
            *("--initial-advertise-peer-urls", f"http://{HOST}:{peer_port}"),
        ]
        for name, (port, peer_port) in members.items()
    ]


def quorate_commands(program: Path, ports: Sequence[int], folder: Path) -> list[list[str]]:
    """A ring with default settings: N = 3, W = 2 as soon as it has three nodes. Without a version, the founders would
    reorder their owners during the first measurements."""
    secret = secrets.token_hex(32)
    members = "".join(
        f'  {{ name = "n{port}", address = "{HOST}:{port}", zone = "{zone}", weight = 100 }},\n'
        for port, zone in zip(ports, itertools.cycle("abc"))
    )
    commands = []
    for port in ports:
        configuration = folder / f"{port}.toml"
        configuration.write_text(
            f'name = "n{port}"\nlisten = "{HOST}:{port}"\ndata = "{folder / str(port)}"\n'
            f'[cluster]\nname = "bench"\nsecret = "{secret}"\nversion = 5\nreplicas = {min(3, len(ports))}\n'
            f"members = [\n{members}]\n"
        )
        configuration.chmod(0o600)
        commands.append([str(program), "serve", "--config", str(configuration)])
    return commands


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        # All are bound before any is released, so that none is found twice.
        listeners = [stack.enter_context(socket.socket()) for _ in range(count)]
        for listener in listeners:
            listener.bind((HOST, 0))
        return [listener.getsockname()[1] for listener in listeners]


def accepts(port: int, process: subprocess.Popen[bytes]) -> bool:
    until = time.monotonic() + START_TIMEOUT_S
    while time.monotonic() < until and process.poll() is None:
        try:
            socket.create_connection((HOST, port), timeout=1).close()
            return True
        except OSError:
            time.sleep(0.02)
    return False


LIBC = ctypes.CDLL(None)
PR_SET_PDEATHSIG = 1


def end_with_parent() -> None:
    """In the new process, before it becomes the server: the kernel ends it when the one that started it is gone."""
    LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGTERM)
