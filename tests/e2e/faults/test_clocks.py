"""Nodes keep time by the median of their clocks, so one wrong clock among three is harmless, and is reported."""

import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from itertools import count, islice

import pytest
from cluster import WAIT_SECONDS, Cluster, FakeClock, Node, binary
from region_clusters import Region, Regions, wait_for

from quorate import Bucket, ConflictError, QuorateError

MINUTE, HOUR, YEAR = 60, 3_600, 365 * 86_400
TOLERANCE_SECONDS = 2
# It outlasts every test, but not a clock that is an hour off.
TTL_SECONDS = 1_800
PAUSE_SECONDS = 10

BOTH_WAYS = [
    ("start", HOUR),
    ("start", -HOUR),
    ("step", YEAR),
    ("step", -YEAR),
    ("resume", -PAUSE_SECONDS),
]
OTHER_SIZES = [("start", YEAR), ("start", -YEAR), ("step", MINUTE), ("step", -MINUTE)]

_serial = count()


@contextmanager
def running(*offsets: int) -> Iterator[Region]:
    """A ring whose nodes' clocks are so many seconds ahead from their first start.

    Each node coordinates some keys, because a ring of version 4 is not reordered while a change is staged.
    """
    cluster = Cluster(len(offsets), {"cluster.version": 4})
    for node, offset in zip(cluster.nodes, offsets, strict=True):
        node.clock = FakeClock(cluster.folder)
        node.clock.offset = offset
    with Regions() as world:
        ring = Region("eu", world.enter_context(cluster), world)
        ring.run("ring stage reweight n1 101")
        ring.run("upgrade finalize")
        wait_for(lambda: ring.metric("cluster_version") >= 5 * len(offsets))
        for rule in ("lww", "strong"):
            ring.db.ensure_bucket(rule, conflict_rule=rule)
        yield ring


@pytest.fixture
def ring() -> Iterator[Region]:
    with running(0, 0, 0) as ring:
        yield ring


def inject(ring: Region, fault: str, offset: int) -> None:
    """Makes the first node's clock wrong. The node gets no time to notice a step."""
    node = ring.nodes[0]
    if fault == "step":
        node.clock.offset = offset
        return
    if fault == "start":
        node.kill()
        node.clock.offset = offset
        node.start()
    else:
        with node.suspended():
            time.sleep(-offset)
        # Only its peers can tell it that time has passed.
        time.sleep(TOLERANCE_SECONDS)
    for each in ring.nodes:
        each.wait_for_peers(len(ring.nodes) - 1)
    # The old client would avoid the node for a while.
    ring.db = ring.connect()


def new_keys(bucket: Bucket[bytes], node: Node) -> Iterator[str]:
    """Unused keys whose requests a client sends to this node."""
    keys = (f"key{number}" for number in _serial)
    return (key for key in keys if bucket.explain(key).owners[0].name == node.name)


def key_per_node(ring: Region, bucket: str) -> list[str]:
    return [next(new_keys(ring.db.bucket(bucket), node)) for node in ring.nodes]


def assert_keeps_time(ring: Region, offset: float = 0) -> None:
    for bucket in ("plain", "lww", "strong"):
        for key in key_per_node(ring, bucket):
            assert_expiry_is_on_time(ring.db.bucket(bucket), key, offset)


def assert_expiry_is_on_time(bucket: Bucket[bytes], key: str, offset: float) -> None:
    earliest = time.time() + offset - TOLERANCE_SECONDS
    bucket.put(key, "value", ttl=TTL_SECONDS)
    latest = time.time() + offset + TOLERANCE_SECONDS
    found = bucket.get(key)
    assert found, "it has expired at once"
    assert earliest < found.expires_at.timestamp() - TTL_SECONDS < latest


