"""Of concurrent saves one wins whole, unless identity fields show that they are one user's. Removals always hold."""

import asyncio
import contextvars
import json
import pickle
from itertools import count, permutations
from types import SimpleNamespace

import pytest
from cluster import Cluster
from django.conf import settings
from django.test import override_settings
from flask_session.base import ServerSideSession
from starlette.requests import HTTPConnection
from starsessions import JsonSerializer
from starsessions.session import SessionHandler

import quorate.cachelib
import quorate.django.sessions
import quorate.starlette

IDS = map(str, count())
PASSED = {"second_factor_passed": True}
METADATA = {"__metadata__": {}}

if not settings.configured:
    settings.configure(SECRET_KEY="only for tests")


@pytest.fixture(scope="module", params=["strong", "siblings"])
def bucket(request):
    with Cluster(1) as cluster:
        yield f"quorate://{cluster.endpoints}/sessions?timeout=30s", request.param


class Cleared(dict):
    """The fields that a request sets after `session.clear()`."""


def edit(loaded, fields):
    """Returns what Flask-Session saves after a view has changed the session to `fields`."""
    session = ServerSideSession(loaded)
    for name in loaded.keys() - fields.keys() - {"_permanent"}:
        del session[name]
    if isinstance(fields, Cleared):
        session.clear()
    session.update(fields)
    return dict(session)


def flask(bucket, loaded, saves, serializer=None, **options):
    """Requests load one session and then save in turn, or delete it for `None`. Returns what the next request sees."""
    cache, key = quorate.cachelib.SessionCache(bucket[0], conflict_rule=bucket[1], **options), next(IDS)
    cache.serializer = serializer or cache.serializer
    cache.set(key, loaded)
    loaded = cache.get(key)
    for fields in saves:
        contextvars.copy_context().run(cache.set, key, edit(loaded, fields or {}), 600 if fields else -1)
    return {name: value for name, value in (cache.get(key) or {}).items() if name != "_permanent"} or None


def permanent_flask(bucket, loaded, saves, **options):
    return flask(bucket, loaded | {"_permanent": True}, saves, **options)


def json_flask(bucket, loaded, saves, **options):
    serializer = SimpleNamespace(dumps=lambda value: json.dumps(value).encode(), loads=json.loads)
    return flask(bucket, loaded, saves, serializer, **options)


def starlette(bucket, loaded, saves, **options):
    store, key = quorate.starlette.SessionStore(bucket[0], conflict_rule=bucket[1], **options), next(IDS)

    def save(fields):
        return store.write(key, json.dumps(fields | METADATA).encode(), 600, 600) if fields else store.remove(key)

    async def run():
        await save(loaded)
        await store.read(key, 600)
        cookies = [await asyncio.create_task(save(fields)) for fields in saves]
        return json.loads(await store.read(cookies[-1] or key, 600) or "{}")

    return {name: value for name, value in asyncio.run(run()).items() if name not in METADATA} or None


def django(bucket, loaded, saves):
    engine = quorate.django.sessions.SessionStore
    with override_settings(SESSION_QUORATE_URL=bucket[0], SESSION_QUORATE_CONFLICT_RULE=bucket[1]):
        first = engine()
        first.update(loaded)
        first.save()
        requests = [engine(first.session_key) for _ in saves]
        for request, fields in zip(requests, saves, strict=True):
            for name in request.keys() - fields.keys():
                del request[name]
            request.update(fields)
        for request in requests:
            request.save()
        return dict(engine(first.session_key).items())


def named(race):
    return lambda *arguments: race(*arguments, identity_fields=["user", "user_id", "employee"])


MERGING = [flask, permanent_flask, json_flask, starlette]
races = pytest.mark.parametrize("race", MERGING)
all_races = pytest.mark.parametrize("race", [*MERGING, django, *map(named, MERGING)])
default_races = pytest.mark.parametrize("race", [*MERGING, django])


@default_races
def test_a_change_of_user_wins_over_a_request_of_the_previous_one(bucket, race):
    names = ("user", "_user_id", "userId", "username", "uid", "email")
    for ann, after in [
        *(({name: "ann", "csrf": 1}, {name: "bob", "csrf": 1}) for name in names),
        ({"user": "ann", "csrf": 1}, {"csrf": 1}),
        ({"user": "ann", "csrf": 1}, {"user": None, "csrf": 1}),
        ({"account": 1}, {"account": 2}),
        ({"email": "ann", "auth": True, "tenant": 1}, {"email": "bob", "auth": True, "tenant": 1}),
        ({"user": "ann"}, {"admin_id": "bob"}),
        ({"auth": {"id": 1}, "csrf": 1}, Cleared(auth={"id": 2}, csrf=1)),
        ({"account_id": 1, "csrf": 1}, Cleared(account_id=2, csrf=1)),
        ({"employee": "ann", "tenant": "x"}, Cleared(employee="bob", tenant="x")),
        ({"pending_2fa": "ann"}, Cleared(user="bob")),
        ({"access_token": "ann"}, Cleared(access_token="bob")),
        ({"u": "ann"}, Cleared(u="bob")),
    ]:
        for saves in permutations([ann | PASSED, after]):
            assert race(bucket, ann, saves) == after, saves


