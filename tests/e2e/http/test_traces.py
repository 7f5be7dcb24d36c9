"""Traces, as a collector for OpenTelemetry receives them: with every client, what an application began is continued down to the disks.

    QUORATE_BINARY=target/debug/quorate python3 -m pytest -q tests/e2e/http"""

from __future__ import annotations

import os
import re
import signal
import ssl
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener

import pytest
import quorate
from cluster import Cluster, Node, binary
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.trace.v1.trace_pb2 import Span, Status

# Nodes send what they have every five seconds.
WAIT_SECONDS = 120

# A second attempt would add spans to a trace.
PATIENT = {"timeout": 60, "attempt_timeout": 30, "connect_timeout": 10}

CALLER = "00f067aa0ba902b7"


class Collector:
    """Receives traces over HTTP, with TLS if it has a certificate."""

    def __init__(self, certificate: Path | None = None) -> None:
        # Each part with the node that sent it; clients are none.
        self.spans: list[tuple[str, Span]] = []
        self.services: set[str] = set()
        collector = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                assert self.path == "/v1/traces"
                collector.take(ExportTraceServiceRequest.FromString(body))
                self.send_response(200)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_: object) -> None:
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.scheme = "http" if certificate is None else "https"
        if certificate is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate, certificate.with_suffix(".key"))
            self.server.socket = context.wrap_socket(self.server.socket, server_side=True)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    @property
    def url(self) -> str:
        return f"{self.scheme}://127.0.0.1:{self.server.server_port}"

    def take(self, request: ExportTraceServiceRequest) -> None:
        for resource in request.resource_spans:
            known = {each.key: each.value.string_value for each in resource.resource.attributes}
            self.services.add(known["service.name"])
            for scope in resource.scope_spans:
                self.spans += [(known.get("service.instance.id", ""), span) for span in scope.spans]

    def trace(
        self, number: str, least: int, sender: str | None = None, writes_only: bool = False
    ) -> dict[str, tuple[str, Span]]:
        """The parts of a trace by their ids, once there are so many; with a sender, only its parts."""
        deadline = time.monotonic() + WAIT_SECONDS
        while True:
            sent = [(node, span) for node, span in self.spans if sender in (None, node)]
            parts = {span.span_id.hex(): (node, span) for node, span in sent if span.trace_id.hex() == number}
            parts = without_catching_up(parts) if writes_only else parts
            if len(parts) >= least:
                return parts
            names = [span.name for _, span in parts.values()]
            assert time.monotonic() < deadline, f"{number} has only {names}"
            time.sleep(0.1)


def without_catching_up(parts: dict[str, tuple[str, Span]]) -> dict[str, tuple[str, Span]]:
    """Leaves out the read with which a node begins a put just after its start, and spans whose parents are still on their way."""

    def is_kept(name: str) -> bool:
        span = parts[name][1] if name in parts else None
        return name == CALLER or (span is not None and "read" not in span.name and is_kept(span.parent_span_id.hex()))

    return {name: part for name, part in parts.items() if is_kept(name)}


@pytest.fixture(scope="module")
def collector() -> Iterator[Collector]:
    collector = Collector()
    yield collector
    collector.server.shutdown()


@pytest.fixture(scope="module")
def nodes(collector: Collector) -> Iterator[list[Node]]:
    with Cluster(nodes=3, settings={"traces.endpoint": collector.url, "traces.one_in": 0}) as cluster:
        yield cluster.nodes


def traceparent(number: str, flags: str = "01") -> str:
    return f"00-{number}-{CALLER}-{flags}"


def by_http(nodes: list[Node], trace: str, _collector: Collector | None = None) -> None:
    # Any other node would forward the write, which adds spans.
    with quorate.connect(nodes[0].address, **PATIENT) as db:
        coordinator = db.bucket("carts").explain("ann").write_coordinator
    [node] = [node for node in nodes if node.name == coordinator]
    url = f"{node.url}/v1/buckets/carts/keys/ann?w=3&timeout=30s"
    request = Request(url, data=b"milk", method="PUT", headers={"traceparent": trace})
    build_opener(ProxyHandler({})).open(request, timeout=WAIT_SECONDS).close()


def by_command(nodes: list[Node], trace: str, collector: Collector, **variables: str) -> None:
    command = [binary(), "kv", "put", "--bucket", "carts", "-w", "3", "--timeout", "30s", "ann", "milk"]
    environment = {"QUORATE_ENDPOINTS": nodes[0].address, "TRACEPARENT": trace, "QUORATE_TRACES_ENDPOINT": collector.url}
    environment = {**os.environ, **environment, **variables}
    subprocess.run(command, check=True, env=environment, capture_output=True, timeout=WAIT_SECONDS)


