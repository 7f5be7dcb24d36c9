"""Random calls that are made without waiting, from Python and Node, compared with a sequential model."""

import asyncio
import json
import os
import random
import subprocess
from pathlib import Path

import pytest
from group_model import are_stored

import quorate
from quorate.testing import LocalCluster

TIMEOUTS = "?timeout=300s&attempt_timeout=60s&connect_timeout=60s"
BUCKETS = {"siblings": "siblings", "lww": "last-writer-wins", "strong": "strong"}
SEEDS = range(max(1, round(4 * float(os.environ.get("QUORATE_PROOF", "1")))))
HOUR = 3600

EVERYWHERE = [*["put"] * 6, *["get"] * 4, "delete", "exists", "expire", "touch", "renew", "put_many", "delete_many"]
CALLS = {
    "siblings": [*EVERYWHERE, "add", "add", "total", "set", "set_best", "score", "remove"],
    "lww": EVERYWHERE,
    "strong": [*EVERYWHERE, *["increment"] * 6, "take", "take", "compare_and_set", "put_if_absent"],
}


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(3, buckets=BUCKETS, settings={"busy_poll": False}) as cluster:
        yield cluster


class Model:
    """Each method is a call on a key with a number. A value is that number, and whether it expires."""

    def __init__(self):
        self.values, self.totals, self.scores = {}, {}, {}

    def put(self, key, number):
        self.values[key] = [number, False]

    def get(self, key, _):
        return self.values.get(key)

    renew = get

    def delete(self, key, _):
        self.values.pop(key, None)

    def exists(self, key, _):
        return key in self.values

    touch = exists

    def expire(self, key, number):
        if key in self.values:
            self.values[key] = [self.values[key][0], number % 2 == 1]
        return key in self.values

    def put_many(self, keys, number):
        for offset, key in enumerate(keys):
            self.put(key, number + offset)

    def delete_many(self, keys, _):
        for key in keys:
            self.delete(key, 0)

    def get_many(self, keys, _):
        return [self.get(key, 0) for key in keys]

    def increment(self, key, number):
        value, expires = self.values.get(key, [0, False])
        self.values[key] = [value + number, expires]
        return value + number

    def take(self, key, number):
        return self.increment(key, -number) if self.values.get(key, [0])[0] >= number else "conflict"

    def compare_and_set(self, key, number):
        return self.put(key, number + 1) if self.values.get(key, [None])[0] == number else "conflict"

    def put_if_absent(self, key, number):
        return "conflict" if key in self.values else self.put(key, number)

    def add(self, key, number):
        self.totals[key] = self.total(key, 0) + number

    def total(self, key, _):
        return self.totals.get(key, 0)

    def set(self, key, number):
        self.scores[key] = number

    def set_best(self, key, number):
        self.scores[key] = max(number, self.scores.get(key, number))
        return self.scores[key]

    def score(self, key, _):
        return self.scores.get(key)

    def remove(self, key, _):
        self.scores.pop(key, None)


def program(rule, prefix, seed):
    """The calls, and their results. One batch exceeds the 4,096 entries that a client submits at once."""
    draw, model, calls, results = random.Random(seed), Model(), [], []
    keys = [f"{prefix}/{seed}/{number}" for number in range(500)]
    hot = keys[:4]

    def call(name, key, number):
        calls.append([name, key, number])
        results.append(getattr(model, name)(key, number))

    for step in range(400):
        name, key, number = draw.choice(CALLS[rule]), draw.choice(hot), draw.randrange(1000)
        if step == 200:
            call("put_many", draw.choices(keys, k=4990) + draw.choices(hot, k=10), number)
        if name == "compare_and_set" and number % 2:
            number = model.values.get(key, [0])[0]
        call(name, draw.choices(hot, k=6) if name.endswith("_many") else key, number)
    call("get_many", keys, 0)
    return calls, results


def shown(result):
    match result:
        case quorate.Found():
            return [int(result.value), result.expires_at is not None]
        case quorate.Stored():
            return None
        case list():
            return None if are_stored(result) else [shown(each) for each in result]
        case quorate.ConflictError():
            return "conflict"
    return result


async def in_python(url, rule, calls):
    async with await quorate.connect_async(url) as db:
        handles = [db.bucket(rule), db.bucket(rule, session=quorate.Session()), db.bucket(rule, max_staleness=HOUR)]

        def start(name, key, number):
            bucket = handles[max(0, number % 8 - 5)]
            board = bucket.ranking("board")
            return {
                "put": lambda: bucket.put(key, str(number)),
                "get": lambda: bucket.get(key),
                "renew": lambda: bucket.get(key, renew=4 * HOUR),
                "delete": lambda: bucket.delete(key),
                "exists": lambda: bucket.exists(key),
                "touch": lambda: bucket.touch(key, 2 * HOUR),
                "expire": lambda: bucket.expire(key, HOUR if number % 2 else None),
                "put_many": lambda: bucket.put_many([(k, str(n)) for n, k in enumerate(key, number)]),
                "delete_many": lambda: bucket.delete_many(key),
                "get_many": lambda: bucket.get_many(key),
                "increment": lambda: bucket.increment(key, number),
                "take": lambda: bucket.increment(key, -number, minimum=0),
                "compare_and_set": lambda: bucket.compare_and_set(key, str(number), str(number + 1)),
                "put_if_absent": lambda: bucket.put(key, str(number), context=quorate.Context.ABSENT),
                "add": lambda: bucket.counter(f"{key}/total").add(number),
                "total": lambda: bucket.counter(f"{key}/total").get(),
                "set": lambda: board.set(key, number),
                "set_best": lambda: board.set_best(key, number),
                "score": lambda: board.score(key),
                "remove": lambda: board.remove(key),
            }[name]()

        tasks = []
        for call in calls:
            tasks.append(asyncio.create_task(start(*call)))
            # So that calls also meet others that are in flight, or have filled the cache.
            if len(tasks) % 25 == 0:
                await asyncio.wait([tasks[-10]])
        return [shown(result) for result in await asyncio.gather(*tasks, return_exceptions=True)]


