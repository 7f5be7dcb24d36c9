"""Commands, transactions and scripts on several keys are atomic, while callers race through two proxies."""

import random
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from cluster import Cluster, binary
from redis_proxy import Connection, Error, Null, Proxy, create_buckets

DATABASES = ["--database=0=data", "--database=1=loose,independent-keys"]
NIL, ABORTED = Null("$"), Null("*")
ROUNDS = 20

TRANSFER = """
if redis.call('GET', KEYS[1]) + 0 < ARGV[1] + 0 then return 0 end
redis.call('DECRBY', KEYS[1], ARGV[1])
redis.call('INCRBY', KEYS[2], ARGV[1])
return 1
"""

# It gets a connection, and its number among the callers.
type Caller = Callable[[Connection, int], Any]


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(3) as cluster:
        create_buckets(cluster, "data", "loose")
        yield cluster


@pytest.fixture(scope="module")
def proxies(cluster: Cluster) -> Iterator[Sequence[Proxy]]:
    with Proxy(cluster.endpoints, *DATABASES) as one, Proxy(cluster.endpoints, *DATABASES) as other:
        yield one, other


@pytest.fixture
def call(proxies: Sequence[Proxy]) -> Iterator[Connection]:
    with proxies[0].connect() as connection:
        assert connection("FLUSHDB") == "OK"
        yield connection


def race(proxies: Sequence[Proxy], *callers: Caller) -> list[Any]:
    """Runs the callers at once, through the proxies in turn, and returns their results."""

    def run(number: int) -> Any:
        with proxies[number % len(proxies)].connect() as connection:
            return callers[number](connection, number)

    with ThreadPoolExecutor(len(callers)) as pool:
        return list(pool.map(run, range(len(callers))))


def pairs(keys: Sequence[object], value: object) -> list[object]:
    return [part for key in keys for part in (key, value)]


def execute(call: Connection, *commands: Sequence[object]) -> Any:
    return call.pipeline([["MULTI"], *commands, ["EXEC"]])[-1]


def test_no_reader_sees_part_of_an_mset_or_a_del(proxies: Sequence[Proxy], call: Connection) -> None:
    keys = list("abcde")
    # Its error must not come from reads that were no snapshot.
    compare = "if redis.call('GET', KEYS[1]) ~= redis.call('GET', KEYS[2]) then error('torn') end return 1"

    def write(call: Connection, number: int) -> None:
        for turn in range(ROUNDS):
            assert call("MSET", *pairs(keys[:: 1 if number else -1], f"{number}.{turn}")) == "OK"
            if turn % 3 == 0:
                assert call("DEL", *keys) in (0, len(keys))

    def read(call: Connection, _: int) -> None:
        for _ in range(ROUNDS):
            values = call("MGET", *keys)
            assert values == [values[0]] * len(keys)
            assert call("EXISTS", *keys) in (0, len(keys))
            assert call("EVAL", compare, 2, "a", "e") == 1
            assert len(set(execute(call, ["GET", "b"], ["GET", "d"]))) == 1

    race(proxies, write, write, read, read)


def test_transfers_keep_their_total(proxies: Sequence[Proxy], call: Connection) -> None:
    accounts = list("abcd")
    assert call("MSET", *pairs(accounts, 20)) == "OK"

    def by_watch(call: Connection, source: str, target: str, amount: int) -> bool:
        _, (left, right) = call.pipeline([["WATCH", source, target], ["MGET", source, target]])
        if int(left) < amount:
            assert call("UNWATCH") == "OK"
            return False
        reply = execute(call, ["SET", source, int(left) - amount], ["SET", target, int(right) + amount])
        assert reply in (["OK", "OK"], ABORTED)
        return bool(reply != ABORTED)

    def by_script(call: Connection, source: str, target: str, amount: int) -> bool:
        reply = call("EVAL", TRANSFER, 2, source, target, amount)
        assert reply in (0, 1)
        return bool(reply)

    def transfer(call: Connection, number: int) -> Counter[str]:
        seeded, changes = random.Random(number), Counter[str]()
        for _ in range(ROUNDS):
            (source, target), amount = seeded.sample(accounts, 2), seeded.randint(1, 15)
            if seeded.choice([by_watch, by_script])(call, source, target, amount):
                changes.update({source: -amount, target: amount})
            balances = list(map(int, call("MGET", *accounts)))
            assert (sum(balances), min(balances) >= 0) == (80, True)
        return changes

    changes = race(proxies, *[transfer] * 4)
    assert all(changes)
    assert list(map(int, call("MGET", *accounts))) == [20 + sum(it[key] for it in changes) for key in accounts]


