"""What the metrics and `quorate status` show of secondary indexes."""

import json
from collections.abc import Iterator

import pytest
from region_clusters import Region, Regions, wait_for

import quorate

KEYS = [str(number) for number in range(40)]


@pytest.fixture
def world() -> Iterator[Regions]:
    with Regions() as regions:
        yield regions


def building(ring: Region) -> list[tuple[str, str]]:
    builds = json.loads(ring.run("status --summary --output json", code=None))["building_indexes"]
    return [(build["bucket"], build["name"]) for build in builds]


def test_a_build_that_lacks_space_is_shown_and_answers_no_query_until_it_ends(world: Regions) -> None:
    ring = world.start("eu", 1, {"max_bytes": 8 << 20})
    [node] = ring.nodes
    posts = ring.db.bucket("posts", codec=quorate.codecs.json)
    # Each entry repeats its key, so the values fit into the store, but their index does not.
    posts.put_many({f"{number:0200}": {"tags": list(range(200))} for number in range(200)})
    assert (ring.metric("index_builds"), building(ring)) == (0, [])

    ring.run("index add tags tags --bucket posts")
    assert (ring.metric("index_builds"), building(ring)) == (1, [("posts", "tags")])
    assert "building index: tags of posts" in ring.run("status", code=None)
    with pytest.raises(quorate.UnavailableError) as refusal:
        posts.index("tags").count(7, timeout=2)
    assert (refusal.value.code, refusal.value.retryable) == ("index_building", True)

    del node.settings["max_bytes"]
    node.start()
    node.wait()
    wait_for(lambda: building(ring) == [])
    assert (ring.metric("index_builds"), ring.metric("index_reads_total")) == (0, 0)
    assert posts.index("tags").count(7) == 200


def test_a_small_store_builds_an_index_that_fits_and_frees_one_that_has_filled_it(world: Regions) -> None:
    ring = world.start("eu", 1, {"max_bytes": 16 << 20})
    posts, value = ring.db.bucket("posts", codec=quorate.codecs.json), {"tags": list(range(50))}
    posts.put_many({f"{number:0200}": value for number in range(200)})
    ring.db.ensure_bucket("posts", indexes={"tags": ["tags"]})
    assert posts.index("tags").count(7) == 200

    with pytest.raises(quorate.QuorateError) as refusal:
        for number in range(200, 2_000):
            posts.put(f"{number:0200}", value)
    assert refusal.value.code == "storage_full"
    posts.drop_index("tags")
    wait_for(lambda: ring.metric("store_used_bytes") < 4 << 20)
    posts.put("more", value)


def test_owners_read_strong_keys_to_build_an_index_and_to_remove_leftovers(world: Regions) -> None:
    ring = world.start("eu", 3, {"buckets.orders.conflict_rule": "strong"})
    orders = ring.db.bucket("orders", codec=quorate.codecs.json)
    orders.put_many({key: {"status": "unpaid"} for key in KEYS})
    wait_for(lambda: ring.metric("store_records") == 3 * len(KEYS))
    ring.db.ensure_bucket("orders", indexes={"due": ["status"]})
    wait_for(lambda: building(ring) == [])
    reads = ring.metric("index_reads_total")
    assert reads >= 3 * len(KEYS)

    orders.put_many({key: {"status": "paid"} for key in KEYS})
    # Each owner that has accepted a new value reads its key, and at least a majority has.
    wait_for(lambda: ring.metric("index_reads_total") >= reads + 2 * len(KEYS))
    wait_for(lambda: ring.metric("index_leftovers") == 0)
    assert [orders.index("due").count(status) for status in ("unpaid", "paid")] == [0, len(KEYS)]
