"""The adapters inside their frameworks, and what the frameworks' own suites leave out: races, forks and long keys."""

import asyncio
import json
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import flask
import flask_caching
import flask_session
import httpx
import pytest
import starsessions
from cluster import Cluster, binary, free_port
from django.conf import settings
from django.contrib.sessions.backends.base import UpdateError
from django.test import override_settings
from region_clusters import Regions, wait_for
from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.responses import JSONResponse
from starlette.routing import Route

import quorate
import quorate.cachelib
import quorate.django
import quorate.django.sessions
import quorate.starlette

long = pytest.mark.long

if not settings.configured:
    settings.configure(SECRET_KEY="only for tests")


@pytest.fixture(scope="module")
def endpoints():
    with Cluster(3) as cluster:
        yield cluster.endpoints


@pytest.fixture
def url(endpoints):
    url = f"quorate://{endpoints}?timeout=30s"
    with override_settings(SESSION_QUORATE_URL=url):
        yield url


@pytest.fixture(params=["django", "cachelib"])
def cache(request, url):
    cache = quorate.django.Cache(url, {}) if request.param == "django" else quorate.cachelib.Cache(url)
    cache.clear()
    return cache


def test_every_adapter_reads_what_it_wrote(url):
    for cache in (quorate.django.Cache(url, {}), quorate.cachelib.Cache(url), quorate.cachelib.SessionCache(url)):
        cache.set("smoke", {"tea": 2})
        assert cache.get("smoke") == {"tea": 2}
        assert [cache.delete("smoke"), cache.delete("smoke")] == [True, False]

    session = quorate.django.sessions.SessionStore()
    session["user"] = "ann"
    session.save()
    assert quorate.django.sessions.SessionStore(session.session_key)["user"] == "ann"

    store = quorate.starlette.SessionStore(url)
    assert asyncio.run(store.write("smoke", b"ann", 60, 60)) == "smoke"
    assert asyncio.run(store.read("smoke", 60)) == b"ann"


def test_a_cache_skips_an_oversized_write_but_a_session_does_not(url, caplog):
    cache, huge = quorate.django.Cache(url, {}), bytes(2**20 + 1)
    cache.set_many({"one": "old", "two": "old"})
    cache.set("one", huge)
    assert cache.set_many({"two": huge, "three": "new"}) == ["two"]
    assert not cache.add("three", huge)
    assert cache.get_or_set("four", huge) == huge
    assert cache.get_many(["one", "two", "three"]) == {"three": "new"}
    assert caplog.text.count("skipped a write") == 1

    with pytest.raises(quorate.TooLargeError):
        quorate.cachelib.SessionCache(url).add("huge", huge)
    with pytest.raises(TypeError, match="max_bytes"):
        quorate.cachelib.SessionCache(url, max_bytes="1GB")


@long
@pytest.mark.parametrize("nodes_down", [0, 1])
def test_a_full_cache_that_does_not_evict_skips_all_writes_but_adds_and_increments(nodes_down):
    with Cluster(3) as cluster:
        url = f"quorate://{cluster.endpoints}?timeout=30s"
        cache = quorate.django.Cache(url, {})
        cache.set_many(dict.fromkeys(["set", "many", "touch", "incr", "add"], 1))
        if nodes_down:
            cluster.nodes[0].kill()
        full = quorate.django.Cache(url, {"OPTIONS": {"MAX_BYTES": 1, "WHEN_FULL": "reject"}})
        with pytest.raises(quorate.QuorateError, match="bucket set --max-bytes"):
            for number in range(10_000):
                full.add(number, 1)

        full.set("set", 2)
        assert full.set_many({"many": 2, "absent": 2}) == ["many", "absent"]
        assert (full.touch("touch"), full.add("add", 2)) == (False, False)
        for each in (cache, full):
            with pytest.raises(quorate.QuorateError, match="bucket set --max-bytes") as raised:
                each.incr("incr")
            assert raised.value.code == "storage_full"
        assert full.get_or_set("absent", 3) == 3
        full.set("absent", 2, 0)
        full.delete_many(["absent"])
        assert not full.delete("absent")
        assert full.get_many(["set", "many", "touch", "incr", "add", "absent"]) == {"incr": 1, "add": 1}