def test_commands_on_one_key_and_on_several_lose_no_increment(proxies: Sequence[Proxy], call: Connection) -> None:
    def on_both(call: Connection, number: int) -> list[int]:
        keys = "ab" if number < 2 else "ba"
        return [execute(call, *(["INCR", key] for key in keys))[keys.index("a")] for _ in range(ROUNDS)]

    def on_one(call: Connection, _: int) -> list[int]:
        return [call("INCR", "a") for _ in range(ROUNDS)]

    sums = race(proxies, *[on_both] * 4, on_one, on_one)
    assert sorted(number for numbers in sums for number in numbers) == list(range(1, 6 * ROUNDS + 1))
    assert int(call("GET", "b")) == 4 * ROUNDS


def test_rename_neither_loses_nor_duplicates_a_value(proxies: Sequence[Proxy], call: Connection) -> None:
    keys, expires_ms = list("abc"), int(time.time() + 3600) * 1000 + 7
    assert call("SET", "a", "token", "PXAT", expires_ms) == "OK"

    def move(call: Connection, number: int) -> int:
        seeded, moves = random.Random(number), 0
        for _ in range(ROUNDS):
            reply = call(seeded.choice(["RENAME", "RENAMENX"]), *seeded.sample(keys, 2))
            assert reply in ("OK", 1, Error("ERR no such key"))
            moves += not isinstance(reply, Error)
            assert Counter(call("MGET", *keys)) == {b"token": 1, NIL: 2}
        return moves

    assert sum(race(proxies, *[move] * 4)) > 0
    assert sorted(execute(call, *(["PEXPIRETIME", key] for key in keys))) == [-2, -2, expires_ms]


def test_one_of_several_overlapping_msetnx_wins(proxies: Sequence[Proxy], call: Connection) -> None:
    def claim(call: Connection, number: int) -> list[int]:
        return [call("MSETNX", f"{turn}.{number}", number, turn, number) for turn in range(ROUNDS)]

    for turn, replies in enumerate(zip(*race(proxies, *[claim] * 4), strict=True)):
        assert sorted(replies) == [0, 0, 0, 1]
        winner = b"%d" % replies.index(1)
        assert call("MGET", turn, *(f"{turn}.{number}" for number in range(4))) == [
            winner,
            *(winner if reply else NIL for reply in replies),
        ]


def test_a_transaction_keeps_sets_and_removes_expiries(call: Connection) -> None:
    kept, named = (int(time.time() + hours * 3600) * 1000 + 1 for hours in (1, 2))
    assert call.pipeline(["SET", key, 1, "PXAT", kept] for key in "abcde") == ["OK"] * 5
    commands: list[list[object]] = [["INCR", "a"], ["PEXPIREAT", "b", named], ["SET", "c", 2], ["GET", "d"]]
    assert execute(call, *commands, ["EXPIRE", "e", 36_000]) == [2, 1, "OK", b"1", 1]
    assert [call("PEXPIRETIME", key) for key in "abcd"] == [kept, named, -1, kept]
    assert call("TTL", "e") == pytest.approx(36_000, abs=600)


