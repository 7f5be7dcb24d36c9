"""A write that an adapter does not store is never reported as stored."""

import os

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
    assert [default.set("page", HUGE), default.get("page")] == [False, None]


@pytest.mark.parametrize("rule", ["strong", "siblings"])
def test_an_add_that_does_not_fit_is_not_taken_for_an_existing_key(url, rule):
    cache = quorate.cachelib.Cache(url(f"adds-{rule}"), conflict_rule=rule)
    with pytest.raises(quorate.TooLargeError):
        cache.add("page", HUGE)
    assert [cache.add("page", "small"), cache.add("page", HUGE)] == [True, False]


def test_a_refused_write_keeps_a_value_without_a_ttl_unless_the_bucket_evicts(url):
    for max_bytes, left in ((None, 7), ("10MB", None)):
        cache = quorate.cachelib.Cache(url(f"lasting-{max_bytes}"), 0, max_bytes=max_bytes)
        cache.set_many({"one": 7, "many": [7]})
        assert [cache.set("one", HUGE), cache.set_many({"many": HUGE})] == [False, []]
        assert cache.get_many("one", "many") == [left, left and [left]]

    django = quorate.django.Cache(url("lasting-None"), {})
    django.set("page", "old", None)
    # Its `set` has no result, and the next `get` is not a miss.
    with pytest.raises(quorate.TooLargeError):
        django.set("page", HUGE)
    assert django.get("page") == "old"


def test_increments_fail_on_a_full_node_even_if_the_cache_evicts():
    with Cluster(1, {"max_bytes": "32MiB", "shards": 1}) as cluster:
        url = f"quorate://{cluster.endpoints}?timeout=30s"
        cache = quorate.cachelib.Cache(url, max_bytes="2GiB")
        assert cache.inc("logins") == 1
        with quorate.connect(url) as db:
            for size in (500_000, 20_000, 500, 1):
                with pytest.raises(quorate.UnavailableError):
                    for number in range(3_000):
                        db.put(f"{size}/{number}", os.urandom(size))
        for write in (lambda: cache.inc("other"), lambda: cache.add("other", 1)):
            with pytest.raises(quorate.QuorateError) as raised:
                write()
            assert raised.value.code == "storage_full"


@pytest.mark.parametrize("rule", ["strong", "siblings"])
def test_saving_an_unchanged_session_after_its_logout_returns_false(url, rule):
    cache = quorate.cachelib.SessionCache(url(rule), conflict_rule=rule)
    cache.set("id", {"user": "ann"})
    loaded = cache.get("id")
    cache.delete("id")
    assert not cache.set("id", loaded)