@long
def test_a_cache_that_is_full_of_tombstones_skips_writes_until_the_node_returns(caplog):
    with Regions() as world:
        ring, quota, page = world.start("eu", 3, {"max_bytes": 2 << 20}), 40_000, bytes(200)
        url = f"quorate://{ring.cluster.endpoints}/pages?timeout=30s"
        cache = quorate.django.Cache(url, {"OPTIONS": {"max_bytes": quota}})
        wait_for(lambda: ring.metric("cluster_version") >= 5 * len(ring.nodes))
        cache.set("home", "old")
        ring.nodes[2].kill()
        wait_for(lambda: ring.metric("reap_waiting") >= 2)
        assert any(cache.set_many({number: page}) for number in range(5_000))
        assert "cannot evict enough" in caplog.text

        cache.set("home", "new")
        assert cache.get("home") in (None, "new")
        assert cache.get_or_set("about", page) == page
        cache.delete_many(["about", "absent"])
        with pytest.raises(quorate.QuorateError, match="cannot evict enough"):
            quorate.cachelib.Cache(url, max_bytes=quota).inc("hits")

        ring.revive()
        wait_for(lambda: not cache.set_many({"later": page}) and cache.get("later") == page)
        assert cache.get("home") in (None, "new")


@long
def test_only_an_owner_changes_options_and_the_caches_of_others_work_without_them(caplog):
    with Cluster(1) as cluster:

        def add_user(url, *arguments):
            variables = {"QUORATE_URL": url, "QUORATE_OUTPUT": "json"}
            added = json.loads(subprocess.check_output([binary(), "auth", "add", *arguments], env=variables))
            return f"quorate://{added['token']}@{cluster.endpoints}/pages?timeout=30s"

        def options(db):
            return [(it.max_bytes, it.when_full, it.compression) for it in db.buckets()]

        root = add_user(f"quorate://{cluster.endpoints}?timeout=30s", "root", "--operator")
        writer = add_user(root, "writer", "--read", "pages", "--write", "pages")
        reader = add_user(root, "reader", "--read", "pages")
        with quorate.connect(add_user(root, "shop", "--owner", "pages")) as owner:
            owner.ensure_bucket("pages", conflict_rule="strong", max_bytes="1MB", when_full="evict")
            with pytest.raises(quorate.ForbiddenError):
                owner.ensure_bucket("carts", max_bytes="1MB")
            for url in (writer, reader):
                with quorate.connect(url) as db:
                    db.ensure_bucket("pages", max_bytes="1MB", when_full="evict")
                    for change in ({"max_bytes": 1}, {"when_full": "reject"}, {"compression": "zstd"}):
                        with pytest.raises(quorate.ForbiddenError):
                            db.ensure_bucket("pages", **change)
                    assert options(db) == [(None, "evict", "none")]

            cache = quorate.django.Cache(writer, {"OPTIONS": {"max_bytes": "2MB"}})
            cache.set("home", "tea")
            assert cache.get("home") == "tea"
            assert caplog.text.count("ignores max_bytes") == 1
            assert options(owner) == [(1_000_000, "evict", "none")]


