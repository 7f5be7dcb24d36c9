"""`quorate redis` as a process, and a client that shows replies as they are on the wire."""

import os
import re
import signal
import socket
import subprocess
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self
from urllib.request import ProxyHandler, build_opener

from cluster import WAIT_SECONDS, Cluster, binary, free_port
from redis_server import wait_until


@dataclass(frozen=True)
class Error:
    text: str

    @property
    def code(self) -> str:
        return self.text.split()[0]


@dataclass(frozen=True)
class Null:
    """Its kind is `$` or `*` in RESP2, and `_` in RESP3."""

    kind: str


def encode(command: Sequence[object]) -> bytes:
    words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


class Connection:
    """Calling it runs a command. Statuses are `str`, strings `bytes`, and errors are returned."""

    def __init__(self, port_or_socket: int | socket.socket) -> None:
        if isinstance(port_or_socket, int):
            port_or_socket = socket.create_connection(("127.0.0.1", port_or_socket), WAIT_SECONDS)
        self.socket, self._stream = port_or_socket, port_or_socket.makefile("rb")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stream.close()
        self.socket.close()

    def __call__(self, *command: object) -> Any:
        return self.pipeline([command])[0]

    def pipeline(self, commands: Iterable[Sequence[object]]) -> list[Any]:
        requests = [encode(command) for command in commands]
        self.socket.sendall(b"".join(requests))
        return [self.reply() for _ in requests]

    def reply(self) -> Any:
        line = self._stream.readline()
        if not line:
            raise ConnectionError("the connection was closed")
        kind, text = chr(line[0]), line[1:-2].decode()
        if kind == "_" or (kind in "$*" and text == "-1"):
            return Null(kind)
        if kind == "$":
            return self._stream.read(int(text) + 2)[:-2]
        if kind == "*":
            return [self.reply() for _ in range(int(text))]
        if kind == "%":
            return {self.reply(): self.reply() for _ in range(int(text))}
        return {"+": str, "-": Error, ":": int}[kind](text)


def create_buckets(cluster: Cluster, *names: str) -> None:
    for name in names:
        words = ["bucket", "create", name, "--conflict-rule=strong", "--timeout=60s", "--endpoints", cluster.endpoints]
        subprocess.run([binary(), *words], check=True, stdout=subprocess.DEVNULL)


class Proxy:
    """A proxy that serves inside a `with` block. It inherits no credentials."""

    def __init__(self, endpoints: str, *options: object, timeout: str = "30s") -> None:
        self.port, self._http_port = free_port(), free_port()
        self.url = f"redis://127.0.0.1:{self.port}"
        addresses = [f"--listen=127.0.0.1:{self.port}", f"--http-listen=127.0.0.1:{self._http_port}"]
        self.command = [binary(), "redis", f"--endpoints={endpoints}", f"--timeout={timeout}", *addresses]
        self.command += map(str, options)

    def __enter__(self) -> Self:
        self._log = tempfile.TemporaryFile("ab+")
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        print(self.log())
        self._log.close()

    def start(self) -> None:
        allocator = {name: value for name, value in os.environ.items() if name.startswith("MIMALLOC_")}
        self.process = subprocess.Popen(self.command, env=allocator, stderr=self._log)
        wait_until(self._is_listening)

    def kill(self) -> None:
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Stops the process until the end of a `with` block. Its kernel keeps accepting connections and input."""
        self.process.send_signal(signal.SIGSTOP)
        try:
            os.waitpid(self.process.pid, os.WUNTRACED)
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)

    def peak_bytes(self) -> int:
        """The most resident memory that it has had. Needs Linux."""
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) << 10

    def connect(self) -> Connection:
        return Connection(self.port)

    def log(self) -> str:
        return os.pread(self._log.fileno(), 1 << 20, 0).decode()

    def fetch(self, path: str) -> str:
        with build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{self._http_port}{path}") as response:
            return str(response.read().decode())

    def metric(self, name: str) -> float:
        found = re.search(rf"^quorate_redis_{re.escape(name)} (\S+)", self.fetch("/metrics"), re.MULTILINE)
        return float(found[1]) if found else 0

    def _is_listening(self) -> bool:
        assert self.process.poll() is None, self.log()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self._http_port)) == 0