@races
def test_a_deleted_session_leaves_no_field_to_the_next_user(bucket, race):
    for saves in permutations([{"account": 1} | PASSED, None]):
        assert race(bucket, {"account": 1}, saves) is None


@all_races
def test_the_next_user_is_never_logged_in_without_a_field_that_the_previous_one_removed(bucket, race):
    for name in ("user", "employee"):
        bob = Cleared({name: "bob", "needs_second_factor": True, "csrf": 1})
        for saves in permutations([{name: "ann", "csrf": 1}, bob]):
            result = race(bucket, bob | {name: "ann"}, saves)
            assert result == bob or (race not in (flask, permanent_flask) and result.get(name) != "bob")


@all_races
def test_a_logout_stays_in_effect(bucket, race):
    for name, rest, change in [
        ("logged_in", {"visits": 1}, {"visits": 2}),
        ("logged_in", {"page": "a"}, {"page": "b"}),
        ("logged_in", {"username": "ann"}, {"username": "anne"}),
        ("user_id", {"last_viewed_user": 5}, {"last_viewed_user": 6}),
        ("user_id", {"username": "ann"}, {"username": "anne"}),
    ]:
        loaded = rest | {name: True}
        for logout in (rest, rest | {name: None}, rest | {name: False}):
            for saves in permutations([logout, loaded | change]):
                assert not (race(bucket, loaded, saves) or {}).get(name), saves


@default_races
def test_without_identity_fields_one_save_wins_whole(bucket, race):
    for loaded, one, other in [
        ({"user_id": 1}, {"cart": 1}, {"lang": "en"}),
        ({"csrf": 1}, {"account": 2}, PASSED),
        ({"visits": 1, "account": 1}, {"visits": 2} | PASSED, {"account": 2}),
    ]:
        for saves in permutations([loaded | one, loaded | other]):
            assert race(bucket, loaded, saves) == saves[-1], saves
        for saves in permutations([loaded | one, loaded]):
            assert race(bucket, loaded, saves) == loaded | one, saves


@default_races
def test_different_removals_both_hold_and_leave_no_new_user_logged_in(bucket, race):
    loaded = {"account": 1, "needs_second_factor": True, "next": "/", "lang": "en"}
    passed, other = {"account": 1, "next": "/", "lang": "en"}, {"account": 2, "needs_second_factor": True, "lang": "en"}
    for saves in permutations([passed, other]):
        assert race(bucket, loaded, saves) == {"lang": "en"}


@default_races
def test_showing_flash_messages_does_not_discard_a_later_login(bucket, race):
    loaded = {"csrf": 1, "_messages": ["hello"]}
    assert race(bucket, loaded, [{"csrf": 1}, loaded | {"account": 2}]) == {"csrf": 1, "account": 2}


@default_races
def test_a_logout_that_removes_a_nested_field_holds(bucket, race):
    loaded = {"auth": {"user": 1}, "views": 1}
    for saves in permutations([loaded | {"auth": {}}, loaded | {"views": 2}]):
        assert race(bucket, loaded, saves)["auth"] == {}, saves


@default_races
def test_another_user_does_not_inherit_the_removal_of_a_list_of_pending_factors(bucket, race):
    loaded = {"user": 1, "pending": ["totp"]}
    for saves in permutations([{"user": 1}, loaded | {"user": 2}]):
        assert race(bucket, loaded, saves) == {"user": 1}, saves


@pytest.mark.parametrize("race", [flask, permanent_flask])
def test_flask_tells_a_clear_from_an_edit_with_the_same_result(bucket, race):
    for loaded, changed in [({"badge": 1}, {"badge": 2}), ({"theme": "light"}, {"theme": "dark"})]:
        for save, expected in [(changed, changed | PASSED), (Cleared(changed), changed)]:
            for saves in permutations([loaded | PASSED, save]):
                assert race(bucket, loaded, saves, identity_fields="user") == expected, saves


