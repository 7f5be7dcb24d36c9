"""What load balancers, Kubernetes and monitors need from the proxy."""

import signal
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from urllib.error import HTTPError

import pytest
from cluster import Cluster, binary
from redis_proxy import Connection, Proxy, create_buckets, encode
from redis_server import wait_until

DATABASE = "--database=0=data"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        create_buckets(cluster, "data")
        yield cluster


def demands_token(address: str) -> bool:
    get = [binary(), "kv", "get", "k", "--endpoints", address]
    return "token" in subprocess.run(get, capture_output=True, text=True, check=False).stderr


def is_ready(proxy: Proxy) -> bool:
    try:
        return proxy.fetch("/health/ready") == "ready\n"
    except HTTPError:
        return False


@pytest.mark.parametrize("has_users", [True, pytest.param(False, marks=pytest.mark.long)])
def test_a_proxy_without_a_token_starts_and_is_ready_while_a_node_is_frozen(has_users: bool) -> None:
    with Cluster(3) as cluster, ExitStack() as stack:
        create_buckets(cluster, "data")
        if has_users:
            add = [binary(), "auth", "add", "root", "--operator", "--timeout=60s", "--endpoints", cluster.endpoints]
            subprocess.run(add, check=True, stdout=subprocess.DEVNULL)
            wait_until(lambda: all(demands_token(node.address) for node in cluster.nodes))
        stack.enter_context(cluster.nodes[0].frozen())
        proxy = stack.enter_context(Proxy(cluster.endpoints, DATABASE, timeout="3s"))
        assert is_ready(proxy)
        if has_users:
            with proxy.connect() as call:
                assert (call("GET", "k").code, call("AUTH", "wrong").code) == ("NOAUTH", "WRONGPASS")
        with cluster.nodes[1].frozen(), cluster.nodes[2].frozen():
            assert not is_ready(proxy)


def test_a_small_database_is_scanned_in_time_while_a_node_is_frozen() -> None:
    keys = [b"k%d" % number for number in range(10)]
    with Cluster(3) as cluster:
        create_buckets(cluster, "data")
        with Proxy(cluster.endpoints, DATABASE, timeout="8s") as proxy, proxy.connect() as call:
            for key in keys:
                wait_until(lambda key=key: call("SET", key, 1) == "OK")
            with cluster.nodes[1].frozen():
                # The client must first notice which node to avoid for reads.
                wait_until(lambda: call("EXISTS", *keys) == len(keys))
                cursor, page = call("SCAN", 0)
                assert (cursor, sorted(page), sorted(call("KEYS", "*")), call("DBSIZE")) == (
                    b"0",
                    keys,
                    keys,
                    len(keys),
                )
                assert (call("FLUSHDB"), call("DBSIZE")) == ("OK", 0)


def test_after_sigterm_the_proxy_is_unready_but_serves_until_the_delay_or_a_second_signal(cluster: Cluster) -> None:
    with Proxy(cluster.endpoints, DATABASE, "--shutdown-delay=1h") as proxy:
        assert is_ready(proxy)
        proxy.process.terminate()
        wait_until(lambda: not is_ready(proxy))
        with proxy.connect() as call:
            assert (call("SET", "k", 1), proxy.metric("draining")) == ("OK", 1)
        proxy.process.terminate()
        assert proxy.process.wait(60) == 0


@pytest.mark.parametrize(("number", "delay"), [(signal.SIGTERM, "0s"), (signal.SIGINT, "1h")])
def test_one_signal_stops_the_proxy(cluster: Cluster, number: signal.Signals, delay: str) -> None:
    with Proxy(cluster.endpoints, DATABASE, f"--shutdown-delay={delay}") as proxy:
        proxy.process.send_signal(number)
        assert proxy.process.wait(60) == 0


