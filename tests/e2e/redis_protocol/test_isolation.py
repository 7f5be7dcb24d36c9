"""Commands reach only the data that they are meant for, after a failure and with a wrong clock too."""

import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import WAIT_SECONDS, Cluster, FakeClock, slow_disk
from redis_proxy import Connection, Error, Proxy, create_buckets, encode
from redis_server import wait_until

import quorate

DATABASE = "--database=0=data,independent-keys"
OLD = [f"old:{number}" for number in range(4_000)]


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        create_buckets(cluster, "data")
        yield cluster


@pytest.fixture
def call(cluster: Cluster) -> Iterator[Connection]:
    with Proxy(cluster.endpoints, DATABASE) as proxy, proxy.connect() as call:
        assert call("FLUSHDB", "ASYNC") == "OK"
        yield call


def fill(call: Connection, keys: list[str]) -> None:
    assert call("MSET", *(part for key in keys for part in (key, "old"))) == "OK"


@pytest.mark.parametrize(
    "failure", [[["SELECT", 1]], [["SELECT", "one"]], [["SELECT"]], [["MULTI"], ["SELECT", 1], ["EXEC"]]]
)
def test_after_a_failed_select_no_command_reaches_a_database(call: Connection, failure: list[list[object]]) -> None:
    call("SET", "k", 1)
    assert isinstance(call.pipeline(failure)[-1], Error)
    for line in ("GET k", "SET k 2", "DEL k j", "FLUSHDB", "SCAN 0", "KEYS *", "DBSIZE", "RENAME k j", "WATCH k"):
        assert "SELECT failed" in call(*line.split()).text, line
    assert "SELECT failed" in call("EVAL", "return redis.call('DEL', KEYS[1])", 1, "k").text
    assert "SELECT failed" in call.pipeline([["UNWATCH"], ["MULTI"], ["DEL", "k"], ["EXEC"]])[-1].text
    assert call.pipeline([["PING"], ["SELECT", 0], ["GET", "k"]]) == ["PONG", "OK", b"1"]


@pytest.mark.parametrize("change", ["APPEND k x", "INCR k", "SET k 1 KEEPTTL", "HINCRBY k field 1"])
def test_a_command_that_keeps_the_expiry_keeps_a_concurrent_touch(
    cluster: Cluster, call: Connection, change: str
) -> None:
    assert call.pipeline([change.split(), ["EXPIRE", "k", 3600]])[1] == 1
    with quorate.connect(cluster.endpoints, timeout=WAIT_SECONDS) as db, ThreadPoolExecutor() as pool:
        for hours in range(2, 50):
            changed = pool.submit(call, *change.split())
            assert db.bucket("data").touch("k", hours * 3600)
            assert not isinstance(changed.result(), Error)
            assert call("TTL", "k") == pytest.approx(hours * 3600, abs=600)
    soon = int(time.time()) + 1800
    assert call.pipeline([["EXPIREAT", "k", soon], change.split(), ["EXPIRETIME", "k"]])[2] == soon


def test_a_command_that_depends_on_the_expiry_sees_a_concurrent_touch(cluster: Cluster, call: Connection) -> None:
    with quorate.connect(cluster.endpoints, timeout=WAIT_SECONDS) as db, ThreadPoolExecutor() as pool:
        for _ in range(50):
            assert call("SET", "k", "v", "EX", 600) == "OK"
            extended = pool.submit(call, "EXPIRE", "k", 3600, "GT")
            assert db.bucket("data").touch("k", 7200)
            assert extended.result() in (0, 1)
            assert call("TTL", "k") > 7000

            renamed = pool.submit(call, "RENAME", "k", "new")
            is_touched = db.bucket("data").touch("k", 36_000)
            if renamed.result() == "OK":
                assert (call("TTL", "new") > 35_000) == is_touched


@pytest.fixture
def slow_cluster() -> Iterator[Cluster]:
    """It has the keys `OLD`, and needs seconds to delete them."""
    if sys.platform != "linux":
        pytest.skip("preloads a library")
    with Cluster(1) as cluster:
        create_buckets(cluster, "data", "other")
        with Proxy(cluster.endpoints, DATABASE) as proxy, proxy.connect() as call:
            fill(call, OLD)
        cluster.nodes[0].stop()
        cluster.nodes[0].start(LD_PRELOAD=slow_disk(cluster.folder, 30))
        cluster.nodes[0].wait()
        yield cluster


def test_flushdb_spares_later_writes_even_after_its_deadline_and_if_it_is_resent(slow_cluster: Cluster) -> None:
    later = [*OLD[:50], *(f"new:{number}" for number in range(50))]
    with (
        Proxy(slow_cluster.endpoints, DATABASE, "--database=1=data", "--database=2=other", timeout="2s") as proxy,
        Proxy(slow_cluster.endpoints, DATABASE) as witness,
        proxy.connect() as flusher,
        proxy.connect() as resender,
        witness.connect() as call,
    ):
        flusher.socket.sendall(encode(["FLUSHDB"]))
        wait_until(lambda: call("EXISTS", *OLD[::30]) < len(OLD[::30]))
        assert call("MSET", *(part for key in later for part in (key, "new"))) == "OK"
        assert flusher.reply().code == "INDOUBT"
        for database in (0, 1):
            error = resender.pipeline([["SELECT", database], ["FLUSHDB"]])[1]
            assert error.text.startswith("ERR an earlier FLUSHDB is still deleting")
        assert resender.pipeline([["SELECT", 2], ["FLUSHDB", "ASYNC"]]) == ["OK", "OK"]
        wait_until(lambda: has_flushed(proxy))
        assert (call("MGET", *later), call("DBSIZE")) == ([b"new"] * len(later), len(later))
        assert flusher("FLUSHDB", "ASYNC") == "OK"
        assert call("DBSIZE") == 0


