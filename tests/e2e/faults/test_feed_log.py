"""The change log outlasts crashes and ring changes. Where it is trimmed, a consumer is reset and misses nothing."""

import json
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import skewed_clock
from region_clusters import Region, Regions, wait_for, wait_for_replication

from quorate import Bucket, QuorateError

WRITES = round(1_000_000 * float(os.environ.get("QUORATE_PROOF", "0.1")))
BATCH = 500
CAPACITY = 16 << 20


class Mirror:
    """A bucket with a feed, and a consumer that keeps only its token between visits."""

    def __init__(self, ring: Region, name: str = "orders", retention: str = "1d", rule: str = "lww") -> None:
        wait_for(lambda: ring.metric("cluster_version") >= 5 * len(ring.nodes))
        self.bucket: Bucket[bytes] = ring.db.ensure_bucket(name, conflict_rule=rule, feed=retention)
        self.values: dict[bytes, bytes] = {}
        self.token: str | None = None
        self.bucket.put_many({"kept": b"old", "deleted": b"old"})
        assert self.catch_up() == 1
        self.bucket.delete("deleted")

    def catch_up(self) -> int:
        """Checks that the mirror equals the bucket, and returns the number of resets."""
        resets = 0
        with self.bucket.changes(since=self.token) as feed:
            for event in feed:
                if event.kind == "caught_up":
                    break
                if event.kind == "reset":
                    resets += 1
                    self.values.clear()
                elif event.kind == "put":
                    self.values[event.key] = event.value
                elif event.kind == "delete":
                    self.values.pop(event.key, None)
            self.token = feed.token
        stored = {entry.key: entry.value for entry in self.bucket.scan(values=True)}
        assert not self.values.items() ^ stored.items()
        return resets

    def write(self, numbers: range, keys: int, key_bytes: int = 8) -> None:
        for at in range(0, len(numbers), min(BATCH, keys)):
            batch = {f"{number % keys:0{key_bytes}}": str(number) for number in numbers[at : at + min(BATCH, keys)]}
            results = [*self.bucket.put_many(batch), *self.bucket.delete_many(list(batch)[::20])]
            assert [result for result in results if isinstance(result, QuorateError)] == []


@pytest.fixture
def world() -> Iterator[Regions]:
    with Regions() as regions:
        yield regions


def restart(ring: Region, skew_seconds: int = 0) -> None:
    """Kills all nodes at once. The clocks of the first two are then so far apart."""
    ring.kill()
    for node, sign in zip(ring.nodes, (1, -1, 0, 0), strict=False):
        seconds = sign * skew_seconds // 2
        node.start(LD_PRELOAD=skewed_clock(ring.cluster.folder, seconds) if seconds else "")
    for node in ring.nodes:
        node.wait()
        node.wait_for_peers(len(ring.nodes) - 1)


def begin_join(ring: Region) -> None:
    ring.cluster.add_node().wait_for_log("staged to join")
    plan = json.loads(ring.run("ring plan --output json"))["plan"]
    ring.run(f"ring commit --epoch {plan['epoch']} --plan {plan['hash']}")


def test_a_token_survives_sigkill(world: Regions) -> None:
    ring = world.start("eu", 1, {"shards": 2})
    mirror = Mirror(ring)
    mirror.write(range(300), 200)
    restart(ring)
    assert mirror.catch_up() == 0