def by_python(nodes: list[Node], trace: str, collector: Collector) -> None:
    with quorate.connect(nodes[0].address, traces_endpoint=collector.url, **PATIENT) as db:
        db.bucket("carts", w=3, traceparent=trace).put("ann", "milk")


def by_node(nodes: list[Node], trace: str, collector: Collector) -> None:
    script = """
        const { Client } = require(process.env.QUORATE_NODE_PACKAGE);
        (async () => {
          const patient = { timeoutMs: 60_000, attemptTimeoutMs: 30_000, connectTimeoutMs: 10_000 };
          const db = await Client.connect({ ...patient, endpoints: process.env.QUORATE_ENDPOINTS, tracesEndpoint: process.env.COLLECTOR });
          await db.bucket('carts', { w: 3, traceparent: process.env.TRACE }).put('ann', 'milk');
          await db.close();
        })();
    """
    environment = {**os.environ, "QUORATE_ENDPOINTS": nodes[0].address, "TRACE": trace, "COLLECTOR": collector.url}
    subprocess.run(["node", "-e", script], check=True, env=environment, timeout=WAIT_SECONDS)


@pytest.mark.parametrize("client", [by_http, by_command, by_python, by_node])
def test_a_write_is_traced_from_the_application_to_the_disks(nodes, collector, client) -> None:
    if client is by_node and "QUORATE_NODE_PACKAGE" not in os.environ:
        pytest.skip("QUORATE_NODE_PACKAGE names no package for Node (tests/support/build-node builds it and prints its folder)")
    number = os.urandom(16).hex()
    client(nodes, traceparent(number), collector)
    # The client, or the node that acts as one; the put, this node's disk, and for both others the call, the replica, and its disk.
    parts = collector.trace(number, 9, writes_only=True)
    names = sorted(span.name for _, span in parts.values())
    first = "PUT /v1/buckets/{bucket}/keys/{key}" if client is by_http else "put carts"
    assert names == sorted([first, "put", *["ask a replica to write", "replica"] * 2, *["write to disk"] * 3])
    [whole] = [span for _, span in parts.values() if span.parent_span_id.hex() == CALLER]
    assert whole.name == first
    if client is not by_http:
        known = {each.key: each.value.string_value for each in whole.attributes}
        assert known == {"db.system.name": "quorate", "db.operation.name": "put", "db.collection.name": "carts"}
        assert [event.name for event in whole.events] == ["sent"]
    for _, span in parts.values():
        parent = span.parent_span_id.hex()
        assert parent == CALLER or parent in parts, f"{span.name} has a parent that nobody sent"
        assert span.start_time_unix_nano <= span.end_time_unix_nano
        if parent in parts and span.name == "write to disk":
            node, above = parts[parent]
            assert above.name in ("put", "replica") and node == parts[span.span_id.hex()][0]
    assert {node for node, span in parts.values() if span.name == "write to disk"} == {"n1", "n2", "n3"}


def test_a_transaction_joins_the_trace_of_its_request(nodes, collector) -> None:
    with quorate.connect(nodes[0].address, **PATIENT) as db:
        db.ensure_bucket("seats", conflict_rule="strong")
    number, actions = os.urandom(16).hex(), b'[{"op": "increment", "bucket": "seats", "key": "sold"}]'
    request = Request(f"{nodes[0].url}/v1/transactions?timeout=30s", actions, {"traceparent": traceparent(number)})
    build_opener(ProxyHandler({})).open(request, timeout=WAIT_SECONDS).close()
    # Only spans that descend from the caller's count: the request, and its commit.
    names = [span.name for _, span in collector.trace(number, 2, writes_only=True).values()]
    assert "POST /v1/transactions" in names


def test_what_the_application_does_not_record_is_not_sent(nodes, collector) -> None:
    unwanted, wanted = os.urandom(16).hex(), os.urandom(16).hex()
    by_http(nodes, traceparent(unwanted, flags="00"))
    by_http(nodes, "no trace at all")
    by_http(nodes, traceparent(wanted))
    collector.trace(wanted, 9)
    assert not [span for _, span in collector.spans if span.trace_id.hex() == unwanted]


