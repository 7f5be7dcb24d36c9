"""A watch delivers or fails, whatever happens to the regions."""

import time

import pytest
from region_clusters import Regions
from workloads import STRONG

import quorate

pytestmark = pytest.mark.long


def test_only_a_watch_of_strong_keys_has_a_gap_after_the_primary_was_away(world: Regions) -> None:
    eu, _ = world.linked(STRONG, eu=1, us=1)
    strong, plain = buckets = [eu.db.bucket(name) for name in ("strong", "plain")]
    tokens = []
    for bucket in buckets:
        with bucket.watch() as watch:
            watch.start()
            tokens.append(watch.token)
    for primary in ("us", "eu"):
        eu.run(f"region promote {primary}")
        for bucket in buckets:
            bucket.put(primary, "v")
    with plain.watch(since=tokens[1]) as watch:
        assert next(watch).key == b"us"
    with pytest.raises(quorate.UnavailableError) as failure, strong.watch(since=tokens[0]) as watch:
        next(watch)
    assert failure.value.code == "compacted"


def test_a_watch_fails_in_a_removed_region(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=1)
    with us.db.watch(resync=True) as watch:
        watch.start()
        eu.run("region remove us --yes")
        with pytest.raises(quorate.UnavailableError, match="removed"):
            next(watch)


def test_an_older_import_is_delivered_and_the_newest_value_comes_last(world: Regions) -> None:
    eu, us = world.apart().linked(eu=1, us=1)
    with eu.db.watch() as watch:
        watch.start()
        with us.cut_off():
            us.db.put("key", "older")
            # Within one millisecond, both would get the same clock.
            time.sleep(0.01)
            eu.db.put("key", "newer")
            assert next(watch).value == b"newer"
        assert [next(watch).value, next(watch).value] == [b"older", b"newer"]