@contextmanager
def preserving_values(ring: Region) -> Iterator[None]:
    """Checks that values, locks and numbers with a TTL outlast a `with` block."""
    carts, locks, numbers = (key_per_node(ring, bucket) for bucket in ("plain", "strong", "strong"))
    plain, strong = ring.db.bucket("plain"), ring.db.bucket("strong")
    held = [strong.lock(key, ttl=TTL_SECONDS) for key in locks]
    for cart, number in zip(carts, numbers, strict=True):
        plain.put(cart, "milk", ttl=TTL_SECONDS)
        strong.increment(number, ttl=TTL_SECONDS)
    yield
    plain, strong = ring.db.bucket("plain"), ring.db.bucket("strong")
    for cart, lock, number in zip(carts, locks, numbers, strict=True):
        with pytest.raises(ConflictError):
            strong.lock(lock, ttl=TTL_SECONDS)
        assert strong.increment(number, ttl=TTL_SECONDS) == 2
        assert [node.fetch(f"/v1/buckets/plain/keys/{cart}?level=quorum") for node in ring.nodes] == ["milk"] * 3
    assert set(carts) <= {entry.key.decode() for entry in plain.scan()}
    for lock in held:
        lock.release()


def assert_reported(ring: Region) -> None:
    """The gauges show each clock's offset, and `status` names the wrong ones, whichever node is asked."""
    wrong = [node.name for node in ring.nodes if node.clock.offset]
    for node in ring.nodes:
        wait_for_gauge(node, node.clock.offset)
        wait_for(lambda node=node: named_by_status(node), lambda names: names == wrong)


def wait_for_gauge(node: Node, offset: float) -> None:
    wait_for(
        lambda: node.metric("clock_offset_seconds"),
        lambda found: abs(found - offset) < TOLERANCE_SECONDS,
    )


def named_by_status(node: Node) -> list[str]:
    command = [binary(), "status", "--endpoints", node.address, "--timeout", "30s"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_SECONDS, check=False)
    assert node.name in done.stdout, done.stderr
    return re.findall(r"(\w+): its clock is", done.stdout)


def warnings(node: Node) -> list[str]:
    return [line for line in node.log().splitlines() if "WARN" in line.upper() and "system clock" in line]


def test_one_wrong_clock_is_harmless_and_reported(ring: Region) -> None:
    for fault, offset in [
        ("step", HOUR),
        ("step", -YEAR),
        ("start", YEAR),
        ("step", 0),
    ]:
        with preserving_values(ring):
            inject(ring, fault, offset)
        assert_keeps_time(ring)
        assert_reported(ring)
        wait_for(lambda: warnings(ring.nodes[0]))
    assert [warnings(node) for node in ring.nodes[1:]] == [[], []]


@pytest.mark.long
@pytest.mark.parametrize(("fault", "offset"), BOTH_WAYS + OTHER_SIZES)
def test_values_and_locks_expire_on_time(ring: Region, fault: str, offset: int) -> None:
    def write_briefly() -> list[tuple[str, str]]:
        pairs = list(zip(key_per_node(ring, "plain"), key_per_node(ring, "strong"), strict=True))
        for value, lock in pairs:
            ring.db.bucket("plain").put(value, "code", ttl=1)
            ring.db.bucket("strong").lock(lock, ttl=1)
        return pairs

    for change in [(fault, offset), ("step", 0)]:
        with preserving_values(ring):
            brief = write_briefly()
            inject(ring, *change)
        assert_keeps_time(ring)
        brief += write_briefly()
        time.sleep(1 + TOLERANCE_SECONDS)
        for value, lock in brief:
            assert not ring.db.bucket("plain").exists(value)
            ring.db.bucket("strong").lock(lock, ttl=TTL_SECONDS).release()
        assert_reported(ring)
        wait_for(lambda: warnings(ring.nodes[0]))


@pytest.mark.long
@pytest.mark.parametrize(("fault", "offset"), BOTH_WAYS)
def test_the_later_of_two_concurrent_writes_wins(ring: Region, fault: str, offset: int) -> None:
    inject(ring, fault, offset)
    bucket, wrong = ring.db.bucket("lww"), ring.nodes[0]
    key = next(new_keys(bucket, wrong))
    # Both writes have this context, so neither replaces the other.
    context = bucket.lookup(key).context
    for value in (b"through the wrong node", b"through another"):
        earliest = time.time() - TOLERANCE_SECONDS
        bucket.put(key, value, context=context)
        [winner] = bucket.get(key).siblings
        assert winner.value == value
        # The timestamp alone would decide against a write on the other side of a partition.
        assert earliest < (winner.clock >> 16) / 1000 < time.time() + TOLERANCE_SECONDS
        wrong.kill()
        time.sleep(TOLERANCE_SECONDS)