@pytest.mark.parametrize("database", [0, 1])
def test_a_change_of_any_watched_key_aborts_the_transaction(proxies: Sequence[Proxy], database: int) -> None:
    with proxies[0].connect() as call, proxies[1].connect() as other:
        assert call.pipeline([["SELECT", database], ["FLUSHDB"], ["SET", "a", 1]]) == ["OK"] * 3
        assert other("SELECT", database) == "OK"
        comes_and_goes = "redis.call('MSET', 'b', 1, 'x', 1) return redis.call('DEL', 'b')"
        for change in (["SET", "a", 1], ["EVAL", comes_and_goes, 2, "b", "x"], ["SET", "c", 1], ["DEL", "a", "x"]):
            assert call.pipeline([["WATCH", "a", "b"], ["WATCH", "c", "a"]]) == ["OK", "OK"]
            assert other(*change) in ("OK", 1, 2)
            assert execute(call, ["SET", "d", 1]) == ABORTED, change
        assert call.pipeline([["EXISTS", "d"], ["WATCH", "a", "b", "c"]]) == [0, "OK"]
        assert execute(call, ["SET", "d", 1]) == ["OK"]


def test_a_refused_value_leaves_the_other_keys_unchanged(call: Connection) -> None:
    assert call("MSET", "a", 1, "b", "x" * 2**21).code == "ERR"
    assert call("EVAL", "redis.call('MSET', 'a', 1, 'b', 1) redis.pcall('GET', 'c')", 2, "a", "b").code == "ERR"
    assert call("EXISTS", "a", "b") == 0


def test_beyond_the_limits_only_reads_and_deletes_run(call: Connection) -> None:
    keys = range(101)
    assert call("MSET", *pairs(keys[:100], 1), 0, 1) == "OK"
    too_large = [
        call("MSET", *pairs(keys, 2)),
        execute(call, *(["INCR", key] for key in keys)),
        call("MSET", *pairs(keys[:5], "x" * 10**6)),
    ]
    assert all("independent-keys" in reply.text for reply in too_large)
    for reply in (call("MSETNX", *pairs(keys, 2)), call("EVAL", "return 1", len(keys), *keys), call("WATCH", *keys)):
        assert "100 keys" in reply.text
    assert call.pipeline([["UNWATCH"], ["MGET", *keys]])[1] == [b"1"] * 100 + [NIL]
    assert (call("DEL", *keys), call("DBSIZE")) == (100, 0)

    assert call.pipeline(["SET", key, "x" * 10**6] for key in keys[:34]) == ["OK"] * 34
    assert "32 MiB" in execute(call, *(["DEL", key] for key in keys[:34])).text
    assert call("DEL", *keys[:34]) == 34


def test_flushdb_deletes_what_was_just_committed(call: Connection) -> None:
    for _ in range(5):
        assert call.pipeline([["MSET", *pairs(range(100), 1)], ["FLUSHDB"], ["DBSIZE"]]) == ["OK", "OK", 0]


def test_writes_are_atomic_only_once_the_upgrade_is_finalized() -> None:
    with Cluster(1, {"cluster.version": 4}) as cluster:
        create_buckets(cluster, "data", "loose")
        with Proxy(cluster.endpoints, *DATABASES) as proxy, proxy.connect() as call:
            assert call.pipeline([["SET", "a", 1], ["SET", "b", 2]]) == ["OK", "OK"]
            for reply in (call("MSET", "a", 3, "b", 3), call("RENAME", "a", "b"), execute(call, ["DEL", "a", "b"])):
                assert "finalized" in reply.text
            assert (call("MGET", "a", "b"), call("DEL", "a", "b")) == ([b"1", b"2"], 2)
            loose: list[list[object]] = [["SELECT", 1], ["MSET", "a", 1, "b", 2], ["RENAME", "a", "b"], ["SELECT", 0]]
            assert call.pipeline(loose) == ["OK"] * 4

            finalize = ["upgrade", "finalize", "--timeout=60s", "--endpoints", cluster.endpoints]
            subprocess.run([binary(), *finalize], check=True)
            assert call("MSET", "a", 3, "b", 3) == "OK"
