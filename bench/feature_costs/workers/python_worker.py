"""Runs jobs with the Python client, redis-py, HTTP or commands, as its argument says. `stores.py` has the protocol."""

import asyncio
import http.client
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache, partial
from itertools import islice, takewhile
from types import SimpleNamespace
from typing import Any

import quorate

type Run = Callable[[], list[Any]]
type Method = Callable[[str], Any]

RUNNER = asyncio.Runner()
# What a job reports besides its replies.
USAGE: dict[str, float] = {}
IDLE_WATCHES: list[asyncio.Future[Any]] = []


@dataclass
class Line:
    sku: str
    count: int
    price: int


@dataclass
class Order:
    lines: list[Line]


@cache
def conversions(handle: str) -> tuple[Any, Callable[[Any], str], Callable[[Any], Any]] | None:
    """A codec, and the functions that a user would write to encode and decode directly."""
    match handle:
        case "json":
            return quorate.codecs.json, json.dumps, json.loads
        case "dataclass":
            encode = partial(json.dumps, default=vars)
            return quorate.codecs.model(Order), encode, lambda it: Order([Line(**x) for x in json.loads(it)["lines"]])
        case "pydantic":
            from pydantic import create_model

            line: Any = create_model("ModelLine", sku=str, count=int, price=int)
            model = create_model("Model", lines=list[line])
            return quorate.codecs.model(model), model.model_dump_json, model.model_validate_json
    return None


@cache
def client(url: str, is_async: bool) -> Any:
    return RUNNER.run(quorate.connect_async(url)) if is_async else quorate.connect(url)


def methods(db: Any, job: SimpleNamespace) -> dict[str, Method]:
    """With several calls in flight, `db` is an asyncio client, and a method must return an awaitable."""
    handles: dict[str, Any] = {
        "session": {"session": quorate.Session(), "level": "one"},
        "stale": {"max_staleness": 60},
    }
    options = handles.get(job.handle, {})
    value, changed, number, items = job.value.encode(), job.changed.encode(), job.number, job.items
    if codec := conversions(job.handle):
        options, value = {"codec": codec[0]}, codec[2](value)
    bucket, entries = db.bucket(job.bucket, **options), dict.fromkeys(items, value)
    counter, members, fields = bucket.counter(job.name), bucket.set(job.name), bucket.map(job.name)
    group, ranking = bucket.group(job.name), bucket.ranking(job.name)

    def read_group(_: str) -> list[bytes]:
        pages = [group.list(values=True, limit=1000)]
        while pages[-1].next:
            pages.append(group.list(values=True, limit=1000, after=pages[-1].next))
        return [item.value for page in pages for item in page.items]

    def read[Result](stream: Any, take: Callable[[Any], Result]) -> Result:
        with stream:
            return take(stream)

    def catch_up(feed: Any) -> list[bytes]:
        return [event.value for event in takewhile(lambda event: event.kind != "caught_up", feed)]

    async def hold_watches(key: str) -> None:
        inbox = (await quorate.connect_async(job.url)).bucket("inbox")
        watches = [inbox.watch(prefix=f"{key}/{item}") for item in items]
        await asyncio.gather(*(watch.start() for watch in watches))
        IDLE_WATCHES.extend(asyncio.ensure_future(anext(watch)) for watch in watches)
        # Lets them send their first polls.
        await asyncio.sleep(0.5)

    return {
        "get": bucket.get_value,
        "exists": bucket.exists,
        "put": lambda key: bucket.put(key, value),
        "put_with_ttl": lambda key: bucket.put(key, value, ttl=3600),
        "put_in_bucket": lambda key: db.bucket(key).put(job.name, value),
        "put_then_get": lambda key: (bucket.put(key, value), bucket.get_value(key))[1],
        "delete": bucket.delete,
        "touch": lambda key: bucket.touch(key, 7200),
        "expire": lambda key: bucket.expire(key, 600),
        "get_and_renew": lambda key: bucket.get_value(key, renew=86400),
        "update": lambda key: bucket.update(key, lambda _: changed),
        "put_if_absent": lambda key: bucket.put(key, value, context=quorate.Context.ABSENT),
        "compare_and_set": lambda key: bucket.compare_and_set(key, value, changed),
        "increment": lambda key: bucket.increment(key, number),
        "lock": lambda key: read(bucket.lock(key, ttl=30), lambda lock: lock.is_held),
        "get_many": lambda _: [found.value for found in bucket.get_many(items) if found],
        "put_many": lambda _: len(bucket.put_many(entries)),
        "delete_many": lambda _: len(bucket.delete_many(items)),
        "scan": lambda _: [item.key for item in bucket.scan(prefix=job.prefix)],
        "scan_values": lambda _: [item.value for item in bucket.scan(values=True)],
        "empty_bucket": lambda _: db.empty_bucket(job.bucket),
        "counter_add": lambda _: counter.add(number),
        "counter_add_once": lambda key: counter.add(number, idempotency_key=key),
        "counter_get": lambda _: counter.get(),
        "set_add": lambda _: members.add(*items),
        "set_add_and_remove": lambda key: (members.add(key), members.remove(key)),
        "set_get": lambda _: members.get(),
        "map_put": lambda key: fields.put(key, job.changed),
        "map_increment": lambda key: fields.increment(key, number),
        "map_get": lambda _: fields.get(),
        "group_put": lambda key: group.put(key, value),
        "group_page": lambda _: [item.value for item in group.list(values=True).items],
        "group_read": read_group,
        "group_count": lambda _: group.count(),
        "group_trim": lambda _: group.trim(keep_last=10),
        "ranking_add": lambda key: ranking.add(key, number),
        "ranking_score": ranking.score,
        "ranking_rank": ranking.rank,
        "ranking_top": lambda _: list(ranking.top(10)),
        "ranking_around": lambda key: list(ranking.around(key)),
        "watch": lambda _: read(bucket.watch(since=job.token), lambda it: [x.value for x in islice(it, number)]),
        "feed": lambda _: read(bucket.changes(since=job.token), catch_up),
        "map_fill": lambda _: fields.edit(put=dict.fromkeys(items, job.value)),
        "group_fill": lambda _: len(group.put_many(entries)),
        "publish": lambda _: len(bucket.put_many(entries)),
        "get_in_bucket": lambda key: db.bucket(key).get_value(job.name),
        "watch_token": lambda _: read(bucket.watch(), lambda watch: watch.token),
        "feed_token": lambda _: read(bucket.changes(existing=False), lambda feed: (catch_up(feed), feed.token)[1]),
        "hold_watches": hold_watches,
    }


