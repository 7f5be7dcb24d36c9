"""Runs the calls of `applications.py` concurrently, with whichever release of the Python client it is given."""

import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor

import quorate


def number(value):
    return int(value.split()[0])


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
        case "lock", "add":
            with bucket.lock(key, ttl=10, wait=30) as lock:
                return [lock.token]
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


def answer(db, request):
    reply = {"id": request.pop("id")}
    try:
        bucket = db.bucket(request["kind"], level=request.pop("level"))
        if request["op"] == "rank":
            ranking = bucket.ranking("scores")
            reply["standings"] = list(ranking.top(1000)), ranking.rank(request["key"]), ranking.count()
        else:
            reply["found"] = list(map(int, execute(bucket, **request)))
    except quorate.QuorateError as error:
        reply |= {"error": f"{error.code}: {error}", "doubt": error.maybe_applied}
    except Exception as error:
        reply |= {"error": f"exception: {error!r}", "doubt": True}
    os.write(sys.stdout.fileno(), json.dumps(reply).encode() + b"\n")


with quorate.from_env() as client, ThreadPoolExecutor(16) as pool:
    for line in sys.stdin:
        pool.submit(answer, client, json.loads(line))
