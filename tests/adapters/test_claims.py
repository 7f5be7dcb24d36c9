"""A cache clears and evicts only its own entries, and never shares a bucket with a session store."""

import asyncio
import json
import pickle
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from types import SimpleNamespace
from typing import Any

import pytest
from cluster import Cluster, binary
from django.conf import settings
from django.test import override_settings
from region_clusters import wait_for

import quorate.cachelib
import quorate.django
import quorate.django.sessions
import quorate.starlette

NUMBERS = count()
ORDERS = {"order/1": b"paid", ":1:order": b"paid", "next-invoice": b"17", "note": b"!important."}

if not settings.configured:
    settings.configure(SECRET_KEY="only for tests")


@pytest.fixture(scope="module")
def endpoints() -> Iterator[str]:
    with Cluster(3) as cluster:
        yield cluster.endpoints


@pytest.fixture
def url(endpoints: str) -> str:
    return f"quorate://{endpoints}/bucket-{next(NUMBERS)}?timeout=30s"


@pytest.fixture
def db(url: str) -> Iterator[quorate.Client]:
    with quorate.connect(url) as db:
        db.ensure_bucket(db.name, conflict_rule="strong")
        yield db


def django_cache(url: str, **options: object) -> Any:
    return quorate.django.Cache(url, {"OPTIONS": options})


def use_django_sessions(url: str) -> None:
    with override_settings(SESSION_QUORATE_URL=url):
        quorate.django.sessions.SessionStore().exists("a" * 32)


def use_flask_sessions(url: str) -> None:
    quorate.cachelib.SessionCache(url).get("id")


def use_starlette_sessions(url: str) -> None:
    asyncio.run(quorate.starlette.SessionStore(url).read("id", 60))


def run(url: str, *words: str) -> subprocess.CompletedProcess[str]:
    variables = {"QUORATE_URL": url, "QUORATE_OUTPUT": "json"}
    return subprocess.run([binary(), *words], env=variables, capture_output=True, text=True, check=False)


def orders(db: quorate.Client) -> dict[str, object]:
    return {key: db.get_value(key) for key in ORDERS}


caches = pytest.mark.parametrize("open_cache", [django_cache, quorate.cachelib.Cache])
session_stores = pytest.mark.parametrize(
    "use_sessions", [use_django_sessions, use_flask_sessions, use_starlette_sessions]
)


@caches
def test_a_cache_refuses_other_data_until_an_operator_claims_the_bucket(
    url: str, db: quorate.Client, open_cache: Any
) -> None:
    db.put_many(ORDERS)
    cache = open_cache(url, max_bytes="1MB")
    for call in (cache.clear, lambda: cache.set("page", "html")):
        with pytest.raises(quorate.ConflictError, match=f"quorate bucket claim {db.name}"):
            call()
    assert [it.when_full for it in db.buckets() if it.name == db.name] == ["reject"]

    assert run(url, "bucket", "claim", db.name).returncode == 0
    cache.set("page", "html")
    cache.clear()
    assert (cache.get("page"), orders(db)) == (None, ORDERS)


@caches
def test_clear_spares_what_the_application_writes_later(url: str, db: quorate.Client, open_cache: Any) -> None:
    cache, entries = open_cache(url), {"page": "html", "hits": 7}
    cache.set_many(entries, None if open_cache is django_cache else 0)
    db.put_many(ORDERS)
    db.group("cart").put("tea", "2")
    cache.clear()
    assert [cache.get(key) for key in entries] == [None, None]
    assert (orders(db), db.group("cart").get_value("tea")) == (ORDERS, b"2")


@caches
def test_eviction_spares_what_the_application_writes_later(url: str, db: quorate.Client, open_cache: Any) -> None:
    cache, pages = open_cache(url, max_bytes=200_000), [f"page{number}" for number in range(100)]
    cache.set("first", "html")
    assert db.empty_bucket(db.name) == 1
    db.put_many(ORDERS)
    db.put("cart", "tea", ttl=3600)
    db.group("cart").put("tea", "2")
    for page in pages:
        cache.set(page, bytes(10_000))
    wait_for(lambda: sum(cache.get(page) is not None for page in pages) < 25)
    assert (orders(db), db.get_value("cart"), db.group("cart").get_value("tea")) == (ORDERS, b"tea", b"2")
    with pytest.raises(quorate.ConflictError, match="a cache has claimed"):
        use_flask_sessions(url)
    db.drop_bucket(db.name)
    use_flask_sessions(url)