def test_a_drain_does_not_cut_a_pipeline_that_keeps_arriving(cluster: Cluster) -> None:
    with Proxy(cluster.endpoints, DATABASE, "--shutdown-delay=0s") as proxy, proxy.connect() as call:
        assert call("DEL", "n") == 0
        request = encode(["INCR", "n"])
        call.socket.sendall(request[:5])
        proxy.process.terminate()
        for _ in range(8):
            time.sleep(0.5)
            call.socket.sendall(request[5:] + request[:5])
        call.socket.sendall(request[5:])
        assert [call.reply() for _ in range(9)] == list(range(1, 10))
        with pytest.raises(ConnectionError):
            call.reply()


def test_a_drain_ends_a_busy_connection_between_its_pipelines(cluster: Cluster) -> None:
    with Proxy(cluster.endpoints, DATABASE, "--shutdown-delay=0s") as proxy, proxy.connect() as call:
        pipeline: list[list[object]] = [["INCR", "busy"]] * 20
        total, began = call.pipeline(pipeline)[-1], time.monotonic()
        proxy.process.terminate()
        with suppress(ConnectionError):
            while True:
                total = call.pipeline(pipeline)[-1]
        assert time.monotonic() - began < 10
    with Proxy(cluster.endpoints, DATABASE) as proxy, proxy.connect() as call:
        assert int(call("GET", "busy")) == total


@pytest.mark.skipif(sys.platform != "linux", reason="reads the kernel's table of sockets")
def test_an_idle_connection_is_probed_within_a_minute(cluster: Cluster) -> None:
    with Proxy(cluster.endpoints, DATABASE) as proxy, proxy.connect() as call:
        assert call("PING") == "PONG"
        ports = [f"{port:04X}" for port in (proxy.port, call.socket.getsockname()[1])]

        def timer() -> list[str]:
            rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
            return next((row[5] for row in rows if [row[1][-4:], row[2][-4:]] == ports), "").split(":")

        # The kind of timer, and its time in hundredths of a second.
        wait_until(lambda: timer()[0] == "02")
        assert int(timer()[1], 16) <= 6000


def test_a_caller_may_offer_any_certificate_and_protocol_name(cluster: Cluster, tmp_path: Path) -> None:
    for folder in ("own", "other"):
        for words in (["create-ca"], ["create-node", "r", "localhost"]):
            subprocess.run([binary(), "certs", *words, "--dir", tmp_path / folder], check=True)
    options = [f"--listen-certificate={tmp_path}/own/r.crt", f"--listen-key={tmp_path}/own/r.key"]
    with Proxy(cluster.endpoints, DATABASE, *options) as proxy:
        for folder in ("own", "other"):
            context = ssl.create_default_context(cafile=tmp_path / "own/ca.crt")
            context.load_cert_chain(tmp_path / folder / "r.crt", tmp_path / folder / "r.key")
            context.set_alpn_protocols(["redis"])
            plain = socket.create_connection(("127.0.0.1", proxy.port), 60)
            with Connection(context.wrap_socket(plain, server_hostname="localhost")) as call:
                assert call("PING") == "PONG"


def test_counters_are_exported_from_zero(cluster: Cluster) -> None:
    with Proxy(cluster.endpoints, DATABASE) as proxy:
        lines = proxy.fetch("/metrics").splitlines()
        for name in ("refused_total", 'refusals_total{command="connect"}', 'failures_total{code="indoubt"}'):
            assert f"quorate_redis_{name} 0" in lines
        with proxy.connect() as call:
            call("LPUSH", "k", 1)
        assert proxy.metric("refused_total") == 1


def test_info_never_implies_an_empty_store(cluster: Cluster) -> None:
    with Proxy(cluster.endpoints, DATABASE) as proxy, proxy.connect() as call:
        for sections in (["keyspace"], ["Memory"], ["server", "KEYSPACE"]):
            assert "DBSIZE" in call("INFO", *sections).text
        assert b"total_commands_processed:3\r\n" in call("INFO", "stats")
        sections = [section.splitlines() for section in call("INFO", "everything").decode().split("\r\n\r\n")]
        assert all(len(lines) > 1 and lines[0] != "# Keyspace" for lines in sections)
