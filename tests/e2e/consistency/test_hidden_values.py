"""Values that lost to a later write in an `lww` bucket stay gone when the bucket gets another conflict rule."""

import json
from collections.abc import Iterator
from datetime import UTC, datetime

import pytest
from region_clusters import Region, Regions, wait_for, wait_for_replication

from quorate import Context

KEYS = ("deleted", "expired", "overwritten")


@pytest.fixture(scope="module")
def ring() -> Iterator[Region]:
    with Regions() as regions:
        yield regions.start("eu", 3)


def hide_values(ring: Region, name: str) -> None:
    ring.db.ensure_bucket(name, conflict_rule="lww")
    bucket = ring.db.bucket(name, level="each_quorum")
    for keys in (bucket, bucket.group("g")):
        context = keys.put("deleted", "first").context
        keys.put_many(dict.fromkeys(KEYS, "hidden"))
        for key in ("deleted", "expired"):
            keys.put(key, "old", context=Context.EMPTY, expires_at=datetime(2020, 1, 1, tzinfo=UTC))
        # A delete hides a value that it has not read only if that value has lost already.
        keys.delete("deleted", context=context)
        keys.put("overwritten", "winner", context=Context.EMPTY)
    assert values(ring, name) == [b"winner"] * 2


def values(ring: Region, name: str) -> list[bytes]:
    bucket = ring.db.bucket(name)
    results = [keys.get(key) for keys in (bucket, bucket.group("g")) for key in KEYS]
    return [value for found in results if found for value in found.values]


def wait_for_rule_change(ring: Region, name: str) -> None:
    wait_for(lambda: json.loads(ring.run(f"bucket describe {name} --output json"))["conflict_rule"] != "lww")


def test_a_scan_at_level_one_omits_hidden_values(ring: Region) -> None:
    hide_values(ring, "scanned")
    everywhere = ring.db.bucket("scanned", level="all")
    # The read repairs any owner that the writes have not reached yet.
    everywhere.get_many(KEYS)
    wait_for(lambda: len(list(everywhere.scan(level="one"))) == 1)


@pytest.mark.parametrize(
    ("name", "command", "winners"),
    [
        ("dropped", "bucket drop dropped --yes", 0),
        ("siblings", "bucket set siblings --conflict-rule siblings --yes", 2),
        ("strong", "bucket set strong --conflict-rule strong --yes", 2),
        ("staged", "ring stage bucket staged --conflict-rule siblings --yes", 2),
    ],
)
def test_hidden_values_do_not_return(ring: Region, name: str, command: str, winners: int) -> None:
    hide_values(ring, name)
    ring.run(command)
    if name == "staged":
        ring.run("ring commit" + ring.run("ring plan").split("ring commit")[-1].splitlines()[0])
    wait_for_rule_change(ring, name)
    assert values(ring, name) == [b"winner"] * winners


@pytest.mark.long
def test_a_value_does_not_return_if_no_owner_has_both_it_and_the_winner() -> None:
    keys = [f"k{number}" for number in range(100)]
    with Regions() as regions:
        ring = regions.start("eu", 3, {"buckets.b.conflict_rule": "lww"})
        for node, value in zip(ring.nodes, ("hidden", "also hidden", "winner"), strict=True):
            ring.kill()
            node.start()
            node.wait_for_log("serving")
            ring.connect().bucket("b", level="one").put_many(dict.fromkeys(keys, value))
        ring.revive()
        ring.run("bucket set b --conflict-rule siblings --yes")
        wait_for_rule_change(ring, "b")
        bucket = ring.db.bucket("b", level="all")
        assert [found and list(found.values) for found in map(bucket.get, keys)] == [[b"winner"]] * len(keys)


@pytest.mark.long
def test_hidden_values_do_not_return_in_another_region() -> None:
    with Regions() as regions:
        eu, us = regions.linked({"buckets.b.conflict_rule": "lww"}, eu=1, us=1)
        hide_values(eu, "b")
        eu.run("bucket set b --conflict-rule siblings --yes")
        wait_for_rule_change(us, "b")
        assert values(us, "b") == [b"winner"] * 2


@pytest.mark.long
@pytest.mark.parametrize("command", ["bucket drop b --yes", "bucket set b --conflict-rule siblings --yes"])
def test_a_value_that_another_region_has_not_sent_yet_does_not_return(command: str) -> None:
    with Regions() as regions:
        eu, us = regions.linked({"buckets.b.conflict_rule": "lww"}, eu=1, us=1)
        eu.kill()
        us.db.bucket("b").put("deleted", "hidden")
        us.kill()
        eu.revive()
        eu.db.bucket("b").delete("deleted")
        assert "region us" in eu.run(command, code=6)
        us.revive()
        wait_for_replication(eu)
        eu.run(command)
        wait_for_rule_change(us, "b")
        assert values(eu, "b") == values(us, "b") == []


@pytest.mark.long
@pytest.mark.parametrize("is_behind", [False, True])
def test_a_secondary_region_prunes_only_while_the_primary_has_lww(is_behind: bool) -> None:
    command = "bucket set b --conflict-rule siblings --yes --level all"
    with Regions() as regions:
        eu, us = (regions.start(name, 1, {"buckets.b.conflict_rule": "lww"}) for name in ("eu", "us"))
        if is_behind:
            # A staged change keeps the region from copying the primary's rule.
            us.run("ring stage bucket b --level one")
        eu.add(us)
        wait_for_replication(eu)
        if is_behind:
            eu.run(command)
        bucket = eu.db.bucket("b", level="each_quorum")
        for value in ("first", "second"):
            bucket.put("overwritten", value, context=Context.EMPTY)
        assert values(us, "b") == [b"second"]
        us.run(command, code=None if is_behind else 0)
        assert sorted(values(eu, "b")) == [b"first"] * is_behind + [b"second"]