@pytest.mark.long
@pytest.mark.parametrize(("fault", "offset"), BOTH_WAYS)
@pytest.mark.parametrize("rule", ["lww", "strong"])
def test_a_cache_evicts_its_oldest_entries(ring: Region, rule: str, fault: str, offset: int) -> None:
    def fill(cache: Bucket[bytes], node: Node) -> set[str]:
        """Writes twice the quota through a node."""
        keys = list(islice(new_keys(cache, node), 200))
        for key in keys:
            cache.put(key, bytes(10_000))
            time.sleep(0.01)
        return set(keys)

    def assert_displaces(name: str, first: Node, second: Node) -> None:
        """Each call needs its own cache, because a scan counts as a read of every entry."""
        cache = ring.db.bucket(name)
        fill(cache, first)
        new = fill(cache, second)
        kept = wait_for(lambda: {entry.key.decode() for entry in cache.scan()}, lambda keys: len(keys) < 120)
        # Eviction is approximate.
        assert len(kept & new) > len(kept - new)

    for name in ("one", "other"):
        ring.db.ensure_bucket(name, conflict_rule=rule, max_bytes=1 << 20, when_full="evict")
    wrong, right, _ = ring.nodes
    inject(ring, fault, offset)
    assert_displaces("one", right, wrong)
    assert_displaces("other", wrong, right)


@pytest.mark.long
@pytest.mark.parametrize(("fault", "offset"), BOTH_WAYS)
def test_a_feed_resumes_without_a_reset_or_an_early_expiry(ring: Region, fault: str, offset: int) -> None:
    def write() -> set[tuple[str, str]]:
        keys = key_per_node(ring, "orders")
        for key in keys:
            ring.db.bucket("orders").put(key, "paid", ttl=TTL_SECONDS, level="all")
        return {("put", key) for key in keys}

    def read(token: str | None) -> tuple[set[tuple[str, str]], str]:
        events = set()
        with ring.db.bucket("orders").changes(since=token) as feed:
            for event in feed:
                if event.kind == "caught_up":
                    break
                events.add(
                    (
                        event.kind,
                        event.key.decode() if event.kind in ("put", "delete") else "",
                    )
                )
            return events, feed.token

    ring.db.ensure_bucket("orders", feed="30m")
    _, token = read(None)
    for change in [(fault, offset), ("step", 0)]:
        written = write()
        inject(ring, *change)
        written |= write()
        # Gives the node time to trim its log, which the feed then needs for a majority.
        time.sleep(5)
        with ring.nodes[2].frozen():
            events, token = read(token)
        assert written <= events
        assert {kind for kind, _ in events} == {"put"}
        for node in ring.nodes:
            node.wait_for_peers(2)
    assert ring.metric("feed_gaps_total") == 0


@pytest.mark.long
@pytest.mark.parametrize("offset", [YEAR, -YEAR])
def test_a_ring_forms_with_a_wrong_clock(offset: int) -> None:
    with running(offset, 0, 0) as ring:
        assert_keeps_time(ring)
        assert_reported(ring)


def test_a_resumed_machine_acknowledges_no_http_write_that_expires_early(ring: Region) -> None:
    node, bucket = ring.nodes[0], ring.db.bucket("plain")
    key = next(new_keys(bucket, node))
    with node.suspended():
        time.sleep(PAUSE_SECONDS)
    earliest = time.time() - TOLERANCE_SECONDS

    def is_acknowledged() -> bool:
        with closing(HTTPConnection(node.http_address, timeout=WAIT_SECONDS)) as connection:
            connection.request("PUT", f"/v1/buckets/plain/keys/{key}?ttl={TTL_SECONDS}s", "value")
            return connection.getresponse().status < 300

    wait_for(is_acknowledged)
    assert bucket.get(key, level="all").expires_at.timestamp() - TTL_SECONDS > earliest


@pytest.mark.long
def test_a_starting_node_samples_its_peers_before_it_serves(ring: Region) -> None:
    node, bucket = ring.nodes[0], ring.db.bucket("strong")
    key = next(new_keys(bucket, node))
    bucket.put(key, "value", ttl=TTL_SECONDS)
    node.kill()
    node.clock.offset = YEAR
    node.start()
    deadline, status = time.monotonic() + WAIT_SECONDS, None
    while status != 200:
        with (
            suppress(ConnectionError),
            closing(HTTPConnection(node.http_address, timeout=WAIT_SECONDS)) as connection,
        ):
            connection.request("GET", f"/v1/buckets/strong/keys/{key}")
            status = connection.getresponse().status
        assert status != 404
        assert time.monotonic() < deadline
        time.sleep(0.001)