@long
@pytest.mark.parametrize("nodes_down", [0, 1])
def test_ten_times_its_quota_passes_through_a_cache_beside_sessions_and_carts(nodes_down):
    quota, page = 8 << 20, bytes(32 << 10)
    with (
        Cluster(3, {"max_bytes": 6 * quota}) as cluster,
        quorate.connect(url := f"quorate://{cluster.endpoints}?timeout=30s") as db,
        override_settings(SESSION_QUORATE_URL=url),
    ):
        cache, carts = quorate.django.Cache(url, {"OPTIONS": {"max_bytes": quota}}), db.bucket("carts")
        sessions, stored, hits = [], [], 0
        while len(stored) * len(page) < 10 * quota:
            number = len(sessions)
            assert number * len(page) < 50 * quota, "the cache makes no room"
            if nodes_down and number == 1:
                cluster.nodes[0].kill()
            session = quorate.django.sessions.SessionStore()
            session["user"] = number
            session.save()
            sessions.append(session.session_key)
            carts.put(str(number), "tea", ttl=3600)
            cache.set(number, page, 7200)
            if cache.has_key(number):
                stored.append(number)
                hits += cache.get(stored[-10:][0]) == page

        assert hits > 0.9 * len(stored)
        assert sum(map(cache.has_key, stored)) * len(page) < 2 * quota
        for number, key in enumerate(sessions):
            assert quorate.django.sessions.SessionStore(key)["user"] == number
            assert carts.get(str(number)).value == b"tea"


@long
def test_the_package_imports_no_framework():
    program = "import quorate, sys; assert not {'django', 'cachelib', 'starsessions'} & set(sys.modules)"
    subprocess.run([sys.executable, "-c", program], check=True)


@long
def test_an_unreachable_cluster_fails_the_first_call_and_not_the_construction():
    url = f"quorate://127.0.0.1:{free_port()}?timeout=200ms"
    caches = [quorate.django.Cache(url, {}), quorate.cachelib.Cache(url)]
    store = quorate.starlette.SessionStore(url)
    for cache in caches:
        with pytest.raises(quorate.QuorateError):
            cache.get("key")
        with pytest.raises(quorate.QuorateError):
            cache.set_many({"key": 1})
    with pytest.raises(quorate.QuorateError):
        asyncio.run(store.read("id", 60))
    # An outage must not look like a logout.
    with override_settings(SESSION_QUORATE_URL=url), pytest.raises(quorate.QuorateError):
        quorate.django.sessions.SessionStore("a" * 32).load()


FORKING = """
import asyncio, os, sys
import quorate.cachelib, quorate.django, quorate.starlette

url = sys.argv[1]
django, cachelib = quorate.django.Cache(url, {}), quorate.cachelib.Cache(url)
starlette = quorate.starlette.SessionStore(url)

def work(name):
    django.set(name, name)
    cachelib.set(name, name)
    asyncio.run(starlette.write(name, name.encode(), 60, 60))

for name in ("before-the-first-call", "after-it"):
    if (child := os.fork()) == 0:
        work(name)
        sys.exit()
    assert os.waitpid(child, 0)[1] == 0
    print(django.get(name), cachelib.get(name), asyncio.run(starlette.read(name, 60)).decode())
"""


@long
def test_adapters_work_in_processes_that_fork_before_and_after_connecting(url):
    output = subprocess.check_output([sys.executable, "-c", FORKING, url], text=True, timeout=120)
    assert output.split() == ["before-the-first-call"] * 3 + ["after-it"] * 3


@long
@pytest.mark.filterwarnings("ignore::django.core.cache.CacheKeyWarning")
def test_keys_of_any_length_stay_distinct(cache):
    keys = ["", "\ud800", "é" * 600, *("k" * size + end for size in (*range(1018, 1026), 100_000) for end in "ab")]
    for number, key in enumerate(keys):
        assert cache.add(key, number)
    assert [cache.get(key) for key in keys] == list(range(len(keys)))
    cache.clear()
    assert [cache.get(key) for key in keys] == [None] * len(keys)


@long
def test_integers_around_the_limits_of_a_counter_are_kept(cache):
    for value in (2**63 - 1, 2**63, -(2**63), -(2**63) - 1, 10**5000):
        cache.set("number", value)
        assert cache.get("number") == value


