"""The checker accepts a correct history, and rejects it once its last result is doctored."""

import pytest
from checker import Call, check

DOUBT, FAILED, US, FINAL = {"outcome": "doubt"}, {"outcome": "failed"}, {"region": "us"}, {"is_final": True}
PUT_1, PUT_2, ADD_1, ADD_2 = ("put", 1, {}), ("put", 2, {}), ("add", 1, {}), ("add", 2, {})
GET, LATER_GET = ("get", None, {}), ("get", None, {"began": 8, "ended": 9})
# The second put begins after the deadline of the first.
OUTWAITED = [("put", 1, DOUBT | {"deadline": 2}), ("put", 2, {"began": 5, "ended": 6})]
REFUSED = FAILED | {"error": "conflict: the lock is already held"}


@pytest.mark.parametrize(
    ("rule", "kind", "steps", "correct", "doctored"),
    [
        ("stale", "plain", [PUT_1, GET], [1], []),
        ("stale", "lww", [PUT_1, PUT_2, GET], [2], [1]),
        ("stale", "session", [PUT_1, GET], [1], []),
        ("stale", "plain", [("put", 1, US | {"level": "each_quorum"}), GET], [1], []),
        ("stale", "plain", [("put", 1, US), GET, ("get", None, FINAL)], [1], []),
        ("stale", "strong", [("put", 1, US), GET], [1], []),
        ("returned", "plain", [PUT_1, PUT_2, GET], [2], [1, 2]),
        ("returned", "plain", [PUT_1, ("delete", None, {}), GET], [], [1]),
        ("returned", "cache", [PUT_1, PUT_2, GET], [], [1]),
        ("returned", "set", [("add", 1, US), ("take", None, {"found": (1,)}), ADD_2, GET], [2], [1, 2]),
        ("returned", "strong", [PUT_1, ("put", 2, DOUBT), ("get", None, {"found": (2,)}), GET], [2], [1]),
        ("lost", "group", [ADD_1, ADD_2, GET], [1, 2], [2]),
        ("lost", "plain", [PUT_1, ("update", 2, US), GET], [1, 2], [2]),
        ("invented", "plain", [("put", 1, DOUBT), ("put", 2, FAILED), GET], [1], [2]),
        ("unexpired", "session", [PUT_1, ("get", None, {"began": 30, "ended": 31})], [], [1]),
        ("unexpired", "session", [PUT_1, ("get", None, {"began": 17.6, "ended": 18})], [], [1]),
        ("stale", "session", [PUT_1, ("get", None, {"began": 12, "ended": 12.9})], [1], []),
        ("stale", "strong", [*OUTWAITED, LATER_GET], [2], [1]),
        ("stale", "lww", [*OUTWAITED, LATER_GET], [2], [1]),
        ("stale", "plain", [*OUTWAITED, LATER_GET], [1, 2], [1]),
        ("siblings", "lww", [PUT_1, ("put", 2, US), GET], [2], [1, 2]),
        ("miscounted", "counter", [ADD_1, ("add", 2, DOUBT), ("add", 3, FAILED), GET], [2], [3]),
        ("miscounted", "ranking", [ADD_1, ("add", 2, US), GET], [1], [0]),
        ("stale", "indexed", [PUT_1, GET], [1], []),
        ("returned", "order", [PUT_1, ("delete", None, US), GET], [], [1]),
        ("torn", "pair", [ADD_1, ("update", 2, DOUBT), GET], [2, 2], [1, 2]),
        ("miscounted", "pair", [ADD_1, ("update", 2, FAILED), GET], [1, 1], [2, 2]),
        ("miscounted", "pair", [("add", 1, US), GET], [1, 1], [0, 0]),
        ("unordered", "ticket", [("add", 1, {"found": (1,)}), ADD_2], [2], [1]),
        ("unordered", "lock", [("add", 1, {"found": (7,)}), ADD_2], [9], [5]),
        ("diverged", "plain", [("put", 1, DOUBT), ("get", None, FINAL), ("get", None, FINAL | US)], [], [1]),
    ],
)
def test_a_doctored_history_breaks_its_rule(rule, kind, steps, correct, doctored):
    history = [
        Call(kind, "key", op, value, **({"began": at, "ended": at + 0.5} | fields))
        for at, (op, value, fields) in enumerate(steps)
    ]
    history[-1].found = tuple(correct)
    assert check(history) == []
    history[-1].found = tuple(doctored)
    assert rule in [violation.partition(":")[0] for violation in check(history)]


@pytest.mark.parametrize(
    ("rules", "top", "rank", "count"),
    [
        ([], {"b": 2, "a": 1}, 2, 2),
        ([], {"b": 2, "a": 1}, 1, 0),
        (["miscounted"], {"b": 2}, 2, 2),
        (["miscounted"], {"b": 3, "a": 1}, 2, 2),
        (["miscounted"], {"b": 2, "a": 1}, None, 2),
        (["misranked"], {"a": 1, "b": 2}, 2, 2),
        (["misranked"], {"b": 2, "a": 1, "c": 1}, 2, 2),
        (["misranked"], {"b": 2, "a": 1}, 3, 2),
        (["misranked"], {"b": 2, "a": 1}, 2, 3),
    ],
)
def test_only_ranks_and_counts_may_lag(rules, top, rank, count):
    read = Call("ranking", "a", "rank", began=1, ended=2, standings=(list(map(list, top.items())), rank, count))
    history = [*(Call("ranking", member, "add") for member in "abb"), read]
    assert [violation.partition(":")[0] for violation in check(history)] == rules


def hold(start, end, **fields):
    return Call("lock", "key", "add", began=0, ended=end, held=(start, end), found=(start,), **fields)


def lease(began, seconds=0.5, **fields):
    return Call("lock", "key", "lease", began=began, ended=began + seconds, found=(began,), **fields)


def redis_lease(began):
    return Call("lock", "key", "lease", began=began, ended=began + 0.5, client="eu redis")


@pytest.mark.parametrize(
    ("rules", "history"),
    [
        ([], [hold(1, 2), hold(3, 4)]),
        (["shared"], [hold(1, 3), hold(2, 4)]),
        (["shared"] * 2, [hold(1, 6), hold(2, 3), hold(4, 5)]),
        (["shared"], [hold(1, 3, **REFUSED), hold(2, 4)]),
        (["shared"], [lease(0), hold(2, 3)]),
        (["shared"], [lease(0), lease(7, **US)]),
        ([], [lease(0), lease(8)]),
        (["shared"], [lease(0), redis_lease(7)]),
        ([], [lease(0), redis_lease(8), redis_lease(16)]),
        ([], [lease(0, **DOUBT), lease(1)]),
        # The first reply arrives after its lease has expired.
        ([], [lease(0, 13), lease(11)]),
        ([], [lease(0), lease(12, **REFUSED)]),
        ([], [lease(0, **DOUBT), lease(13, **REFUSED)]),
        (["unexpired"], [lease(0), lease(12, **REFUSED), lease(13, **REFUSED), lease(20)]),
    ],
)
def test_a_lock_has_one_holder_and_expires(rules, history):
    assert [violation.partition(":")[0] for violation in check(history)] == rules
