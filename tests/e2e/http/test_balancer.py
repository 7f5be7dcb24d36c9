"""Three nodes behind a load balancer, for callers that keep their connections: while one node is killed and another one drains, only
the writes that the killed node had been sent fail."""

from __future__ import annotations

import re
import shutil
import subprocess
import threading
import time
from collections.abc import Iterator
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import pytest
from cluster import ROOT, Cluster, Node, binary, free_port

pytestmark = pytest.mark.long

ROUNDS = 2
CALLERS = 6
DONE_WITH_RISK = 5
BAD_GATEWAY = 502
TIMEOUT_SECONDS = 120

# The lines of the manual, with this test's addresses.
MANUAL = (ROOT / "docs/reference/http.md").read_text()


@pytest.fixture
def nodes(request: pytest.FixtureRequest) -> Iterator[list[Node]]:
    with Cluster(nodes=3, tls=getattr(request, "param", None) == "tls") as cluster:
        yield cluster.nodes


@pytest.fixture
def front(nodes: list[Node], tmp_path: Path) -> Iterator[int]:
    if shutil.which("haproxy") is None:
        pytest.skip("haproxy is not installed (Debian: apt-get install haproxy)")
    port = free_port()
    found = re.search(r"^backend quorate\n( {4}.*\n)+", MANUAL, re.MULTILINE)
    assert found, "docs/reference/http.md has lines for HAProxy"
    backend = found[0]
    for node in nodes:
        backend, changed = re.subn(rf"(server {node.name}) \S+", rf"\1 {node.http_address}", backend)
        assert changed == 1
    if nodes[0].url.startswith("https"):
        [options] = re.findall(r"`(ssl .* ca-file )", MANUAL)
        backend = re.sub(r"default-server .*", rf"\g<0> {options}{nodes[0].data.parent}/ca.crt", backend)
    times = "timeout connect 10s\n  timeout client 120s\n  timeout server 120s"
    file = tmp_path / "haproxy.cfg"
    file.write_text(f"defaults\n  mode http\n  {times}\nfrontend f\n  bind 127.0.0.1:{port}\n  default_backend quorate\n{backend}")
    balancer = subprocess.Popen(["haproxy", "-f", file], stderr=subprocess.DEVNULL)
    try:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            try:
                assert ask(HTTPConnection("127.0.0.1", port, timeout=5), "GET", "/health/ready")[0] == 200
                break
            except (OSError, AssertionError):
                assert time.monotonic() < deadline
                time.sleep(0.05)
        yield port
    finally:
        balancer.kill()
        balancer.wait()


def ask(connection: HTTPConnection, method: str, path: str, body: str | None = None) -> tuple[int, bytes]:
    connection.request(method, path, body)
    answer = connection.getresponse()
    return answer.status, answer.read()


class Caller(threading.Thread):
    """Writes and reads over one connection until it is told to stop."""

    def __init__(self, number: int, port: int, stop: threading.Event) -> None:
        super().__init__(daemon=True)
        self.number, self.port, self.stop = number, port, stop
        self.done, self.failed, self.in_doubt = 0, "", 0

    def run(self) -> None:
        connection = HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT_SECONDS)
        while not self.stop.is_set() and not self.failed:
            path, value = f"/v1/buckets/b/keys/{self.number}-{self.done % 50}?level=quorum&timeout=30s", str(self.done)
            try:
                written = ask(connection, "PUT", path, value)
            except (OSError, HTTPException):
                written = (BAD_GATEWAY, b"")
            if written[0] == BAD_GATEWAY:
                self.in_doubt += 1
                # The write may still take effect, so its key is not used again.
                self.number += CALLERS
                connection.close()
                continue
            try:
                read = ask(connection, "GET", path)
            except OSError as error:
                self.failed = f"{self.done}: {error!r}"
                return
            if written[0] != 204 or read != (200, value.encode()):
                self.failed = f"{self.done}: {written}, {read}"
            self.done += 1


def test_only_writes_in_flight_fail_while_a_node_is_killed_and_another_one_drains(nodes, front) -> None:
    stop = threading.Event()
    callers = [Caller(number, front, stop) for number in range(CALLERS)]
    for caller in callers:
        caller.start()

    def command(*arguments: str) -> None:
        all_of_it = [binary(), *arguments, "--endpoints", nodes[2].address, "--timeout", "30s"]
        ended = subprocess.run(all_of_it, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
        # It is done, but says that no other node may fail now.
        assert ended.returncode in (0, DONE_WITH_RISK), ended.stderr

    def wait_for_requests() -> None:
        before = [caller.done for caller in callers]
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while any(caller.done < done + 50 and not caller.failed for caller, done in zip(callers, before, strict=True)):
            assert time.monotonic() < deadline
            time.sleep(0.02)

    for _ in range(ROUNDS):
        wait_for_requests()
        nodes[0].kill()
        # Only one of three nodes is left to clients, and two of them to each other.
        command("node", "drain", "n2", "--force")
        wait_for_requests()
        command("node", "drain", "n2", "--undo")
        nodes[0].start()
        nodes[0].wait()
    wait_for_requests()
    stop.set()
    for caller in callers:
        caller.join()
    assert [caller.failed for caller in callers] == [""] * CALLERS
    # A caller has one write in flight, and the balancer may have a second, idle connection to the killed node.
    assert max(caller.in_doubt for caller in callers) <= 2 * ROUNDS


@pytest.mark.parametrize("nodes", ["tls"], indirect=True)
def test_nodes_with_certificates_pass_the_health_check(front: int) -> None:
    # Long enough for every node to have been checked.
    for _ in range(15):
        assert ask(HTTPConnection("127.0.0.1", front, timeout=TIMEOUT_SECONDS), "PUT", "/v1/buckets/b/keys/k?timeout=30s", "v")[0] == 204
        time.sleep(0.1)
