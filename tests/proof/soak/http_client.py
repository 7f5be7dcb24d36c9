"""The same as client.py, over HTTP and without retries: `http_client.py ADDRESS`."""

import json
import os
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from urllib.parse import quote, urlencode

from checker import HTTP_TIMEOUT_SECONDS


class RequestError(Exception):
    def __init__(self, message, *, maybe_applied):
        super().__init__(message)
        self.maybe_applied = maybe_applied


def send(method, path, body=None, headers=None, **parameters):
    """Returns the response's JSON, or its first line, and its context. Hangs up soon after the timeout."""
    path = path if path.startswith("/") else f"/v1/buckets/{path}"
    query = {name: value for name, value in parameters.items() if value} | {"timeout": f"{HTTP_TIMEOUT_SECONDS}s"}
    common = {"Authorization": f"Bearer {os.environ['QUORATE_TOKEN']}", "Accept": "application/json"}
    try:
        with closing(HTTPConnection(sys.argv[1], timeout=HTTP_TIMEOUT_SECONDS + 0.5)) as connection:
            connection.request(method, f"{path}?{urlencode(query)}", body, common | (headers or {}))
            response = connection.getresponse()
            text = response.read()
    except (OSError, HTTPException) as error:
        raise RequestError(f"connection_lost: {error!r}", maybe_applied=True) from error
    if response.status in (502, 503, 504) and "json" not in response.getheader("Content-Type", ""):
        raise RequestError(f"unavailable: {response.status} from the proxy", maybe_applied=True)
    is_listing = "/indexes/" in path and response.status == 200
    reply = json.loads(text.splitlines()[0] if is_listing else text or "{}")
    if is_listing and "next" not in json.loads(text.splitlines()[-1]):
        raise RequestError(f"unavailable: the listing ends early: {text[-200:]}", maybe_applied=False)
    if response.status >= 400 and (method, response.status) != ("GET", 404):
        raise RequestError(f"{reply['code']}: {reply['detail']}", maybe_applied=reply["maybe_applied"])
    return reply, response.getheader("Quorate-Context")


def numbers(siblings):
    return [re.search(r"\d+", sibling["value"])[0] for sibling in siblings]


def commit(bucket, *actions):
    send("POST", "/v1/transactions", json.dumps([{"bucket": bucket, **action} for action in actions]))


def change_or_check_pair(key, op):
    actions, found = [], []
    for half in (f"{key}/left", f"{key}/right"):
        if op == "add":
            actions.append({"op": "increment", "key": half})
            continue
        reply, context = send("GET", f"pair/keys/{quote(half)}")
        siblings = numbers(reply.get("siblings", ()))
        found.append(int(siblings[0]) if siblings else 0)
        action = {"op": "check"} if op == "get" else {"op": "put", "value": str(found[-1] + 1)}
        condition = {"context": context} if siblings else {"absent" if op == "get" else "if_absent": True}
        actions.append({"key": half, **action, **condition})
    commit("pair", *actions)
    return found


def execute(kind, key, op, level, value, text, ttl):
    route = f"{kind}s" if kind in ("counter", "set", "map") else "keys"
    path = f"{kind}/{route}/{quote(key)}"
    match kind, op:
        case "pair", _:
            return change_or_check_pair(key, op)
        case "order", "put":
            commit(kind, {"op": op, "key": key, "value": text}, {"op": op, "key": f"{key}/receipt", "value": "sent"})
        case "order", "delete":
            commit(kind, {"op": op, "key": key}, {"op": op, "key": f"{key}/receipt"})
        case _, "query":
            reply, _ = send("GET", f"{kind}/indexes/key/keys", equal=json.dumps(key), values="true", level=level)
            return numbers(reply.get("values", ()))
        case "ticket", "add":
            reply, _ = send("POST", f"ticket/increment/{quote(key)}")
            return [reply["number"]]
        case _, "add":
            change = {"counter": {"add": 1}, "set": {"add": [value]}, "map": {"put": {value: text}}}[kind]
            send("POST", path, json.dumps(change), {"Idempotency-Key": value}, level=level)
        case "counter", "get":
            reply, _ = send("GET", path, level=level)
            return [reply["counter"]]
        case "set" | "map", _:
            reply, _ = send("GET", path, level=level)
            members = list(reply[kind])
            if op == "take" and members:
                send("POST", path, json.dumps({"remove": members}), level=level)
            return members
        case _, "put":
            send("PUT", path, text, level=level, ttl=ttl)
        case _, "delete":
            send("DELETE", path, level=level)
        case _:
            reply, context = send("GET", path, level=level)
            if op == "update":
                send("PUT", path, text, {"Quorate-Context": context}, level=level, ttl=ttl)
            return numbers(reply.get("siblings", ()))
    return []


def answer(request):
    reply = {"id": request.pop("id")}
    try:
        reply["found"] = execute(**request)
    except RequestError as error:
        reply |= {"error": str(error), "doubt": error.maybe_applied}
    except Exception as error:
        reply |= {"error": f"exception: {error!r}", "doubt": True}
    os.write(sys.stdout.fileno(), json.dumps(reply).encode() + b"\n")


with ThreadPoolExecutor(16) as pool:
    for line in sys.stdin:
        pool.submit(answer, json.loads(line))
