"""A command runs if it has reached the proxy in time, even if its caller is gone, and never later than that."""

import socket
import ssl
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path

import pytest
from cluster import WAIT_SECONDS, Cluster, binary
from redis_proxy import Connection, Error, Proxy, create_buckets, encode
from redis_server import wait_until

DATABASES = ["--database=0=ordered", "--database=1=loose,independent-keys"]
TIMEOUT = 3

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs the kernel's times of arrival")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        create_buckets(cluster, "ordered", "loose")
        yield cluster


@pytest.fixture
def witness(cluster: Cluster) -> Iterator[Connection]:
    """A connection to another proxy, and empty databases."""
    with Proxy(cluster.endpoints, *DATABASES) as proxy, proxy.connect() as call:
        flush = ["FLUSHDB", "ASYNC"]
        assert call.pipeline([["SELECT", 1], flush, ["SELECT", 0], flush]) == ["OK"] * 4
        yield call


@pytest.fixture
def proxy(cluster: Cluster) -> Iterator[Proxy]:
    with Proxy(cluster.endpoints, *DATABASES, timeout=f"{TIMEOUT}s") as proxy:
        yield proxy


@pytest.fixture(params=["plain", "tls"])
def endpoint(
    request: pytest.FixtureRequest, cluster: Cluster, tmp_path: Path
) -> Iterator[tuple[Proxy, Callable[[], Connection]]]:
    if request.param == "plain":
        proxy = request.getfixturevalue("proxy")
        yield proxy, proxy.connect
        return
    for words in (["create-ca"], ["create-node", "r", "localhost"]):
        subprocess.run([binary(), "certs", *words, "--dir", tmp_path], check=True)
    options = [f"--listen-certificate={tmp_path}/r.crt", f"--listen-key={tmp_path}/r.key"]
    context = ssl.create_default_context(cafile=tmp_path / "ca.crt")
    with Proxy(cluster.endpoints, *DATABASES, *options, timeout=f"{TIMEOUT}s") as proxy:

        def connect() -> Connection:
            plain = socket.create_connection(("127.0.0.1", proxy.port), WAIT_SECONDS)
            return Connection(context.wrap_socket(plain, server_hostname="localhost"))

        yield proxy, connect


def send(connection: Connection, *commands: list[object]) -> None:
    connection.socket.sendall(b"".join(map(encode, commands)))


def code(reply: object) -> object:
    return reply.code if isinstance(reply, Error) else reply


def test_a_resumed_proxy_runs_only_what_has_arrived_in_time(
    endpoint: tuple[Proxy, Callable[[], Connection]], witness: Connection
) -> None:
    proxy, connect = endpoint
    witness("SET", "kept", 1)
    late: list[tuple[list[list[object]], list[str]]] = [
        ([["SET", "a", 1]], ["TRYAGAIN"]),
        ([["DEL", "kept", "b"]], ["TRYAGAIN"]),
        ([["FLUSHDB", "ASYNC"]], ["TRYAGAIN"]),
        ([["EVAL", "redis.call('SET', KEYS[1], 1)", 1, "c"]], ["TRYAGAIN"]),
        ([["INCR", "d"], ["PING"], ["INCR", "e"]], ["UNAVAILABLE", "PONG", "UNAVAILABLE"]),
        ([["MULTI"], ["INCR", "f"], ["EXEC"]], ["OK", "QUEUED", "UNAVAILABLE"]),
    ]
    with ExitStack() as stack:
        fresh, split, *callers = (stack.enter_context(connect()) for _ in range(len(late) + 2))
        assert {caller("PING") for caller in (fresh, split, *callers)} == {"PONG"}
        with proxy.frozen():
            for caller, (commands, _) in zip(callers, late, strict=True):
                send(caller, *commands)
            send(split, ["MULTI"], ["INCR", "g"])
            time.sleep(TIMEOUT + 0.5)
            send(fresh, ["SET", "fresh", 1])
        assert fresh.reply() == "OK"
        for caller, (_, codes) in zip(callers, late, strict=True):
            assert [code(caller.reply()) for _ in codes] == codes
            assert caller("GET", "kept") == b"1"
        assert (split.reply(), split.reply(), code(split("EXEC"))) == ("OK", "QUEUED", "UNAVAILABLE")
    assert sorted(witness("KEYS", "*")) == [b"fresh", b"kept"]


def test_a_pipeline_that_overflows_the_socket_of_a_frozen_proxy_is_late_to_its_end(
    endpoint: tuple[Proxy, Callable[[], Connection]], witness: Connection
) -> None:
    proxy, connect = endpoint
    commands: list[list[object]] = [["SET", number, "x" * 10_000] for number in range(1_000)]
    with connect() as patient, ThreadPoolExecutor() as pool:
        with ExitStack() as stack:
            gone = stack.enter_context(connect())
            assert (patient("PING"), gone("PING")) == ("PONG", "PONG")
            with proxy.frozen():
                replies = pool.submit(patient.pipeline, commands)
                gone.socket.settimeout(1)
                with suppress(TimeoutError):
                    send(gone, *commands)
                stack.close()
                time.sleep(TIMEOUT + 0.5)
        assert code(replies.result()[0]) == "UNAVAILABLE"
        assert patient("SET", "next", 1) == "OK"
    wait_until(lambda: proxy.metric("connections") == 0)
    assert Counter(map(code, replies.result())) == {"UNAVAILABLE": len(commands)}
    assert witness("KEYS", "*") == [b"next"]