@pytest.mark.long
@pytest.mark.parametrize("offset", [HOUR, -HOUR])
def test_a_wrong_clock_stays_harmless_when_another_node_is_down(ring: Region, offset: int) -> None:
    inject(ring, "step", offset)
    assert_keeps_time(ring)
    assert_reported(ring)
    ring.nodes[2].kill()
    time.sleep(PAUSE_SECONDS)
    assert_keeps_time(ring)
    inject(ring, "step", -offset)
    time.sleep(PAUSE_SECONDS)
    assert_keeps_time(ring)


def restart(node: Node, offset: int) -> None:
    node.kill()
    node.clock.offset = offset
    node.start()


def test_a_node_that_restarts_with_a_wrong_clock_borrows_the_time_of_its_only_peer(ring: Region) -> None:
    wrong, right, down = ring.nodes
    key, lock = key_per_node(ring, "plain")[0], key_per_node(ring, "strong")[0]
    ring.db.bucket("plain").put(key, "fresh", ttl=TTL_SECONDS, level="all")
    ring.db.bucket("strong").lock(lock, ttl=TTL_SECONDS)
    down.kill()
    # The last restart has the right clock, and finds only the node with the wrong one.
    for node, offset in [(wrong, HOUR), (wrong, -HOUR), (right, 0)]:
        restart(node, offset)
        for each in (wrong, right):
            each.wait_for_peers(1)
            assert each.fetch(f"/v1/buckets/plain/keys/{key}?level=quorum&timeout=30s") == "fresh"
        ring.db = ring.connect()
        with pytest.raises(ConflictError):
            ring.db.bucket("strong").lock(lock, ttl=TTL_SECONDS)
        assert_keeps_time(ring)


@pytest.mark.parametrize("offset", [HOUR, -HOUR])
def test_two_nodes_with_a_disputed_time_serve_what_both_clocks_decide_alike(ring: Region, offset: int) -> None:
    wrong, right, down = ring.nodes
    plain = ring.db.bucket("plain", level="all")
    plain.put("lasting", "value", ttl=YEAR)
    plain.put("in doubt", "value", ttl=TTL_SECONDS if offset > 0 else 0.001)
    plain.set("expiring").add("tea", ttl=TTL_SECONDS if offset > 0 else 0.001)
    ring.kill()
    restart(wrong, offset)
    restart(right, 0)
    for node in (wrong, right):
        node.wait_for_log("reaches only one peer")

    db = ring.connect()
    plain, strong = db.bucket("plain"), db.bucket("strong")
    assert plain.get_value("lasting") == b"value"
    for bucket in (plain, db.bucket("lww"), strong):
        for key in key_per_node(ring, bucket.name):
            bucket.put(key, "old")
            bucket.put(key, "new")
            assert bucket.get_value(key) == b"new"
            bucket.delete(key)
            assert bucket.get_value(key) is None
    plain.set("cart").add("milk")
    assert strong.increment("number") == 1

    hasty = ring.connect(timeout=1, attempt_timeout=1)
    for call in (
        lambda: hasty.bucket("plain").get("in doubt"),
        lambda: hasty.bucket("plain").set("expiring").add("milk"),
        lambda: hasty.bucket("plain").put("session", "value", ttl=TTL_SECONDS),
    ):
        with pytest.raises(QuorateError, match="clocks differ"):
            call()
    # Their errors may name the node that is down instead.
    for call in (
        lambda: hasty.bucket("strong").lock("lock", ttl=TTL_SECONDS),
        lambda: list(hasty.bucket("plain").scan()),
    ):
        with pytest.raises(QuorateError) as raised:
            call()
        assert raised.value.code in ("unavailable", "connection")

    down.start()
    for node in (wrong, right):
        node.wait_for_log("no longer disputed")
    ring.db = ring.connect()
    assert ring.db.bucket("plain").exists("in doubt") == (offset > 0)
    assert_keeps_time(ring)


