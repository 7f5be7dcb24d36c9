"""A write that an adapter does not store is never reported as stored."""

import pytest
from cluster import Cluster

import quorate.cachelib
import quorate.django

HUGE = bytes(2**20 + 1)


@pytest.fixture(scope="module")
def url():
    with Cluster(1) as cluster:
        yield lambda bucket: f"quorate://{cluster.endpoints}/{bucket}?timeout=30s"


def test_strict_writes_fail_and_keep_the_old_entry(url):
    django = quorate.django.Cache(url("pages"), {"OPTIONS": {"strict_writes": True}})
    cachelib = quorate.cachelib.Cache(url("pages"), strict_writes=True)
    for cache, reported in ((django, ["page"]), (cachelib, ["small"])):
        cache.set("page", "old")
        for write in (cache.set, cache.add):
            with pytest.raises(quorate.TooLargeError):
                write("page", HUGE)
        assert cache.set_many({"page": HUGE, "small": 1}) == reported
        assert cache.get("page") == "old"

    default = quorate.cachelib.Cache(url("pages"))
    assert [default.set("page", HUGE), default.get("page"), default.add("page", HUGE)] == [False, None, False]


@pytest.mark.parametrize("rule", ["strong", "siblings"])
def test_saving_an_unchanged_session_after_its_logout_returns_false(url, rule):
    cache = quorate.cachelib.SessionCache(url(rule), conflict_rule=rule)
    cache.set("id", {"user": "ann"})
    loaded = cache.get("id")
    cache.delete("id")
    assert not cache.set("id", loaded)
