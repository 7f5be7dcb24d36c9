"""A real Redis or Valkey on loopback, as the source of imports in tests."""

import os
import select
import shutil
import socket
import socketserver
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from pathlib import Path
from typing import Any, Self

from cluster import ROOT, WAIT_SECONDS, free_port

VALKEY_VERSION = "9.1"


def valkey() -> str | None:
    """Valkey's server, which is installed from conda-forge if necessary; None without micromamba."""
    prefix = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"), f"tools/valkey-{VALKEY_VERSION}")
    program = prefix / "bin/valkey-server"
    if not program.exists() and shutil.which("micromamba"):
        package = f"valkey-server={VALKEY_VERSION}"
        subprocess.run(["micromamba", "create", "-qy", "-p", prefix, "-c", "conda-forge", package], check=True)
    return str(program) if program.exists() else None


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)


class Redis:
    """A server that runs inside a `with` block. Calling it runs a command."""

    def __init__(self, program: str, *options: object) -> None:
        self.port = free_port()
        self.url = f"redis://127.0.0.1:{self.port}"
        self._command = [program, "--bind", "127.0.0.1", "--port", str(self.port), "--save", "", *map(str, options)]

    def __enter__(self) -> Self:
        self._directory = tempfile.TemporaryDirectory()
        self.folder = Path(self._directory.name)
        self._process = subprocess.Popen(self._command, cwd=self.folder, stdout=subprocess.DEVNULL)
        wait_until(self._connect)
        return self

    def __exit__(self, *_: object) -> None:
        self._stream.close()
        self._process.kill()
        self._process.wait()
        self._directory.cleanup()

    def __call__(self, *command: object) -> Any:
        return self.run([command])

    def run(self, commands: Iterable[Sequence[object]]) -> Any:
        """Runs commands in pipelines, and returns the last reply."""
        rest, reply = iter(commands), None
        while batch := list(islice(rest, 1000)):
            for command in batch:
                words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
                self._stream.write(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(w), w) for w in words))
            self._stream.flush()
            reply = [self._reply() for _ in batch][-1]
        return reply

    def error_of(self, line: str) -> str:
        """Runs a command on a connection of its own. Returns its error, or an empty string."""
        with socket.create_connection(("127.0.0.1", self.port)) as connection:
            connection.sendall(f"{line}\r\n".encode())
            reply = connection.recv(4096).decode()
        return reply[1:] if reply.startswith("-") else ""

    def _connect(self) -> bool:
        assert self._process.poll() is None, f"{self._command} ended"
        with socket.socket() as connection:
            if connection.connect_ex(("127.0.0.1", self.port)):
                return False
            self._stream = connection.makefile("rwb")
        return True

    def _reply(self) -> Any:
        line = self._stream.readline()
        kind, text = line[:1], line[1:-2]
        assert kind not in (b"", b"-"), line
        if kind == b"*":
            return [self._reply() for _ in range(int(text))]
        if kind == b"$":
            return None if text == b"-1" else self._stream.read(int(text) + 2)[:-2]
        return int(text) if kind == b":" else text


class Relay(socketserver.ThreadingTCPServer):
    """Forwards connections to a port, and cuts each after some bytes of replies.

    With `then_port`, it cuts only one, and then forwards to that port.
    """

    daemon_threads = True

    def __init__(
        self, port: int, cut_after_bytes: int, then_port: int | None = None, on_cut: Callable[[], object] = lambda: None
    ) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.port, self.cuts, self._on_cut = self.server_address[1], 0, on_cut
        self._ports, self._cut_after_bytes = (port, then_port), cut_after_bytes
        threading.Thread(target=self.serve_forever, args=[0.01]).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def finish_request(self, request: Any, client_address: object) -> None:
        moved_to = self._ports[1] if self.cuts else None
        with socket.create_connection(("127.0.0.1", moved_to or self._ports[0])) as server:
            replied = 0
            while data := (source := select.select([request, server], [], [])[0][0]).recv(4096):
                replied += len(data) if source is server else 0
                if replied > self._cut_after_bytes and not moved_to:
                    self.cuts += 1
                    self._on_cut()
                    return
                (request if source is server else server).sendall(data)