def test_a_clear_outlasts_later_saves_and_earlier_releases_share_the_session(bucket):
    cache = quorate.cachelib.SessionCache(bucket[0], conflict_rule=bucket[1], identity_fields="user")
    slow = contextvars.Context()
    cache.set("mixed", {"badge": 1})
    stale = slow.run(cache.get, "mixed")
    cache.set("mixed", edit(cache.get("mixed"), Cleared(badge=2)))
    cache.set("mixed", cache.get("mixed") | {"cart": 1})
    assert not slow.run(cache.set, "mixed", stale | PASSED)
    loaded = cache.get("mixed")
    with quorate.connect(bucket[0]) as db:
        db.put("mixed", b"!" + pickle.dumps(pickle.loads(db.get_value("mixed")[1:]) | {"old": 1}))
    assert cache.set("mixed", loaded | {"new": 1})
    assert cache.get("mixed") == {"_permanent": False, "badge": 2, "cart": 1, "old": 1, "new": 1}


@all_races
def test_of_two_logins_the_last_wins_whole(bucket, race):
    for loaded in ({"csrf": 1}, {"csrf": 1, "user": "eve"}):
        for saves in permutations([loaded | {"user": "ann"} | PASSED, loaded | {"user": "bob", "cart": 1}]):
            assert race(bucket, loaded, saves) == saves[-1]


@pytest.mark.parametrize("race", list(map(named, MERGING)))
def test_a_logout_hands_no_field_to_another_user(bucket, race):
    ann, bob = {"user": "ann", "csrf": 1}, {"user": "bob", "csrf": 1}
    assert race(bucket, ann, [{"user": None, "csrf": 1} | PASSED, bob]) == bob
    assert race(bucket, ann, [bob | PASSED, {"csrf": 1}]) == {"csrf": 1}


@races
def test_an_application_names_its_own_identity_fields(bucket, race):
    ann, bob = {"pilot": "ann", "user": 1}, {"pilot": "bob", "user": 1}
    assert race(bucket, ann, [bob, ann | PASSED], identity_fields=["pilot"]) == bob
    assert race(bucket, ann, [ann | {"user": 2}, ann | PASSED], identity_fields="pilot") == ann | {"user": 2} | PASSED


@pytest.mark.parametrize("race", list(map(named, MERGING)))
def test_the_changes_of_one_user_merge(bucket, race):
    for loaded, changed in [
        ({"user": 1, "theme": "light", "flash": 1}, {"user": 1, "theme": "dark"}),
        ({"user_id": 1, "email": "old"}, {"user_id": 1, "email": "new"}),
        ({"user_id": 1}, {"user_id": 1, "username": "ann"}),
        ({"cart": [1]}, {"cart": [1, 2]}),
        ({"csrf": 1}, {"csrf": 1, "user": 1}),
    ]:
        for saves in permutations([loaded | {"seen": 1}, changed]):
            assert race(bucket, loaded, saves) == changed | {"seen": 1}, saves
    one, other = {"user_id": 1, "username": "ann"}, {"user_id": 1, "customer_id": 7}
    assert race(bucket, {"user_id": 1}, [one, other]) == one | other


def test_a_starlette_logout_holds_against_a_request_that_loads_in_another_task(bucket):
    store = quorate.starlette.SessionStore(bucket[0], conflict_rule=bucket[1])

    async def load(session_id):
        handler = SessionHandler(HTTPConnection({"type": "http"}), session_id, store, JsonSerializer(), 600)
        await asyncio.create_task(handler.load())
        return handler, handler.connection.session

    async def run():
        login, session = await load("chosen-by-the-browser")
        session.update(account=1, lang="en")
        key = await login.save(600)
        assert key != "chosen-by-the-browser"
        (slow, stale), (logout, session) = await load(key), await load(key)
        del session["account"]
        await logout.save(600)
        stale["cart"] = 1
        await slow.save(600)
        return (await load(key))[1]

    assert asyncio.run(run()) == {"lang": "en"}


def test_a_discarded_save_returns_false(bucket):
    cache = quorate.cachelib.SessionCache(bucket[0], conflict_rule=bucket[1])
    cache.set("discarded", {"user": "ann"})
    loaded = cache.get("discarded")
    assert contextvars.copy_context().run(cache.set, "discarded", {"user": "bob"})
    assert not cache.set("discarded", loaded | PASSED)


@pytest.mark.parametrize("bucket", ["siblings"], indirect=True)
def test_a_sibling_of_another_user_is_discarded(bucket):
    cache = quorate.cachelib.SessionCache(bucket[0], conflict_rule="siblings")
    cache.set_many({"shared": {"user": "ann"} | PASSED, "bob": {"user": "bob"}})
    with quorate.connect(bucket[0]) as db:
        db.put("shared", db.get_value("bob"), context=quorate.Context.EMPTY)
    cache.set("shared", cache.get("shared") | {"cart": 1})
    assert cache.get("shared") == {"user": "bob", "cart": 1}
