"""Small requests succeed in batches, even if the records that they read do not fit into one reply."""

import asyncio
import subprocess

import pytest
from cluster import WAIT_SECONDS, Cluster, binary

import quorate

KEYS = [f"{number:03}" for number in range(400)]
VALUE = bytes(100_000)
TIMEOUTS = {"timeout": WAIT_SECONDS, "attempt_timeout": 30, "connect_timeout": 30}


@pytest.fixture
def cluster():
    # Each quorum needs the other node's record.
    with Cluster(2) as cluster:
        yield cluster


def for_all_keys(cluster, call):
    """Starts all calls at once, so that the client batches them."""

    async def calls():
        async with await quorate.connect_async(cluster.endpoints, **TIMEOUTS) as db:
            bucket = db.bucket("large", level="quorum")
            return await asyncio.gather(*(call(bucket, key) for key in KEYS))

    return asyncio.run(calls())


def test_a_bucket_of_large_values_can_be_dropped(cluster):
    for_all_keys(cluster, lambda bucket, key: bucket.put(key, VALUE))
    drop = [binary(), "bucket", "drop", "large", "--yes", "--timeout", f"{WAIT_SECONDS}s"]
    subprocess.run(drop, env={"QUORATE_ENDPOINTS": cluster.endpoints}, check=True)
    assert not any(for_all_keys(cluster, lambda bucket, key: bucket.exists(key)))


def test_large_values_can_be_touched_in_batches(cluster):
    for_all_keys(cluster, lambda bucket, key: bucket.put(key, VALUE, ttl=3_600))
    assert all(for_all_keys(cluster, lambda bucket, key: bucket.touch(key, 7_200)))


def test_large_sets_can_be_changed_in_batches(cluster):
    members = [f"{number:01000}" for number in range(100)]
    for_all_keys(cluster, lambda bucket, key: bucket.set(key).add(*members))
    for_all_keys(cluster, lambda bucket, key: bucket.set(key).add(key))
    for_all_keys(cluster, lambda bucket, key: bucket.set(key).remove(members[0]))
    for key, found in zip(KEYS, for_all_keys(cluster, lambda bucket, key: bucket.set(key).get()), strict=True):
        assert found == {key, *members[1:]}


@pytest.mark.parametrize("level", ["one", "quorum"])
def test_a_list_has_the_values_that_owners_leave_out(cluster, level):
    # Two fit into VALUES_BYTES_MAX of server/node/src/rpc/groups.rs, and all exceed its CHUNK_BYTES.
    values = {key.encode(): key.encode() + VALUE for key in KEYS[:15]}
    with quorate.connect(cluster.endpoints, **TIMEOUTS) as db:
        group = db.group("large")
        for key, value in values.items():
            group.put(key, value, level="all")
        for reverse in (False, True):
            page = group.list(values=True, reverse=reverse, level=level)
            assert [(item.key, item.value) for item in page.items] == sorted(values.items(), reverse=reverse)
            assert page.next is None