def with_quorate(job: SimpleNamespace) -> Run:
    method, keys = methods(client(job.url, job.in_flight > 1), job)[job.operation], iter(job.keys)

    async def task() -> list[Any]:
        return [await method(key) for key in keys]

    async def tasks() -> list[Any]:
        return [reply for part in await asyncio.gather(*(task() for _ in range(job.in_flight))) for reply in part]

    return (lambda: RUNNER.run(tasks())) if job.in_flight > 1 else lambda: list(map(method, keys))


@cache
def redis_client(url: str) -> Any:
    import redis

    connected = redis.Redis.from_url(url, socket_timeout=None)
    connected.ping()
    return connected


def with_redis(job: SimpleNamespace) -> Run:
    server, codec = redis_client(job.url), conversions(job.handle)
    document = codec and codec[2](job.value)

    def send(commands: list[list[str]]) -> list[Any]:
        if codec and commands[0][0] == "GET":
            return [codec[2](server.execute_command(*commands[0]))]
        if codec:
            commands[0][2] = codec[1](document)
        if len(commands) == 1:
            return [server.execute_command(*commands[0])]
        pipeline = server.pipeline(transaction=False)
        for command in commands:
            pipeline.execute_command(*command)
        return list(pipeline.execute())

    return lambda: [reply for commands in job.pipelines for reply in send(commands)]


def with_http(job: SimpleNamespace) -> Run:
    connection = http.client.HTTPConnection(job.address)
    connection.connect()

    def run() -> list[Any]:
        replies, last = [], http.client.HTTPMessage()
        for method, path, headers, body in job.requests:
            sent = {name: last.get(text[1:], "") if text[0] == "@" else text for name, text in headers.items()}
            connection.request(method, path, body.encode() or None, sent)
            response = connection.getresponse()
            replies.append(response.read())
            last = response.headers
            if response.status >= 300:
                sys.exit(f"{method} {path}: {response.status} {replies[-1]!r}")
        connection.close()
        return replies

    return run


def with_commands(job: SimpleNamespace) -> Run:
    """Inputs are written beforehand, and outputs read afterward."""
    USAGE.update(cpu_s=0, peak_bytes=0)
    prepared = [(words, tempfile.TemporaryFile(), tempfile.TemporaryFile()) for words, _ in job.commands]  # noqa: SIM115
    for (_, stdin, _), (_, text) in zip(prepared, job.commands, strict=True):
        os.pwrite(stdin.fileno(), text.encode(), 0)

    def run() -> list[Any]:
        for words, stdin, stdout in prepared:
            with subprocess.Popen(words, stdin=stdin, stdout=stdout) as process:
                _, status, usage = os.wait4(process.pid, 0)
            if status:
                sys.exit(f"{' '.join(words)[:200]} exited with {os.waitstatus_to_exitcode(status)}")
            USAGE["cpu_s"] += usage.ru_utime + usage.ru_stime
            USAGE["peak_bytes"] = max(USAGE["peak_bytes"], usage.ru_maxrss * 1024)
        return [partial(os.pread, stdout.fileno(), stdout.tell(), 0) for _, _, stdout in prepared]

    return run


def as_text(reply: Any) -> str:
    reply = reply() if callable(reply) else reply
    return reply.decode() if isinstance(reply, bytes) else str(reply)


def main() -> None:
    prepare = {"quorate": with_quorate, "redis": with_redis, "http": with_http, "command": with_commands}[sys.argv[1]]
    while line := sys.stdin.readline():
        run = prepare(SimpleNamespace(json.loads(line)))
        input("null\n")
        began = time.perf_counter()
        replies = run()
        input(f"{time.perf_counter() - began}\n")
        print(json.dumps({"replies": list(map(as_text, replies)), **USAGE}), flush=True)
        del replies


if __name__ == "__main__":
    main()