@pytest.mark.long
@pytest.mark.parametrize("skew_seconds", [0, 60])
def test_a_consumer_resumes_after_many_writes_sigkill_a_join_and_a_promotion(world: Regions, skew_seconds: int) -> None:
    eu, us = world.linked(eu=3, us=1)
    restart(eu, skew_seconds)
    mirror, strong = Mirror(eu), Mirror(eu, "names", rule="strong")
    quarters = [range(WRITES * at // 4, WRITES * (at + 1) // 4) for at in range(4)]
    mirror.write(quarters[0], WRITES // 2)
    us.kill()
    restart(eu, skew_seconds)
    us.revive()
    mirror.write(quarters[1], WRITES // 2)

    begin_join(eu)
    mirror.write(quarters[2], WRITES // 2)
    eu.run("ring transfers --watch")
    wait_for_replication(eu)

    eu.run("region promote us")
    mirror.write(quarters[3], WRITES)
    for name in ("orders", "names"):
        us.db.bucket(name).put("kept", b"from the new primary")
    wait_for_replication(eu)
    wait_for(lambda: mirror.bucket.get("kept").value != b"old")
    assert mirror.catch_up() == 0
    us.run("region promote eu")
    assert (strong.catch_up(), strong.values) == (0, {b"kept": b"from the new primary"})


@pytest.mark.long
def test_a_token_survives_compaction_and_more_layouts_than_a_node_usually_keeps(world: Regions) -> None:
    ring = world.start("eu")
    mirror = Mirror(ring)
    mirror.write(range(1_000), 1_000)
    ring.run("node compact n1")
    begin_join(ring)
    ring.run("ring transfers --watch")
    for number in range(40):
        ring.db.ensure_bucket(f"other{number}", conflict_rule="lww")
    restart(ring)
    assert mirror.catch_up() == 0


@pytest.mark.long
def test_an_old_copy_of_the_directory_and_a_pause_of_the_feed_cause_resets(world: Regions, tmp_path: Path) -> None:
    ring = world.start("eu")
    # Dropping an lww bucket would change its rule, which resets the feed.
    mirror, data = Mirror(ring, rule="siblings"), ring.nodes[0].data
    ring.kill()
    shutil.copytree(data, tmp_path / "copy")
    restart(ring)
    mirror.bucket.put("undone", b"")
    assert mirror.catch_up() == 0
    ring.kill()
    shutil.rmtree(data)
    shutil.move(tmp_path / "copy", data)
    restart(ring)
    mirror.write(range(10), 10)
    assert mirror.catch_up() == 1

    ring.run("bucket set orders --feed off")
    mirror.bucket.delete("kept")
    with pytest.raises(QuorateError, match="not enabled"):
        mirror.catch_up()
    assert "feed 1h" in ring.run("bucket set * --feed 1h")
    assert mirror.catch_up() == 1
    ring.db.drop_bucket("orders")
    assert (mirror.catch_up(), mirror.values) == (0, {})


@pytest.mark.long
def test_only_a_consumer_that_missed_expired_entries_is_reset(world: Regions) -> None:
    ring = world.start("eu")
    mirror = Mirror(ring, retention="1s")
    wait_for(lambda: ring.metric("feed_log_bytes") == 0)
    assert [mirror.catch_up(), mirror.catch_up()] == [1, 0]
    assert ring.metric("feed_gaps_total") > 0


@pytest.mark.long
def test_a_busy_log_is_bounded_and_spares_a_quiet_one(world: Regions) -> None:
    ring = world.start("eu", 1, {"max_bytes": CAPACITY})
    busy, quiet = Mirror(ring), Mirror(ring, "quiet")
    busy.write(range(CAPACITY // 1_000), 100, 1_000)
    wait_for(lambda: ring.metric("feed_log_bytes"), lambda size: CAPACITY / 20 < size <= CAPACITY / 10)
    assert [busy.catch_up(), quiet.catch_up()] == [1, 0]


@pytest.mark.long
def test_the_log_yields_to_values_and_a_full_store_still_logs_deletes(world: Regions) -> None:
    def fill(ring: Region) -> int:
        bucket = ring.db.bucket("orders")
        batches = ({f"value{number}": bytes(3_500)} for number in range(CAPACITY // 3_500))
        results = (bucket.put_many(batch, return_errors=True)[0] for batch in batches)
        count, error = next(each for each in enumerate(results) if isinstance(each[1], QuorateError))
        assert error.code == "storage_full"
        return count

    plain, ring = (world.start(name, 1, {"max_bytes": CAPACITY}) for name in ("plain", "eu"))
    mirror = Mirror(ring)
    mirror.write(range(2_000), 20, 1_000)
    assert ring.metric("feed_log_bytes") > CAPACITY / 20
    assert fill(ring) > 0.97 * fill(plain)
    assert mirror.catch_up() == 1
    mirror.bucket.delete("value0")
    assert mirror.catch_up() == 0
