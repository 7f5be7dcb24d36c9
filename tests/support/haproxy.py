"""A real HAProxy on loopback, with the configuration from the manual."""

import re
import shutil
import subprocess
import tempfile
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Self

import pytest
from cluster import ROOT, WAIT_SECONDS, free_port

FRONTEND = """\
defaults
    mode http
    timeout connect 10s
    timeout client 120s
    timeout server 120s
frontend clients
    bind {address}
    default_backend quorate
"""


class HAProxy:
    """Listens on `address` inside a `with` block, in the network namespace of the thread that enters it.

    `servers` are the nodes' HTTP addresses, and one of them must be ready. With `ca`, it connects to them over TLS.
    The test is skipped if HAProxy is not installed.
    """

    def __init__(self, servers: Sequence[str], *, ca: Path | None = None) -> None:
        self.port = free_port()
        self.address = f"127.0.0.1:{self.port}"
        self._configuration = FRONTEND.format(address=self.address) + _backend(servers, ca)

    def __enter__(self) -> Self:
        program = shutil.which("haproxy") or pytest.skip("haproxy is not installed (Debian: apt-get install haproxy)")
        self._directory = tempfile.TemporaryDirectory(prefix="quorate-haproxy-")
        file, self._log = Path(self._directory.name, "haproxy.cfg"), Path(self._directory.name, "haproxy.log")
        file.write_text(self._configuration)
        with self._log.open("wb") as log:
            self._process = subprocess.Popen([program, "-f", file], stdout=log, stderr=log)
        try:
            self.wait()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.wait()
        self._directory.cleanup()

    def wait(self) -> None:
        """Waits until requests reach a node that is ready."""
        deadline = time.monotonic() + WAIT_SECONDS
        while True:
            with suppress(OSError), closing(HTTPConnection(self.address, timeout=5)) as connection:
                connection.request("GET", "/health/ready")
                if connection.getresponse().status == 200:
                    return
            assert self._process.poll() is None, f"HAProxy ended:\n{self._log.read_text()}"
            assert time.monotonic() < deadline, f"HAProxy reaches no node:\n{self._log.read_text()}"
            time.sleep(0.05)


def _backend(servers: Sequence[str], ca: Path | None) -> str:
    manual = (ROOT / "docs/reference/http.md").read_text()
    [backend] = re.findall(r"^backend quorate\n(?: {4}.*\n)+", manual, re.MULTILINE)
    if ca:
        [options] = re.findall(r"`(ssl .* ca-file )", manual)
        backend = re.sub(r"default-server .*", rf"\g<0> {options}{ca}", backend)
    lines = [f"    server n{number} {address}\n" for number, address in enumerate(servers, 1)]
    return re.sub(r" {4}server .*\n", "", backend) + "".join(lines)
