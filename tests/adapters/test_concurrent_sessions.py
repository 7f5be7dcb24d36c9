"""Requests that share a session, applications that share a cache, and adapters in a cut-off region."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor

import flask
import flask_caching
import pytest
from cluster import Cluster
from django.conf import settings
from django.contrib.sessions.backends.base import UpdateError
from django.test import override_settings
from region_clusters import Regions, wait_for

import quorate.cachelib
import quorate.django
import quorate.django.sessions
import quorate.starlette

pytestmark = pytest.mark.long
rules = pytest.mark.parametrize("rule", ["strong", "siblings"])

if not settings.configured:
    settings.configure(SECRET_KEY="only for tests")


@pytest.fixture(scope="module")
def url():
    with Cluster(1) as cluster:
        yield lambda bucket: f"quorate://{cluster.endpoints}/{bucket}?timeout=30s"


def test_flask_applications_with_different_prefixes_share_no_entries(url):
    config = {"CACHE_TYPE": "quorate.cachelib.Cache", "CACHE_ARGS": [url("cache")]}
    apps = {name: flask.Flask(name) for name in ("shop", "blog", "plain")}
    apps["shop"].config["CACHE_KEY_PREFIX"] = "shop:"
    caches = {name: flask_caching.Cache(config=config) for name in apps}
    for name, cache in caches.items():
        cache.init_app(apps[name], {"CACHE_KEY_PREFIX": "blog:"} if name == "blog" else None)
        cache.set("home", name)
    assert [cache.get("home") for cache in caches.values()] == list(apps)
    caches["shop"].clear()
    assert quorate.cachelib.Cache(url("cache")).get_many("shop:home", "blog:home", "home") == [None, "blog", "plain"]


@rules
@pytest.mark.parametrize(
    ("loaded", "meanwhile", "own", "expected"),
    [
        ({"user": 1, "csrf": 1}, {"csrf": 1}, {"user": 1, "csrf": 1}, {"csrf": 1}),
        ({"user": 1, "csrf": 1}, {"csrf": 2}, {"user": 2, "csrf": 1, "cart": 1}, {"csrf": 2, "cart": 1}),
        ({"csrf": 1}, {"csrf": 2, "user": 1}, {"csrf": 3}, {"csrf": 3, "user": 1}),
        ({"_flashes": 1}, None, {"_flashes": 1, "user": 1}, {"user": 1}),
        ({"user": 1}, None, {"user": 2}, None),
    ],
)
def test_a_request_saves_only_its_own_changes_and_a_removal_wins(url, rule, loaded, meanwhile, own, expected):
    key = str((loaded, own))
    cache = quorate.cachelib.SessionCache(url(rule), conflict_rule=rule, identity_fields="user")
    cache.set(key, loaded)
    assert cache.get(key) == loaded
    with ThreadPoolExecutor(1) as other:
        other.submit(lambda: cache.set(key, meanwhile) if meanwhile else cache.delete(key)).result()
    cache.set(key, own)
    assert cache.get(key) == expected

    store = quorate.starlette.SessionStore(url(rule), conflict_rule=rule, identity_fields="user")
    metadata = {"__metadata__": {}}

    def write(fields, session_id=key):
        return store.write(session_id, json.dumps(fields | metadata).encode(), 600, 600)

    async def request():
        await write(loaded)
        await store.read(key, 600)
        await asyncio.create_task(write(meanwhile) if meanwhile else store.remove(key))
        saved_twice = await write(own, await write(own))
        return json.loads(await store.read(saved_twice, 600) or "null")

    assert asyncio.run(request()) == (expected and expected | metadata)


def test_the_last_flash_of_a_permanent_flask_session_is_not_a_logout(url):
    cache = quorate.cachelib.SessionCache(url("strong"))
    cache.set("permanent", {"_permanent": True, "_flashes": 1})
    loaded = cache.get("permanent")
    cache.delete("permanent")
    cache.set("permanent", loaded | {"user": 1})
    assert cache.get("permanent") == {"_permanent": True, "user": 1}


@pytest.mark.parametrize("rule", ["siblings", "last-writer-wins"])
def test_a_cache_in_an_ordinary_bucket_has_every_method(url, rule):
    cache = quorate.django.Cache(url(f"cache-{rule}"), {"OPTIONS": {"conflict_rule": rule}})
    assert [cache.add("hits", 1), cache.add("hits", 5), cache.touch("hits", 200)] == [True, False, True]
    with quorate.connect(url(f"cache-{rule}")) as db:
        end = db.get(":1:hits").expires_at
        db.put(":1:hits", "7", context=quorate.Context.EMPTY, expires_at=end)
        assert [cache.get_many(["hits"]), cache.incr("hits"), db.get(":1:hits").expires_at] == [{"hits": 7}, 8, end]
    assert [cache.delete("hits"), cache.get("hits")] == [True, None]
    with pytest.raises(ValueError, match="logout"):
        quorate.cachelib.SessionCache(url(rule), conflict_rule="last-writer-wins")


def test_adapters_work_without_the_primary_region_and_its_logout_wins_afterwards():
    engine = quorate.django.sessions.SessionStore

    def url(region):
        return f"quorate://{region.cluster.endpoints}?timeout=30s"

    def django_in(region):
        return override_settings(SESSION_QUORATE_URL=url(region), SESSION_QUORATE_CONFLICT_RULE="siblings")

    with Regions() as world:
        eu, us = world.linked(eu=1, us=1)
        near, far = (quorate.cachelib.SessionCache(url(it), conflict_rule="siblings") for it in (eu, us))
        with django_in(eu):
            session = engine()
            session["user"] = "ann"
            session.save()
            near.set("flask", {"user": "ann", "csrf": 1})
            # Each bucket has a claim and a session.
            wait_for(lambda: len(list(us.db.scan_all())) == 4)
            us.kill()
            session.delete()
            near.set("flask", {"csrf": 1})
        eu.kill()
        us.revive()
        with django_in(us):
            late = engine(session.session_key)
            late["greeting"] = f"hello {late['user']}"
            late.save()
            assert far.set("flask", far.get("flask"))
            cache = quorate.cachelib.Cache(url(us), conflict_rule="siblings", max_bytes="1MB")
            assert [cache.inc("hits"), cache.inc("hits"), cache.clear(), cache.get("hits")] == [1, 2, True, None]
            eu.revive()
            wait_for(lambda: not late.exists(late.session_key) and far.get("flask") == {"csrf": 1})
            with pytest.raises(UpdateError):
                late.save()
