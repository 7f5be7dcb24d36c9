"""A value that an adapter cannot decode is a miss, which can be overwritten and deleted, and is logged once."""

import asyncio
import pickle
from itertools import count
from types import SimpleNamespace

import pytest
from cluster import Cluster
from django.conf import settings
from django.test import override_settings
from starlette.requests import HTTPConnection
from starsessions import JsonSerializer
from starsessions.session import SessionHandler

import quorate.cachelib
import quorate.django
import quorate.django.sessions
import quorate.starlette

GARBAGE = [b"\x81\xa4user\xa3ann", b"text", b"!", b"!garbage", b"!cno_such_module\nCart\n.", b"1_0"]
NUMBERS = count()

if not settings.configured:
    settings.configure(SECRET_KEY="only for tests")


@pytest.fixture(scope="module")
def endpoints():
    with Cluster(1) as cluster:
        yield cluster.endpoints


@pytest.fixture(params=["strong", "siblings"])
def bucket(request, endpoints, caplog):
    rule, url = request.param, f"quorate://{endpoints}/bucket-{next(NUMBERS)}?timeout=30s"

    def spoil(key, *more):
        """Yields once with each kind of undecodable value in the key. A cache must have claimed the bucket."""
        for value in [*GARBAGE, *more]:
            db.put(key, value)
            yield
        if rule == "siblings":
            db.delete(key)
            db.counter(key).add(3)
            yield

    with quorate.connect(url) as db:
        db.ensure_bucket(db.name, conflict_rule=rule)
        yield SimpleNamespace(rule=rule, url=url, spoil=spoil, exists=db.exists)
    (warning,) = (it for it in caplog.get_records("call") if it.name.startswith(("quorate.cache", "root", "django")))
    assert "cannot decode" in warning.message


def check_cache(bucket, cache, stored):
    assert cache.get("key") is None
    for _ in bucket.spoil(stored, b""):
        assert cache.get("key") is None
        assert [cache.add("key", None), cache.add("key", 1)] == [True, False]
    for _ in bucket.spoil(stored, b""):
        cache.set("key", "new")
        assert cache.get("key") == "new"
    for _ in bucket.spoil(stored, b""):
        cache.delete("key")
        assert not bucket.exists(stored)


def test_the_django_cache_misses(bucket):
    cache = quorate.django.Cache(bucket.url, {"OPTIONS": {"conflict_rule": bucket.rule}})
    check_cache(bucket, cache, ":1:key")
    cache.set("none", None)
    for _ in bucket.spoil(":1:key", b""):
        assert [cache.has_key("key"), cache.touch("key"), asyncio.run(cache.aget("key", 7))] == [False, False, 7]
        assert asyncio.run(cache.aget_many(["key", "none"])) == {"none": None}
        with pytest.raises(ValueError, match="not found"):
            cache.incr("key")
        assert [cache.get_or_set("key", 1), cache.incr("key")] == [1, 2]


def test_cachelib_misses(bucket):
    cache = quorate.cachelib.Cache(bucket.url, conflict_rule=bucket.rule)
    check_cache(bucket, cache, "key")
    cache.set("good", "tea")
    for _ in bucket.spoil("key", b""):
        assert [cache.has("key"), cache.get_many("key", "good"), cache.inc("key", 2)] == [False, [None, "tea"], 2]
    with pytest.raises(ValueError):
        cache.inc("good")
    assert cache.get("good") == "tea"


def test_flask_sessions_miss(bucket):
    cache = quorate.cachelib.SessionCache(bucket.url, conflict_rule=bucket.rule)
    for _ in bucket.spoil("id", b"7", b"!" + pickle.dumps(["ann"])):
        assert [cache.get("id"), cache.has("id"), cache.get_many("id")] == [None, False, [None]]
        assert cache.set("id", {"user": "ann"})
        assert cache.get("id") == {"user": "ann"}
    # The value goes bad while a request is in flight.
    for _ in bucket.spoil("id"):
        cache.set("id", {"user": "ann"})
        assert cache.get("id") == {"user": "ann"}
    cache.delete("id")
    assert not cache.add("id", {"user": "ann"})


def test_django_sessions_miss(bucket):
    engine, name = quorate.django.sessions.SessionStore, "a" * 32
    with override_settings(SESSION_QUORATE_URL=bucket.url, SESSION_QUORATE_CONFLICT_RULE=bucket.rule):
        for _ in bucket.spoil(f"session:{name}", engine().encode(["ann"])):
            session = engine(name)
            assert [session.exists(name), asyncio.run(engine(name).aload())] == [False, {}]
            session["user"] = "ann"
            session.save()
            assert engine(session.session_key)["user"] == "ann"


class WrappedStore(quorate.starlette.SessionStore):
    async def read(self, session_id, lifetime):
        return await super().read(session_id, lifetime)


def test_a_wrapped_starlette_store_keeps_unknown_formats_and_asks_for_the_serializer(endpoints, caplog):
    store = WrappedStore(f"quorate://{endpoints}?timeout=30s")
    asyncio.run(store.write("id", b"encrypted", 600, 600))
    assert [asyncio.run(store.read("id", 600)) for _ in range(2)] == [b"encrypted"] * 2
    assert caplog.text.count("serializer=") == 1


def unpickle(data):
    return pickle.loads(data) if data else {}


@pytest.mark.parametrize(
    "serializer", [JsonSerializer(), SimpleNamespace(serialize=pickle.dumps, deserialize=unpickle)]
)
@pytest.mark.parametrize("is_wrapped", [False, True])
def test_starlette_sessions_miss_with_any_serializer(bucket, serializer, is_wrapped):
    if is_wrapped:
        store = WrappedStore(bucket.url, conflict_rule=bucket.rule, serializer=serializer)
    else:
        store = quorate.starlette.SessionStore(bucket.url, conflict_rule=bucket.rule)

    async def load(session_id):
        handler = SessionHandler(HTTPConnection({"type": "http"}), session_id, store, serializer, 600)
        await handler.load()
        return handler, handler.connection.session

    async def use():
        for _ in bucket.spoil("session:id", b"[1]", b"null", b'{"__metadata__":1}', b'{"__metadata__":{"created":""}}'):
            handler, session = await load("id")
            assert session == {}
            session["user"] = "ann"
            assert (await load(await handler.save(600)))[1] == {"user": "ann"}

    asyncio.run(use())