@pytest.mark.long
@pytest.mark.parametrize("nodes", [1, 2, 3])
@pytest.mark.parametrize("offset", [HOUR, -HOUR])
def test_clocks_that_step_together_are_followed(nodes: int, offset: int) -> None:
    with running(*[0] * nodes) as ring:
        assert_keeps_time(ring)
        for node in ring.nodes:
            node.clock.offset = offset
        for node in ring.nodes:
            wait_for_gauge(node, 0)
        assert_keeps_time(ring, offset)


@pytest.mark.long
def test_the_idempotency_key_of_a_transaction_is_kept_for_a_day() -> None:
    """Its record counts until it is reaped."""
    with running(0) as ring:
        strong = ring.db.bucket("strong")
        ring.run("settings set reap.after 3s --force")
        for offset, total in ((0, b"1"), (0, b"1"), (24 * HOUR - 10 * MINUTE, b"1"), (25 * HOUR, b"2")):
            ring.nodes[0].clock.offset = offset
            audits = ring.metric("reap_audits_total")
            wait_for(lambda audits=audits: ring.metric("reap_audits_total") >= audits + 4)
            ring.db.transaction(idempotency_key="order").increment(strong, "total").commit()
            assert strong.get_value("total") == total


@pytest.mark.long
def test_a_wrong_clock_does_not_stop_a_ring_of_two_or_spread_in_it() -> None:
    with running(HOUR, 0) as ring:
        bucket = ring.db.bucket("plain")
        for node, key in zip(ring.nodes, key_per_node(ring, "plain"), strict=True):
            assert_expiry_is_on_time(bucket, key, node.clock.offset)


@pytest.mark.long
def test_a_node_that_starts_without_peers_serves_and_later_takes_their_time(
    ring: Region,
) -> None:
    node = ring.nodes[0]
    ring.kill()
    node.clock.offset = -HOUR
    node.start()
    node.wait()
    assert_expiry_is_on_time(ring.connect(level="one").bucket("plain"), "alone", -HOUR)
    ring.revive()
    assert_reported(ring)
    ring.db = ring.connect()
    assert_keeps_time(ring)


def test_clients_and_commands_with_a_wrong_clock_judge_expiry_by_the_cluster(
    ring: Region,
) -> None:
    def run(offset: int, *command: str) -> None:
        clock.offset = offset
        environment = {
            **os.environ,
            "LD_PRELOAD": clock.library,
            "QUORATE_ENDPOINTS": ring.cluster.endpoints,
        }
        subprocess.run(command, env=environment, check=True, timeout=4 * WAIT_SECONDS)

    clock, bucket = FakeClock(ring.cluster.folder), ring.db.bucket("lww", level="all")
    dump = str(ring.cluster.folder / "dump.jsonl")
    bucket.put("login", "ada", ttl=TTL_SECONDS)
    run(YEAR, "sh", "-c", '"$0" kv dump --bucket lww > "$1"', binary(), dump)
    bucket.delete("login")
    run(YEAR, binary(), "kv", "load", dump, "--level", "all")
    assert bucket.get_value("login") == b"ada"

    before = bucket.get("login").expires_at
    program = f"""
import quorate
bucket = quorate.connect({ring.cluster.endpoints!r}, timeout=30).bucket("lww", level="all")
bucket.get("login", renew={YEAR})
for _ in range(1_000):
    if bucket.get("login").expires_at.timestamp() > {before.timestamp() + 1}:
        break
"""
    run(-YEAR, sys.executable, "-c", program)
    wait_for(lambda: bucket.get("login").expires_at > before)


def test_a_client_whose_clock_steps_back_still_renews(ring):
    clock, bucket = FakeClock(ring.cluster.folder), ring.db.bucket("lww", level="all")
    bucket.put("login", "ada", ttl=TTL_SECONDS)
    before = bucket.get("login").expires_at
    program = f"""
import quorate, sys
bucket = quorate.connect({ring.cluster.endpoints!r}, timeout=30).bucket("lww", level="all")
print([bucket.get_value(str(key)) for key in range(50)], flush=True)
input()
bucket.get("login", renew={YEAR})
sys.stdin.read()
"""
    environment = os.environ | {"LD_PRELOAD": clock.library}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    with subprocess.Popen([sys.executable, "-c", program], env=environment, **pipes) as client:
        assert client.stdout.readline()
        clock.offset = -YEAR
        client.stdin.write(b"\n")
        wait_for(lambda: bucket.get("login").expires_at > before)
