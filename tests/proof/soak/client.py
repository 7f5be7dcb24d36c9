"""Runs the calls of `applications.py` concurrently, with whichever release of the Python client it is given.

It also runs those of `../src/programs.rs`, which starts it as `client.py threads|asyncio [ATTEMPTS]`.
"""

import asyncio
import gc
import inspect
import json
import os
import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import quorate


def number(value):
    return int(re.search(rb"\d+", value)[0])


def transact(db, bucket, kind, key, op, text, **_):
    """A get of a pair confirms that its numbers existed together."""
    txn, halves, numbers = db.transaction(), [f"{key}/left", f"{key}/right"], []
    match kind, op:
        case "order", "put":
            txn.put(bucket, key, text).put(bucket, f"{key}/receipt", "sent")
        case "order", "delete":
            txn.delete(bucket, key).delete(bucket, f"{key}/receipt")
        case "pair", "add":
            for half in halves:
                txn.increment(bucket, half, 1)
        case "pair", _:
            for half in halves:
                found = bucket.lookup(half)
                numbers.append(int(found.value) if found else 0)
                if op == "get":
                    txn.check(bucket, half, context=found.context)
                else:
                    txn.put(bucket, half, str(numbers[-1] + 1), context=found.context)
    txn.commit()
    return numbers


def execute(bucket, kind, key, op, value, text, ttl):
    match kind, op:
        case "counter", "add":
            bucket.counter(key).add(1)
        case "counter", "get":
            return [bucket.counter(key).get()]
        case "ranking", "add":
            bucket.ranking("scores").add(key, 1)
        case "ranking", "get":
            return [bucket.ranking("scores").score(key) or 0]
        case "ticket", "add":
            return [bucket.increment(key)]
        case "lock", "lease":
            return [bucket.lock(key, ttl=ttl).token]
        case "set", "add":
            bucket.set(key).add(value)
        case "map" | "group", "add":
            getattr(bucket, kind)(key).put(value, text)
        case "set" | "map", _:
            collection = getattr(bucket, kind)(key)
            members = list(collection.get())
            if op == "take" and members:
                collection.remove(*members)
            return members
        case "group", _:
            members = [item.key for item in bucket.group(key).list(limit=1000).items]
            for result in bucket.group(key).delete_many(members) if op == "take" else ():
                if isinstance(result, quorate.QuorateError):
                    # The other deletes may have succeeded.
                    result.maybe_applied = True
                    raise result
            return members
        case _, "query":
            return [number(each) for item in bucket.index("key").list(key).items for each in item.found.values]
        case _, "put":
            bucket.put(key, text, ttl=ttl)
        case _, "delete":
            bucket.delete(key)
        case _:
            found = bucket.lookup(key)
            if op == "update":
                bucket.put(key, text, context=found.context, ttl=ttl)
            return map(number, found.values if found else ())
    return []


def hold(bucket, request, reply):
    """Holds a lock briefly. The reply says when, even if the release fails."""
    with bucket.lock(request["key"], ttl=request["ttl"], wait=30) as lock:
        start = time.monotonic()
        time.sleep(0.02)
        end = time.monotonic()
        if lock.is_held:
            reply["held"] = start, end
    reply["found"] = [lock.token]


def invoke(db, method, arguments, options):
    if method == "gc":
        return gc.collect()
    if method == "update":
        arguments.append(b"".join)
    if method == "put_many":
        arguments = [dict(*arguments)]
    if "context" in options:
        options["context"] = quorate.Context.parse(options["context"])
    return getattr(db, method)(*arguments, **options)


def describe(result):
    match result:
        case Exception():
            raise result
        case list():
            return list(map(describe, result))
        case quorate.Found():
            return {"value": result.value.decode(), "siblings": len(result.siblings), "context": str(result.context)}
        case quorate.Stored():
            return {"siblings": result.siblings}
        case object(retries=retries):
            return {"retries": retries}
    return None if isinstance(result, quorate.Absent) else result


@contextmanager
def replying(request):
    reply = {"id": request.pop("id")}
    try:
        yield reply
    except quorate.QuorateError as error:
        reply |= {"error": f"{error.code}: {error}", "doubt": error.maybe_applied}
    except Exception as error:
        reply |= {"error": f"exception: {error!r}", "doubt": True}
    os.write(sys.stdout.fileno(), json.dumps(reply).encode() + b"\n")


def answer(db, request):
    with replying(request) as reply:
        if call := request.get("call"):
            result = invoke(db, *call)
            reply["result"] = len(list(result)) if call[0] == "scan" else describe(result)
            return
        bucket = db.bucket(request["kind"], level=request.pop("level"))
        if request["op"] == "rank":
            ranking = bucket.ranking("scores")
            reply["standings"] = list(ranking.top(1000)), ranking.rank(request["key"]), ranking.count()
        elif (request["kind"], request["op"]) == ("lock", "add"):
            hold(bucket, request, reply)
        elif request["kind"] == "pair" or (request["kind"] == "order" and request["op"] in ("put", "delete")):
            reply["found"] = transact(db, bucket, **request)
        else:
            reply["found"] = list(map(int, execute(bucket, **request)))


async def answer_async(db, request):
    with replying(request) as reply:
        result = invoke(db, *request["call"])
        if request["call"][0] == "scan":
            result = len([key async for key in result])
        reply["result"] = describe(await result if inspect.isawaitable(result) else result)


async def serve_async(settings):
    # A batch of a thousand puts exceeds the default line limit.
    lines = asyncio.StreamReader(limit=1 << 20)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    async with await quorate.from_env_async(**settings) as client, asyncio.TaskGroup() as tasks:
        async for line in lines:
            tasks.create_task(answer_async(client, json.loads(line)))


settings = {"attempts": int(sys.argv[2])} if sys.argv[2:] else {}
if "asyncio" in sys.argv:
    asyncio.run(serve_async(settings))
else:
    with quorate.from_env(**settings) as client, ThreadPoolExecutor(16) as pool:
        for line in sys.stdin:
            pool.submit(answer, client, json.loads(line))