@long
def test_one_of_many_concurrent_adds_and_deletes_succeeds(cache):
    with ThreadPoolExecutor(8) as pool:
        assert sum(pool.map(lambda number: cache.add("once", number), range(16))) == 1
        assert sum(pool.map(lambda _: cache.delete("once"), range(16))) == 1


@long
def test_concurrent_increments_all_count(cache):
    cache.set("hits", 0)
    increment = cache.incr if isinstance(cache, quorate.django.Cache) else cache.inc
    with ThreadPoolExecutor(8) as pool:
        assert sorted(pool.map(increment, ["hits"] * 200)) == list(range(1, 201))


@long
def test_the_async_methods_of_the_django_cache_keep_expiry_and_touch_shortens_it(url):
    cache = quorate.django.Cache(url, {})

    def expiry(key):
        with quorate.connect(url) as db:
            return db.bucket("django-cache").get(cache.make_key(key)).expires_at

    async def use():
        assert await cache.aset_many({"a": 1, "b": "two", "large": bytes(2 << 20)}, 5000) == ["large"]
        before = expiry("a")
        assert [await cache.aincr("a", 5), await cache.adecr("a")] == [6, 5]
        assert expiry("a") == before
        assert await cache.atouch("a", 1000)
        assert expiry("a") < before
        assert await cache.aget_many(["a", "b", "large"]) == {"a": 5, "b": "two"}
        await cache.adelete_many(["a", "b"])
        assert await cache.aget_many(["a", "b"]) == {}

    asyncio.run(use())


@long
def test_a_cache_uses_the_bucket_of_its_url_but_not_that_of_the_environment(endpoints, monkeypatch):
    url = f"quorate://{endpoints}/pages?timeout=30s"
    monkeypatch.setenv("QUORATE_URL", url)
    named, unnamed = quorate.django.Cache(url, {}), quorate.django.Cache("", {})
    named.set("home", "kept")
    unnamed.set("home", "cleared")
    unnamed.clear()
    assert [named.get("home"), unnamed.get("home")] == ["kept", None]
    with quorate.connect(url) as db:
        assert db.exists(":1:home")


@long
def test_clear_deletes_more_than_one_batch_and_spares_other_prefixes(url):
    mine, other = (quorate.cachelib.Cache(url, key_prefix=prefix) for prefix in ("mine:", "other:"))
    entries = {str(number): number for number in range(1001)}
    assert mine.set_many(entries) == list(entries)
    other.set("0", "kept")
    assert mine.clear()
    assert mine.get_many(*entries) == [None] * len(entries)
    assert other.get("0") == "kept"


@long
def test_django_requests_that_race_with_a_logout_never_revive_the_session(url):
    engine = quorate.django.sessions.SessionStore

    def save_until_logged_out(session):
        with pytest.raises(UpdateError):
            for _ in range(10_000):
                session.save()

    with ThreadPoolExecutor(4) as pool:
        for _ in range(20):
            first = engine()
            first["user"] = "ann"
            first.save()
            requests = [engine(first.session_key) for _ in range(4)]
            assert [request["user"] for request in requests] == ["ann"] * 4
            saving = pool.map(save_until_logged_out, requests)
            first.save()
            first.delete()
            list(saving)
            assert not first.exists(first.session_key)


@long
def test_flask_caching_memoizes(url):
    app = flask.Flask(__name__)
    cache = flask_caching.Cache(app, config={"CACHE_TYPE": "quorate.cachelib.Cache", "CACHE_ARGS": [url]})
    calls = []

    @cache.memoize()
    def double(number):
        calls.append(number)
        return 2 * number

    with app.app_context():
        assert [double(1), double(1), double(2)] == [2, 2, 4]
        cache.delete_memoized(double, 1)
        assert [double(1), double(2)] == [2, 4]
    assert calls == [1, 2, 1]