def test_many_operations_and_errors_are_parts_of_the_applications_trace(nodes, collector) -> None:
    number = os.urandom(16).hex()
    with quorate.connect(nodes[0].address, traces_endpoint=collector.url, name="shop", **PATIENT) as db:
        carts = db.bucket("carts", traceparent=traceparent(number))
        assert all(not isinstance(stored, Exception) for stored in carts.put_many([(f"k{at}", "v") for at in range(100)]))
        elsewhere = db.bucket("carts").get("k1").context
        with pytest.raises(quorate.InvalidRequestError) as refused:
            carts.put("ann", "milk", context=elsewhere)
    # Closing sends both, but waits only a second for the collector.
    ours = [span for _, span in collector.trace(number, 2, sender="").values()]
    assert {span.name for span in ours} == {"BATCH put carts", "put carts"}
    many, failed = sorted(ours, key=lambda span: span.name)
    assert [each.value.int_value for each in many.attributes if each.key == "db.operation.batch.size"] == [100]
    assert failed.status.code == Status.STATUS_CODE_ERROR and failed.status.message in str(refused.value)
    assert "shop" in collector.services


def test_reads_show_where_records_were_read(nodes, collector) -> None:
    number = os.urandom(16).hex()
    with quorate.connect(nodes[0].address, **PATIENT) as db:
        db.bucket("carts", level="all").put("bob", "tea")
        assert db.bucket("carts", level="all", traceparent=traceparent(number)).get("bob").value == b"tea"
    parts = collector.trace(number, 8)
    read = [(node, parts[span.parent_span_id.hex()][1].name) for node, span in parts.values() if span.name == "read records"]
    assert sorted(node for node, _ in read) == ["n1", "n2", "n3"]
    assert sorted(above for _, above in read) == ["get", "replica", "replica"]


def test_the_log_names_the_node_that_made_an_operation_slow(nodes) -> None:
    slow = nodes[2]
    # Two clients: one would send a read in the same call as the put, and get both answers together.
    with quorate.connect(nodes[0].address, **PATIENT) as db, quorate.connect(nodes[0].address, **PATIENT) as observer:
        # The frozen node is not asked to coordinate.
        keys = [f"k{at}" for at in range(100)]
        key = next(key for key in keys if db.bucket("slow").explain(key).write_coordinator != slow.name)
        with ThreadPoolExecutor(1) as caller:
            os.kill(slow.process.pid, signal.SIGSTOP)
            try:
                os.waitid(os.P_PID, slow.process.pid, os.WSTOPPED)
                put = caller.submit(db.bucket("slow", w=3).put, key, "v")
                # The coordinator has begun to time the put once it has its own copy.
                while not observer.bucket("slow").exists(key, r=1, n=1) and not put.done():
                    time.sleep(0.01)
                # The delay that the log must report: more than the default of `log.slow_ms`.
                time.sleep(0.5)
            finally:
                os.kill(slow.process.pid, signal.SIGCONT)
            put.result()
    deadline = time.monotonic() + WAIT_SECONDS
    answered = r"stored.* n3 answered within (\d+) ms"
    # If this process is too late to resume n3, the coordinator gives up on it after two seconds.
    given_up = r"too few replicas.* n3 has not answered.* took_ms=([2-9]\d{3}|\d{5,})"
    line = re.compile(f"slow put in bucket slow: (?:{answered}|{given_up})")
    # The log is written by a thread of its own.
    while not (found := [line.search(node.log()) for node in nodes if line.search(node.log())]):
        assert time.monotonic() < deadline
        time.sleep(0.05)
    assert 400 <= int(found[0][1] or found[0][2]) < 1_000 * WAIT_SECONDS


def test_a_collector_may_have_tls(nodes, tmp_path) -> None:
    certificates = [binary(), "certs"]
    subprocess.run([*certificates, "create-ca", "--dir", tmp_path], check=True, capture_output=True)
    subprocess.run([*certificates, "create-node", "collector", "127.0.0.1", "--dir", tmp_path], check=True, capture_output=True)
    collector, (trusted, other) = Collector(tmp_path / "collector.crt"), (os.urandom(16).hex() for _ in range(2))
    # A collector that can't be trusted gets nothing, and the command works all the same.
    by_command(nodes, traceparent(other), collector)
    by_command(nodes, traceparent(trusted), collector, SSL_CERT_FILE=str(tmp_path / "ca.crt"))
    collector.trace(trusted, 1)
    assert [(span.name, span.trace_id.hex()) for _, span in collector.spans] == [("put carts", trusted)]
    collector.server.shutdown()
