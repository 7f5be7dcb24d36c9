"""The same as client.py, for strong keys through the Redis proxy and without retries: `redis_client.py PORT`."""

import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).parents[2] / "support"))

from checker import STRONG
from redis_proxy import Connection, Error, Null


class RefusedError(Exception):
    pass


def send(connection, *command):
    reply = connection(*command)
    if isinstance(reply, Error):
        raise RefusedError(reply.text.replace(" ", ": ", 1))
    return None if isinstance(reply, Null) else reply


def execute(connection, request):
    key = request["key"]
    send(connection, "AUTH", os.environ["QUORATE_TOKEN"])
    send(connection, "SELECT", STRONG.index(request["kind"]))
    halves = (f"{key}/left", f"{key}/right")
    match request["op"]:
        case "get" if request["kind"] == "pair":
            return [0 if isinstance(value, Null) else int(value) for value in send(connection, "MGET", *halves)]
        case _ if request["kind"] == "pair":
            send(connection, "MULTI")
            for half in halves:
                send(connection, "INCR", half)
            return send(connection, "EXEC")
        case "add":
            return [send(connection, "INCR", key)]
        case "lease":
            if not send(connection, "SET", key, request["value"], "NX", "EX", request["ttl"]):
                raise RefusedError("conflict: the lock is held")
        case "put":
            send(connection, "SET", key, request["text"])
        case "delete":
            send(connection, "DEL", key)
        case "get":
            value = send(connection, "GET", key)
            return [int(value.split()[0])] if value else []
    return []


def answer(request):
    reply = {"id": request["id"]}
    try:
        with Connection(int(sys.argv[1])) as connection:
            reply["found"] = execute(connection, request)
    except RefusedError as error:
        reply |= {"error": str(error), "doubt": str(error).startswith("INDOUBT")}
    except Exception as error:
        reply |= {"error": f"exception: {error!r}", "doubt": True}
    os.write(sys.stdout.fileno(), json.dumps(reply).encode() + b"\n")


with ThreadPoolExecutor(16) as pool:
    for line in sys.stdin:
        pool.submit(answer, json.loads(line))