def test_a_request_that_began_in_a_stall_is_late_however_slowly_it_ends(proxy: Proxy, witness: Connection) -> None:
    request = encode(["SET", "k", "x" * 500_000])
    with proxy.connect() as call:
        assert call("PING") == "PONG"
        with proxy.frozen():
            call.socket.sendall(request[:40_000])
            time.sleep(TIMEOUT + 0.5)
        time.sleep(1)
        call.socket.sendall(request[40_000:])
        assert (code(call.reply()), witness("EXISTS", "k"), call("SET", "k", 1)) == ("TRYAGAIN", 0, "OK")


def test_a_scan_advances_even_if_each_step_outlasts_the_deadline(cluster: Cluster, witness: Connection) -> None:
    witness("SET", "rare", 1)
    with Proxy(cluster.endpoints, *DATABASES, timeout=f"{TIMEOUT}s") as proxy, proxy.connect() as call:
        assert call("EXISTS", "rare") == 1
        # The request spends most of its time in the socket, and the rest waiting for the node.
        with cluster.nodes[0].frozen():
            with proxy.frozen():
                send(call, ["SCAN", 0, "MATCH", "rare*"])
                time.sleep(TIMEOUT / 2)
            time.sleep(TIMEOUT / 2 + 0.2)
        cursor, found = call.reply()
        assert cursor != b"0"
        while cursor != b"0":
            cursor, page = call("SCAN", cursor, "MATCH", "rare*")
            found += page
    assert found == [b"rare"]


def test_a_connection_that_waits_to_be_accepted_is_late_too(proxy: Proxy, witness: Connection) -> None:
    with proxy.frozen():
        with proxy.connect() as caller:
            send(caller, ["SELECT", 0], ["SET", "k", 1])
        time.sleep(TIMEOUT + 0.5)
    wait_until(lambda: proxy.metric('failures_total{code="tryagain"}') == 1)
    assert witness("DBSIZE") == 0


def test_commands_run_although_their_caller_has_closed(
    endpoint: tuple[Proxy, Callable[[], Connection]], witness: Connection
) -> None:
    _, connect = endpoint
    with connect() as caller:
        send(caller, ["PING"], *(["SET", number, 1] for number in range(10)), ["MULTI"], ["INCR", "n"], ["EXEC"])
    wait_until(lambda: witness("DBSIZE") == 11)


def test_a_transaction_may_be_sent_slowly(proxy: Proxy, witness: Connection) -> None:
    with proxy.connect() as call:
        assert call.pipeline([["WATCH", "k"], ["MULTI"], ["INCR", "k"]]) == ["OK", "OK", "QUEUED"]
        time.sleep(TIMEOUT + 0.5)
        assert (call("EXEC"), witness("GET", "k")) == ([1], b"1")


def test_the_replies_of_a_pipeline_that_outlasts_its_deadline_say_what_has_run(
    cluster: Cluster, witness: Connection
) -> None:
    with Proxy(cluster.endpoints, *DATABASES, timeout="500ms") as proxy, proxy.connect() as call:
        assert call("EXISTS", 0) == 0
        replies = list(map(code, call.pipeline(["INCR", number] for number in range(30_000))))
    assert (replies[0], replies[-1]) == (1, "UNAVAILABLE")
    assert set(replies) <= {1, "INDOUBT", "UNAVAILABLE"}
    written = {replies[int(key)] for key in witness("KEYS", "*")}
    assert written <= {1, "INDOUBT"}
    assert set(witness("MGET", *(number for number, reply in enumerate(replies) if reply == 1))) == {b"1"}


def test_a_whole_request_fails_after_one_timeout(cluster: Cluster, witness: Connection) -> None:
    keys = range(20_000)
    with Proxy(cluster.endpoints, *DATABASES, timeout="1s") as proxy, proxy.connect() as call:
        assert call.pipeline([["SELECT", 1], ["EXISTS", "k"]]) == ["OK", 0]
        # With a timeout for each key or command, these would outlast the socket's.
        with cluster.nodes[0].frozen():
            failure = call("MSET", *(part for key in keys[:1_000] for part in (key, 1)))
            assert code(call("MGET", *keys)) == "TRYAGAIN"
            assert code(call("DEL", *keys)) == "TRYAGAIN"
            assert code(call.pipeline([["MULTI"], *(["INCR", key] for key in keys), ["EXEC"]])[-1]) == "UNAVAILABLE"
            assert set(map(code, call.pipeline(["INCR", key] for key in keys))) == {"UNAVAILABLE"}
            assert all(
                isinstance(reply, Error) for reply in call.pipeline([["SCAN", 0], ["DBSIZE"], ["KEYS", "*"]] * 50)
            )
    assert code(failure) == "INDOUBT"
    assert "nothing was changed" not in failure.text
    assert witness.pipeline([["SELECT", 1], ["DBSIZE"]])[1] <= 128


def test_a_caller_that_reads_nothing_can_send_a_pipeline_of_any_length(proxy: Proxy, witness: Connection) -> None:
    """The unread replies fill their buffer, and the requests behind them fill theirs."""
    witness("SET", "large", "x" * 2**20)
    reads, transactions, value = 200, 150, "x" * 2**20
    with proxy.connect() as call:
        send(call, *[["GET", "large"]] * reads)
        for number in range(transactions):
            send(call, ["MULTI"], ["SET", number, value], ["EXEC"], ["ECHO", value])
        replies = [code(call.reply()) for _ in range(reads + 4 * transactions)]
        attempts = count()
        wait_until(lambda: call("SET", "next", next(attempts)) == "OK")
    assert replies[0] == value.encode()
    assert replies[reads - 1] == "UNAVAILABLE"
    outcomes = replies[reads + 2 :: 4]
    written = {int(key) for key in witness("KEYS", "[0-9]*")}
    assert all(outcomes[number] in (["OK"], "INDOUBT") for number in written)
    assert written >= {number for number, outcome in enumerate(outcomes) if outcome == ["OK"]}
    assert proxy.peak_bytes() < 400 << 20
