"""A change feed survives promotions. It resets or fails when the removal of a region would leave a wrong copy."""

from itertools import islice, takewhile

import pytest
from region_clusters import Regions
from workloads import STRONG

import quorate

pytestmark = pytest.mark.long


def test_a_feed_fails_in_a_removed_region(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=1)
    us.run("bucket set * --feed 1h")
    with us.db.bucket("plain").changes(existing=False) as feed:
        feed.start()
        eu.run("region remove us --yes")
        with pytest.raises(quorate.UnavailableError, match="removed"):
            list(islice(feed, 3))


def test_only_the_feed_of_a_strong_bucket_resets_after_a_takeover(world: Regions) -> None:
    eu, us = world.linked(STRONG, eu=1, us=1)
    us.run("bucket set * --feed 1h")
    tokens = {}
    for name in ("strong", "plain"):
        with us.db.bucket(name).changes(existing=False) as feed:
            feed.start()
            tokens[name] = feed.token
    eu.kill()
    us.run("region remove eu --allow-data-loss --yes")
    for name, kind in ("strong", "reset"), ("plain", "caught_up"):
        with us.db.bucket(name).changes(since=tokens[name]) as feed:
            assert next(feed).kind == kind


def test_the_feed_of_a_strong_bucket_continues_in_its_region_after_promotions(world: Regions) -> None:
    eu, us = world.linked(STRONG, eu=1, us=1)
    eu.run("bucket set strong --feed 1h")
    bucket, writer = eu.db.bucket("strong"), us.db.bucket("strong")
    bucket.put_many({"us": b"old", "eu": b"old"})
    with bucket.changes(existing=False) as feed:
        feed.start()
    for old, new in (eu, us), (us, eu):
        old.run(f"region promote {new.name}")
        writer.put("primary", new.name, level="each_quorum")
        writer.delete(new.name, level="each_quorum")
        with bucket.changes(since=feed.token) as feed:
            events = list(takewhile(lambda event: event.kind != "caught_up", feed))
        assert {event.kind for event in events} == {"put", "delete"}
        assert {event.value for event in events if event.key == b"primary"} == {new.name.encode()}
        assert {event.kind for event in events if event.key == new.name.encode()} == {"delete"}