def has_flushed(proxy: Proxy) -> bool:
    return any("has finished" in line and "INFO" in line for line in proxy.log().splitlines())


def test_an_asynchronous_flush_is_complete_for_every_client_when_it_replies(slow_cluster: Cluster) -> None:
    with Proxy(slow_cluster.endpoints, DATABASE) as witness, witness.connect() as call:
        with Proxy(slow_cluster.endpoints, DATABASE, timeout="2s") as proxy, proxy.connect() as flusher:
            assert flusher("FLUSHDB", "ASYNC") == "OK"
        assert (call("DBSIZE"), call("FLUSHDB")) == (0, "OK")


def test_no_proxy_runs_the_resend_of_an_asynchronous_flush(slow_cluster: Cluster) -> None:
    with (
        Proxy(slow_cluster.endpoints, DATABASE, timeout="2s") as proxy,
        Proxy(slow_cluster.endpoints, DATABASE) as other,
        other.connect() as call,
        quorate.connect(slow_cluster.endpoints, timeout=WAIT_SECONDS) as db,
    ):
        lease = db.bucket("data").group("quorate:redis")
        with proxy.connect() as flusher:
            flusher.socket.sendall(encode(["FLUSHDB", "ASYNC"]))
            wait_until(lambda: lease.get("flush"))
        assert call("SET", "later", 1) == "OK"
        assert "an earlier FLUSHDB" in call("FLUSHDB", "ASYNC").text
        wait_until(lambda: has_flushed(proxy))
        assert "an earlier FLUSHDB" in call("FLUSHDB", "ASYNC").text
        assert call("KEYS", "*") == [b"later"]
        wait_until(lambda: not lease.get("flush"))
        assert (call("FLUSHDB", "ASYNC"), call("DBSIZE")) == ("OK", 0)


def test_a_flush_goes_on_after_a_stall_of_its_proxy(slow_cluster: Cluster) -> None:
    with (
        Proxy(slow_cluster.endpoints, DATABASE, timeout="2s") as proxy,
        Proxy(slow_cluster.endpoints, DATABASE) as witness,
        proxy.connect() as flusher,
        witness.connect() as call,
    ):
        flusher.socket.sendall(encode(["FLUSHDB"]))
        wait_until(lambda: call("EXISTS", *OLD[::30]) < len(OLD[::30]))
        with proxy.frozen():
            time.sleep(2.5)
        assert flusher.reply().code == "INDOUBT"
        wait_until(lambda: has_flushed(proxy))
        assert call("DBSIZE") == 0


def test_sigterm_waits_for_a_flush_or_reports_it(slow_cluster: Cluster) -> None:
    with Proxy(slow_cluster.endpoints, DATABASE, "--shutdown-delay=0s", timeout="2s") as proxy:
        with proxy.connect() as call:
            assert call("FLUSHDB").code == "INDOUBT"
        proxy.process.terminate()
        began = time.monotonic()
        assert proxy.process.wait(60) == 0
        if "stops before FLUSHDB has finished" in proxy.log():
            assert time.monotonic() - began > 19
            return
    with Proxy(slow_cluster.endpoints, DATABASE) as proxy, proxy.connect() as call:
        assert call("DBSIZE") == 0


@pytest.mark.skipif(sys.platform != "linux", reason="preloads a library")
@pytest.mark.parametrize("offset", [3600, 0.4, -3600])
@pytest.mark.parametrize("is_step", [False, True])
def test_the_clock_of_the_proxy_is_irrelevant(cluster: Cluster, call: Connection, offset: float, is_step: bool) -> None:
    clock, proxy = FakeClock(cluster.folder), Proxy(cluster.endpoints, DATABASE)
    proxy.command = ["env", f"LD_PRELOAD={clock.library}", *proxy.command]
    clock.offset = 0 if is_step else offset
    with proxy, proxy.connect() as skewed:
        clock.offset = offset
        for now in (skewed("TIME"), skewed("EVAL", "return redis.call('TIME')", 0)):
            assert int(now[0]) == pytest.approx(time.time(), abs=60)
        soon, past = int(time.time()) + 1800, int(time.time()) - 1800
        fill(skewed, ["renewed", "ended"])
        commands: list[list[object]] = [["EXPIREAT", "renewed", soon], ["EXPIREAT", "ended", past]]
        commands += [["SET", "at", 1, "EXAT", soon], ["SET", "after", 1, "EX", 1800], ["EXPIRE", "at", 900, "GT"]]
        assert skewed.pipeline(commands) == [1, 1, "OK", "OK", 0]
        for reader in (skewed, call):
            ttls = [reader("TTL", key) for key in ("renewed", "at", "after", "ended")]
            assert ttls == pytest.approx([1800, 1800, 1800, -2], abs=60)
        for writer, flusher in ((skewed, call), (call, skewed), (skewed, skewed)):
            assert (writer("SET", "k", 1), flusher("FLUSHDB"), call("DBSIZE")) == ("OK", "OK", 0)