def test_clear_deletes_the_entries_of_a_previous_serializer(url: str) -> None:
    previous: Any = quorate.cachelib.Cache(url)
    previous.serializer = SimpleNamespace(dumps=str.encode, loads=bytes.decode)
    previous.set("page", "html")
    quorate.cachelib.Cache(url).clear()
    assert previous.get("page") is None


def test_a_cache_adopts_the_entries_of_an_earlier_release(url: str, db: quorate.Client) -> None:
    db.put_many({":1:page": b"!" + pickle.dumps("html"), ":1:hits": b"7", "blog:1:page": b"!" + pickle.dumps("blog")})
    cache = django_cache(url, max_bytes="1MB")
    assert cache.get_many(["page", "hits"]) == {"page": "html", "hits": 7}
    cache.clear()
    assert [db.exists(key) for key in (":1:page", ":1:hits", "blog:1:page")] == [False, False, True]


@pytest.mark.parametrize("rule", ["strong", "siblings", "last-writer-wins"])
def test_caches_that_start_together_all_claim_the_bucket(url: str, rule: Any) -> None:
    def start(number: int) -> object:
        cache = quorate.cachelib.Cache(url, key_prefix=f"{number}:", conflict_rule=rule)
        return cache.inc("hits")

    with ThreadPoolExecutor(6) as pool:
        assert list(pool.map(start, range(6))) == [1] * 6


@session_stores
def test_a_session_store_that_came_first_keeps_caches_out(url: str, use_sessions: Callable[[str], None]) -> None:
    use_sessions(url)
    with pytest.raises(quorate.ConflictError, match="a session store has claimed"):
        django_cache(url, max_bytes="1MB").get("page")
    with quorate.connect(url) as db:
        assert "a session store has claimed" in run(url, "bucket", "claim", db.name).stderr


@session_stores
def test_a_session_store_refuses_a_cache_bucket(
    url: str, db: quorate.Client, use_sessions: Callable[[str], None]
) -> None:
    db.ensure_bucket(db.name, max_bytes="1MB", when_full="evict")
    with pytest.raises(quorate.ConflictError, match="would end sessions"):
        use_sessions(url)
    django_cache(url, when_full="reject").get("page")
    with pytest.raises(quorate.ConflictError, match="a cache has claimed"):
        use_sessions(url)


def test_clearing_flask_sessions_spares_other_data_and_outlasts_a_request(url: str, db: quorate.Client) -> None:
    db.put_many(ORDERS)
    sessions = quorate.cachelib.SessionCache(url)
    sessions.set("id", {"user": "ann"})
    loaded = sessions.get("id")
    assert sessions.clear()
    assert (sessions.set("id", loaded), sessions.get("id"), orders(db)) == (False, None, ORDERS)


def test_protection_and_eviction_exclude_each_other(
    url: str, db: quorate.Client, caplog: pytest.LogCaptureFixture
) -> None:
    db.ensure_bucket(db.name, deletion_protection=True)
    with pytest.raises(quorate.ForbiddenError, match="--deletion-protection off"):
        db.ensure_bucket(db.name, max_bytes="1MB", when_full="evict")
    cache = django_cache(url, max_bytes="1MB")
    cache.set("page", "html")
    assert "ignores max_bytes" in caplog.text
    with pytest.raises(quorate.ForbiddenError, match="deletion protection"):
        cache.clear()
    assert cache.get("page") == "html"

    db.ensure_bucket(db.name, max_bytes="1MB", when_full="evict", deletion_protection=False)
    assert "--when-full reject" in run(url, "bucket", "set", db.name, "--deletion-protection", "on").stderr


def test_a_cache_needs_no_more_than_read_and_write_permissions() -> None:
    with Cluster(1) as cluster:

        def add_user(url: str, *arguments: str) -> str:
            token = json.loads(run(url, "auth", "add", *arguments).stdout)["token"]
            return f"quorate://{token}@{cluster.endpoints}/pages?timeout=30s"

        root = add_user(f"quorate://{cluster.endpoints}?timeout=30s", "root", "--operator")
        assert run(root, "bucket", "create", "pages", "--conflict-rule", "strong").returncode == 0
        assert django_cache(add_user(root, "reader", "--read", "pages")).get("page") is None
        cache = django_cache(add_user(root, "writer", "--read", "pages", "--write", "pages"))
        cache.set("page", "html")
        cache.clear()
        assert cache.get("page") is None
        with pytest.raises(quorate.ConflictError, match="a cache has claimed"):
            use_flask_sessions(root)