def in_node(url, rule, calls):
    if "QUORATE_NODE_PACKAGE" not in os.environ:
        pytest.skip("the Node package is not built")
    command = ["node", Path(__file__).with_name("call_order.mjs"), url, rule]
    return json.loads(subprocess.check_output(command, input=json.dumps(calls), text=True))


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("rule", BUCKETS)
@pytest.mark.parametrize("language", ["python", "node"])
def test_unawaited_calls_take_effect_in_order(cluster, language, rule, seed):
    calls, expected = program(rule, language, seed)
    arguments = cluster.url + TIMEOUTS, rule, calls
    results = in_node(*arguments) if language == "node" else asyncio.run(in_python(*arguments))
    for step, (call, result, wanted) in enumerate(zip(calls, results, expected, strict=True)):
        assert result == wanted, f"step {step}: {call[0]}"


@pytest.mark.parametrize("level", ["available", "quorum"])
def test_the_puts_of_a_hot_key_share_calls_and_a_watch_sees_each_in_order(cluster, level):
    values = [b"%d" % number for number in range(300)]
    with quorate.connect(cluster.url + TIMEOUTS, level=level) as db, db.watch(prefix=level) as watch:
        assert are_stored(db.put_many([(level, value) for value in values]))
        assert db.stats().calls < 30
        # A watch may repeat an event.
        seen = {}
        while len(seen) < len(values):
            seen[next(watch).value] = None
        assert list(seen) == values


@pytest.mark.parametrize("level", ["available", "quorum"])
def test_nodes_write_every_entry_of_a_large_batch_in_order(cluster, level):
    with quorate.connect(cluster.url + TIMEOUTS, level=level) as db:
        results = db.put_many([(f"many/{level}/{key}", str(step)) for step in range(20) for key in range(100)])
        for key in range(100):
            clocks = [stored.clock for stored in results[key::100]]
            assert clocks == sorted(clocks)


def test_edits_that_are_sent_together_have_their_separate_effects(cluster):
    async def main():
        async with await quorate.connect_async(cluster.url + TIMEOUTS, level="quorum") as db:
            counter, tags, fields = db.counter("counter"), db.set("tags"), db.map("fields")
            await asyncio.gather(counter.add(1, ttl=HOUR), counter.delete(), counter.add(7))
            await asyncio.gather(tags.add("a", ttl=HOUR), tags.remove("a"), tags.add("b"))
            assert [found.expires_at for found in await db.get_many(["counter", "tags"])] == [None, None]
            edits = fields.put("f", "text"), fields.increment("f", 2), fields.put("f", "other")
            results = await asyncio.gather(*edits, return_exceptions=True)
            assert list(map(type, results)) == [quorate.Stored, quorate.InvalidRequestError, quorate.Stored]

    asyncio.run(main())


def test_puts_with_the_same_context_become_siblings_and_an_update_may_call_the_client(cluster):
    async def main():
        async with await quorate.connect_async(cluster.url + TIMEOUTS) as db:
            context = (await db.put("cart", "old")).context
            await asyncio.gather(*(db.put("cart", value, context=context) for value in "ab"))

            async def merge(values):
                assert list((await db.get("cart")).values) == list(values)
                return b"".join(values)

            await db.update("cart", merge)
            return await db.get_value("cart")

    assert asyncio.run(main()) == b"ab"


@pytest.mark.parametrize("ttl", [24 * HOUR, None])
def test_a_strong_update_keeps_a_concurrent_expire(cluster, ttl):
    with quorate.connect(cluster.url + TIMEOUTS) as db:
        strong, extended = db.bucket("strong"), []
        strong.put("session", "old", ttl=HOUR)

        def merge(_):
            assert strong.expire("session", ttl)
            extended.append(strong.get("session").expires_at)
            return b"new"

        strong.update("session", merge)
        assert [strong.get("session").expires_at] == extended


@pytest.mark.long
@pytest.mark.parametrize("rule", BUCKETS)
@pytest.mark.parametrize(("fault", "repair"), [("kill", "restart"), ("pause", "resume")])
def test_the_last_entry_of_a_batch_wins_while_a_node_fails(rule, fault, repair):
    async def main(cluster):
        async with await quorate.connect_async(cluster.url, level="quorum", timeout=120) as db:
            for node in range(3):
                entries = [(f"{node}/{key}", b"%d" % step) for step in range(100) for key in range(20)]
                writing = asyncio.create_task(db.bucket(rule).put_many(entries))
                await asyncio.sleep(0.02)
                getattr(cluster, fault)(node)
                assert are_stored(await writing)
                getattr(cluster, repair)(node)
                found = await db.bucket(rule).get_many(dict(entries))
                assert [list(each.values) for each in found] == [[b"99"]] * 20

    with LocalCluster(3, buckets=BUCKETS, settings={"busy_poll": False}) as cluster:
        asyncio.run(main(cluster))
