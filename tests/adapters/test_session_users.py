"""Merging keeps the concurrent changes of one user, and never combines those of two."""

import asyncio
import contextvars
import json
from itertools import count, permutations

import pytest
from cluster import Cluster

import quorate.cachelib
import quorate.starlette

IDS = map(str, count())
PASSED = {"second_factor_passed": True}
METADATA = {"__metadata__": {}}


@pytest.fixture(scope="module", params=["strong", "siblings"])
def bucket(request):
    with Cluster(1) as cluster:
        yield f"quorate://{cluster.endpoints}/sessions?timeout=30s", request.param


def flask(bucket, loaded, saves, **options):
    """Requests load one session and then save in turn, or delete it for `None`. Returns what the next request sees."""
    cache, key = quorate.cachelib.SessionCache(bucket[0], conflict_rule=bucket[1], **options), next(IDS)
    cache.set(key, loaded)
    cache.get(key)
    for fields in saves:
        contextvars.copy_context().run(cache.set, key, fields, 600 if fields else -1)
    return cache.get(key)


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


races = pytest.mark.parametrize("race", [flask, starlette])


@races
def test_a_change_of_user_wins_over_a_request_of_the_previous_one(bucket, race):
    names = ("user", "_user_id", "userId", "username", "uid", "account_id", "email")
    for ann, after in [
        *(({name: "ann", "csrf": 1}, {name: "bob", "csrf": 1}) for name in names),
        ({"user": "ann", "csrf": 1}, {"csrf": 1}),
        ({"user": "ann", "csrf": 1}, {"user": None, "csrf": 1}),
        ({"user": "ann"}, None),
        ({"email": "ann", "auth": True, "tenant": 1}, {"email": "bob", "auth": True, "tenant": 1}),
        ({"user": "ann"}, {"admin_id": "bob"}),
        ({"auth": {"id": 1}, "csrf": 1}, {"auth": {"id": 2}, "csrf": 1}),
        ({"pilot": "ann", "csrf": 1}, {"pilot": "bob"}),
        ({"_permanent": True, "pilot": "ann", "active": True}, {"_permanent": True, "pilot": "bob", "active": True}),
    ]:
        for saves in permutations([ann | PASSED, after]):
            assert race(bucket, ann, saves) == after, saves


@races
def test_the_previous_user_removes_nothing_from_the_next(bucket, race):
    bob = {"user": "bob", "needs_second_factor": True}
    for saves in permutations([{"user": "ann"}, bob]):
        assert race(bucket, bob | {"user": "ann"}, saves) == bob


@races
def test_of_two_logins_the_last_wins_whole(bucket, race):
    for loaded in ({"csrf": 1}, {"csrf": 1, "user": "eve"}):
        for saves in permutations([loaded | {"user": "ann"} | PASSED, loaded | {"user": "bob", "cart": 1}]):
            assert race(bucket, loaded, saves) == saves[-1]


@races
def test_a_logout_hands_no_field_to_another_user(bucket, race):
    ann, bob = {"user": "ann", "csrf": 1}, {"user": "bob", "csrf": 1}
    assert race(bucket, ann, [{"user": None, "csrf": 1} | PASSED, bob]) == bob
    assert race(bucket, ann, [bob | PASSED, {"csrf": 1}]) == {"csrf": 1}


@races
def test_an_application_names_its_own_identity_fields(bucket, race):
    ann, bob = {"pilot": "ann", "user": 1}, {"pilot": "bob", "user": 1}
    assert race(bucket, ann, [bob, ann | PASSED], identity_fields=["pilot"]) == bob
    assert race(bucket, ann, [ann | {"user": 2}, ann | PASSED], identity_fields="pilot") == ann | {"user": 2} | PASSED


@races
def test_the_changes_of_one_user_still_merge(bucket, race):
    for loaded, changed in [
        ({"user": 1, "theme": "light", "flash": 1}, {"user": 1, "theme": "dark"}),
        ({"user_id": 1, "email": "old"}, {"user_id": 1, "email": "new"}),
        ({"user_id": 1}, {"user_id": 1, "username": "ann"}),
        ({"user": {"id": 1, "visits": 1}}, {"user": {"id": 1, "visits": 2}}),
        ({"pilot": "ann", "visits": 1}, {"pilot": "ann", "visits": 2}),
        ({"cart": [1]}, {"cart": [1, 2]}),
        ({"csrf": 1}, {"csrf": 1, "user": 1}),
    ]:
        for saves in permutations([loaded | {"seen": 1}, changed]):
            assert race(bucket, loaded, saves) == changed | {"seen": 1}, saves
    one, other = {"user_id": 1, "username": "ann"}, {"user_id": 1, "customer_id": 7}
    assert race(bucket, {"user_id": 1}, [one, other]) == one | other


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