@long
def test_a_flask_request_in_flight_does_not_undo_a_logout(url):
    app = flask.Flask(__name__)
    app.config.update(SESSION_TYPE="cachelib", SESSION_CACHELIB=quorate.cachelib.SessionCache(url))
    flask_session.Session(app)
    browser, tab = app.test_client(), app.test_client()

    @app.get("/<action>")
    def act(action):
        if action == "login":
            flask.session["user"] = "ann"
        elif action == "logout":
            flask.session.clear()
        elif action == "slow":
            with ThreadPoolExecutor(1) as pool:
                pool.submit(tab.get, "/logout").result()
            flask.session["seen"] = True
        return {"user": flask.session.get("user")}

    browser.get("/login")
    tab.set_cookie("session", browser.get_cookie("session").value)
    assert browser.get("/slow").json == {"user": "ann"}
    assert browser.get("/show").json == {"user": None}
    browser.get("/login")
    assert browser.get("/show").json == {"user": "ann"}


@long
@pytest.mark.parametrize("lifetime", [0, 600])
def test_a_starlette_request_in_flight_does_not_undo_a_logout(url, lifetime):
    loaded, logged_out = asyncio.Event(), asyncio.Event()

    async def act(request):
        await starsessions.load_session(request)
        match request.path_params["action"]:
            case "login":
                request.session["user"] = "ann"
            case "logout":
                request.session.clear()
            case "slow":
                loaded.set()
                await logged_out.wait()
        return JSONResponse(request.session.get("user"))

    async def use():
        async with await quorate.connect_async(url) as db:
            store = quorate.starlette.SessionStore(db)
            middleware = Middleware(starsessions.SessionMiddleware, store=store, lifetime=lifetime)
            transport = httpx.ASGITransport(Starlette(routes=[Route("/{action}", act)], middleware=[middleware]))

            async def call(action, cookie):
                async with httpx.AsyncClient(transport=transport, cookies={"session": cookie}) as browser:
                    answer = await browser.get(f"https://shop.test/{action}")
                    return answer.json(), answer.cookies.get("session")

            _, cookie = await call("login", "x" * 2000)
            assert cookie != "x" * 2000
            assert await call("show", cookie) == ("ann", cookie)
            slow = asyncio.create_task(call("slow", cookie))
            await loaded.wait()
            await call("logout", cookie)
            logged_out.set()
            user, replacement = await slow
            assert user == "ann"
            for dead in (cookie, replacement):
                assert await call("show", dead) == (None, None)
                _, fresh = await call("login", dead)
                assert await call("show", fresh) == ("ann", fresh)
                assert await call("show", dead) == (None, None)

    asyncio.run(use())


@long
def test_a_starlette_session_without_a_lifetime_expires_when_idle(url):
    store = quorate.starlette.SessionStore(url, idle_ttl=0.2)
    asyncio.run(store.write("idle", b"ann", 0, 0))
    asyncio.run(store.write("lasting", b"bob", 600, 600))
    time.sleep(0.5)
    assert [asyncio.run(store.read(name, 0)) for name in ("idle", "lasting")] == [b"", b"bob"]


@long
def test_a_logout_is_forgotten_after_its_time(url, monkeypatch):
    monkeypatch.setattr(quorate.cachelib, "LOGGED_OUT_SECONDS", 0.2)
    cache = quorate.cachelib.SessionCache(url)
    cache.delete("forgotten")
    time.sleep(0.5)
    assert cache.set("forgotten", "again")


@pytest.mark.parametrize(("bucket", "expected"), [(None, "in-url"), ("chosen", "chosen")])
def test_starlette_uses_the_bucket_in_the_url_of_its_client(endpoints, bucket, expected):
    async def use():
        async with await quorate.connect_async(f"quorate://{endpoints}/in-url?timeout=30s") as db:
            await quorate.starlette.SessionStore(db, bucket=bucket).write(expected, b"ann", 600, 600)
            return await db.bucket(expected).get_value(f"session:{expected}")

    assert asyncio.run(use()) == b"ann"
