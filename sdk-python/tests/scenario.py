"""The scenarios that every client must pass (`tests/clients/scenarios/` of the repository), as the Python clients run them: an interpreter
of their small language. Rust's and Node's stand in their tests; all read the same file and must come to the same results.

A step that is not understood fails: a scenario with a slip of the pen shall not pass.
"""

from __future__ import annotations

import asyncio
import dataclasses
import functools
import json
import time
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import pattern
from world import World

import quorate

UNTIL_SECONDS = 60
UNTIL_PAUSE_SECONDS = 0.02
"""How long a step with `until` is repeated, and the pause between."""

STEP_FIELDS = {"do", "client", "bucket", "group", "session", "max_staleness_ms", "times", "until", "within_ms", "expect", "save", "why"}
CALL_FIELDS = {"level", "r", "w", "n", "timeout_ms"}
READ, WRITE = ("level", "r", "n", "timeout"), ("level", "w", "n", "timeout")
SCAN = ("values", "prefix", "after", "limit")
ACTION_OPTIONS = ("by", "minimum", "maximum", "context", "if_absent", "absent", "ttl")
LIST = (*SCAN, "start", "end", "reverse")
CALLS: dict[str, tuple[set[str], tuple[str, ...]]] = {
    "get": ({"key", "single", "renew_ms"}, (*READ, "renew")),
    "get_value": ({"key", "codec"}, READ),
    "touch": ({"key", "ttl_ms"}, ("ttl", "timeout")),
    "expire": ({"key", "ttl_ms"}, ("timeout",)),
    "counter": ({"key", "call", "by", "ttl_ms", "idempotency_key"}, ("by", "ttl", "idempotency_key", "level", "timeout")),
    "set": ({"key", "call", "members", "ttl_ms", "idempotency_key"}, ("ttl", "idempotency_key", "level", "timeout")),
    "map": ({"key", "call", "field", "fields", "value", "by", "count", "changes", "ttl_ms", "idempotency_key"}, ("by", "count", "ttl", "idempotency_key", "level", "timeout")),
    "list": ({*LIST}, (*LIST, "level", "r", "timeout")),
    "iterate": ({"reverse", "values", "page_size"}, ("reverse", "values", "page_size", "level", "timeout")),
    "index": (
        {"name", "call", "equal", "start", "end", "reverse", "limit", "after", "page_size"},
        ("reverse", "limit", "after", "page_size", "level", "timeout"),
    ),
    "indexes": (set(), ()),
    "drop_index": ({"name"}, ()),
    "count": (set(), ("level", "timeout")),
    "trim": ({"keep_last"}, ("keep_last", "level", "timeout")),
    "clear": (set(), ("level", "timeout")),
    "ranking": (
        {"key", "call", "member", "by", "score", "count", "limit", "after", "expires_at_ms", "idempotency_key"},
        ("member", "by", "score", "count", "limit", "after", "expires_at", "idempotency_key", "level", "timeout"),
    ),
    "ensure_bucket": (
        {"conflict_rule", "max_bytes", "when_full", "compression", "feed", "deletion_protection", "indexes", "group_indexes"},
        ("conflict_rule", "level", "max_bytes", "when_full", "compression", "feed", "deletion_protection", "indexes", "group_indexes"),
    ),
    "buckets": (set(), ()),
    "empty_bucket": (set(), ()),
    "drop_bucket": (set(), ()),
    "lookup": ({"key"}, READ),
    "exists": ({"key"}, READ),
    "explain": ({"key"}, ()),
    "put": ({"key", "value", "codec", "context", "ttl_ms", "expires_at_ms"}, (*WRITE, "context", "ttl", "expires_at")),
    "delete": ({"key", "context"}, (*WRITE, "context")),
    "update": ({"key", "add", "action", "ttl_ms"}, ("level", "r", "w", "n", "timeout", "ttl")),
    "increment": ({"key", "by", "minimum", "maximum", "ttl_ms", "idempotency_key"}, ("by", "minimum", "maximum", "ttl", "idempotency_key")),
    "transaction": ({"actions", "idempotency_key"}, ()),
    "compare_and_set": ({"key", "expected", "value"}, ()),
    "lock": ({"key", "ttl_ms", "wait_ms", "holder", "auto_renew"}, ("ttl", "wait", "holder", "auto_renew")),
    "wait_lost": ({"lock"}, ()),
    "renew": ({"lock"}, ()),
    "release": ({"lock"}, ()),
    "get_many": ({"keys", "return_errors"}, (*READ, "return_errors")),
    "put_many": ({"entries", "ttl_ms", "return_errors"}, (*WRITE, "ttl", "return_errors")),
    "delete_many": ({"keys", "return_errors"}, (*WRITE, "return_errors")),
    "scan": ({*SCAN, "segment"}, (*READ, *SCAN, "segment")),
    "scan_all": ({*SCAN, "segment"}, (*READ, *SCAN, "segment")),
    "watch": ({"prefix", "segment", "since", "resync", "close"}, ()),
    "watch_all": ({"prefix", "segment", "since", "resync", "close"}, ()),
    "feed": ({"since", "existing", "segment"}, ()),
    "changes": ({"watch", "key", "count"}, ()),
    "connect": ({"settings"}, ()),
    "ring": (set(), ()),
    "stats": (set(), ()),
    "ping": (set(), ()),
    "close": (set(), ()),
}
"""The fields of each call's step besides those of all, and the options that its method takes."""

SETTINGS = {"endpoints", "url", "lazy", "level", "attempts", "fail_fast", "background", "in_flight", "waiting", "zone", "max_nodes", "failover_quorum"}
SETTINGS_IN_MS = {"timeout_ms", "attempt_timeout_ms", "connect_timeout_ms", "idle_timeout_ms"}


class Slip(Exception):
    """A step had an unexpected result, or is invalid."""


class Scenario:
    """A scenario that is run by the blocking clients (each call in a thread of its own) or by those for asyncio."""

    def __init__(self, scenario: dict[str, Any], bucket: str, world: World, *, blocking: bool) -> None:
        self._steps, self._settings = scenario["steps"], scenario.get("connect", {})
        self._bucket, self._world, self._blocking = bucket, world, blocking
        self._clients: dict[str, Any] = {}
        self._contexts = {"EMPTY": quorate.Context.EMPTY, "ABSENT": quorate.Context.ABSENT}
        self._cursors: dict[str, str] = {}
        self._locks: dict[str, Any] = {}
        self._watches: dict[str, Any] = {}
        self._sessions: dict[str, quorate.Session] = {}

    async def play(self) -> dict[str, Any]:
        """Runs it. Returns the result of its last step."""
        try:
            return await self._play(self._steps)
        finally:
            for client in self._clients.values():
                await self._called(client.close)

    async def _play(self, steps: list[dict[str, Any]]) -> dict[str, Any]:
        last: dict[str, Any] = {"is": "nothing"}
        for at, step in enumerate(steps, 1):
            for turn in range(step.get("times", 1)):
                try:
                    last = await self._step(self._filled(step, turn))
                except Slip as slip:
                    raise Slip(f"step {at} ({step.get('do')}): {slip}") from None
        return last

    async def _step(self, step: dict[str, Any]) -> dict[str, Any]:
        """Runs a step until its result is as expected: once, unless it has `until`."""
        end = time.monotonic() + UNTIL_SECONDS
        while True:
            began = time.monotonic()
            result = await self._once(step)
            took_ms = (time.monotonic() - began) * 1000
            slip = pattern.mismatch(step.get("expect", {"is": {"$not": "error"}}), result, "result")
            if slip is None and took_ms > step.get("within_ms", float("inf")):
                raise Slip(f"within_ms: {took_ms:.0f} ms")
            if slip is None:
                return result
            if not step.get("until") or time.monotonic() > end:
                raise Slip(f"{slip}, in {json.dumps(result)}" if result["is"] == "error" else slip)
            await asyncio.sleep(UNTIL_PAUSE_SECONDS)

    async def _once(self, step: dict[str, Any]) -> dict[str, Any]:
        """Runs a step once. An error of the client is a result, too."""
        match step.get("do"):
            case "world":
                self._check(step, {"ask"})
                answer = await asyncio.to_thread(self._world.ask, step["ask"])
                return {**answer, "is": "error" if "error" in answer else "answer"}
            case "sleep":
                self._check(step, {"ms"})
                await asyncio.sleep(step["ms"] / 1000)
                return {"is": "slept"}
            case "together":
                self._check(step, {"branches"})
                return {"is": "together", "items": await asyncio.gather(*map(self._play, step["branches"]))}
            case "context":
                self._check(step, {"text", "bytes", "of"})
                make: Callable[[], Any] = lambda: self._context(step)  # noqa: E731
            case "session":
                self._check(step, {"of", "text"})
                return self._resume_session(step)
            case str(name) if name in CALLS:
                self._check(step, CALLS[name][0] | CALL_FIELDS)
                make = lambda: self._call(name, step)  # noqa: E731
            case unknown:
                raise Slip(f"no step is called {unknown}")
        try:
            made = await make()
        except quorate.QuorateError as error:
            return pattern.shown(error)
        self._save(step, getattr(made, "context", made))
        try:
            return pattern.shown(made.value) if step.get("single") else pattern.shown(made)
        except quorate.SiblingsError as error:
            return pattern.shown(error)

    async def _call(self, name: str, step: dict[str, Any]) -> Any:
        client = await self._client(step)
        if name == "connect":
            return pattern.Done("connected")
        if name == "ring":
            return client.ring
        if name == "close":
            await self._called(client.close)
            return pattern.Done("closed")
        if name in ("renew", "release", "wait_lost"):
            if step["lock"] not in self._locks:
                raise Slip(f"no lock was saved as {step['lock']}")
            is_lost = await self._called(getattr(self._locks[step["lock"]], name))
            return pattern.Done("renewed" if name == "renew" else "lost" if is_lost else "released")
        if name == "transaction":
            return await self._commit(client, step)
        if name == "changes":
            return await self._changes(step)
        about = client if name in ("scan_all", "watch_all", "stats", "ping") else self._bucket_of(step, client)
        if name == "feed":
            return await self._feed(about, step)
        if name in ("watch", "watch_all"):
            prefix = pattern.data(step["prefix"]) if "prefix" in step else None
            since = self._watches[step["since"]].token if "since" in step else None
            watch = getattr(about, name)(prefix, segment=step.get("segment"), since=since, resync="resync" in step)
            self._watches[step["save"]] = watch
            await self._called(watch.start)
            if "close" in step:
                await self._called(watch.close)
            return pattern.Done("watching")
        options = {option: self._option(option, step) for option in CALLS[name][1]}
        given = {option: value for option, value in options.items() if value is not None}
        if name in ("ensure_bucket", "buckets", "empty_bucket", "drop_bucket"):
            return await self._manage(name, client, about.name, given)
        method, arguments = getattr(about, name), self._arguments(name, step)
        if name in ("counter", "set", "map", "ranking"):
            expiry = {"expires_at": given.pop("expires_at")} if "expires_at" in given else {}
            return await self._datatype(method(*arguments, **expiry), step, given)
        if name == "index":
            return await self._query(method(*arguments), step, given)
        if name == "indexes":
            listed = await self._called(method)
            return pattern.Value([{**dataclasses.asdict(info), "fields": list(info.fields)} for info in listed])
        if name == "drop_index":
            await self._called(method, *arguments)
            return pattern.Done("done")
        if name == "iterate":
            return quorate.Page(await self._collected(method, **given), None)
        if name == "get_value":
            return pattern.Value(await self._called(method, *arguments, **given))
        if name not in ("scan", "scan_all"):
            return await self._called(method, *arguments, **given)
        return pattern.Scan(await self._collected(method, **given))

    async def _commit(self, client: Any, step: dict[str, Any]) -> pattern.Done:
        transaction = client.transaction(idempotency_key=step.get("idempotency_key"))
        for action in step["actions"]:
            self._check(action, {"call", "key", "value", "ttl_ms", *ACTION_OPTIONS} - {"ttl"})
            arguments = [pattern.data(action[field]) for field in ("key", "value") if field in action]
            options = {option: self._option(option, action) for option in ACTION_OPTIONS}
            given = {option: value for option, value in options.items() if value is not None}
            getattr(transaction, action["call"])(self._bucket_of(action, client), *arguments, **given)
        await self._called(transaction.commit, level=step.get("level"), timeout=self._option("timeout", step))
        return pattern.Done("done")

    async def _query(self, index: Any, step: dict[str, Any], options: dict[str, Any]) -> Any:
        if not hasattr(index, step["call"]):
            raise Slip(f"an index has no method {step['call']}")
        method, equal = getattr(index, step["call"]), step.get("equal", ())
        options = {**options, "start": step.get("start"), "end": step.get("end")}
        if step["call"] == "iterate":
            return quorate.Page(await self._collected(method, *equal, **options), None)
        return await self._called(method, *equal, **options)

    async def _datatype(self, handle: Any, step: dict[str, Any], options: dict[str, Any]) -> Any:
        if not hasattr(handle, step["call"]):
            raise Slip(f"a {step['do']} has no method {step['call']}")
        arguments = [step[field] for field in ("field", "value") if field in step]
        arguments += [*step.get("members", ()), *step.get("fields", ())]
        result = await self._called(getattr(handle, step["call"]), *arguments, **options, **step.get("changes", {}))
        match step["do"], step["call"]:
            case ("counter", "get") | ("ranking", "score" | "set_best" | "rank" | "count" | "clear"):
                return pattern.Value(result)
            case "set", "get":
                return pattern.Value(sorted(result))
            case "map", "get":
                return pattern.Value([[name, result[name]] for name in sorted(result)])
            case "map", "top":
                return pattern.Value([list(pair) for pair in result])
            case _:
                return result

    async def _manage(self, name: str, client: Any, bucket: str, options: dict[str, Any]) -> Any:
        if name == "buckets":
            rules = {info.name: info.conflict_rule for info in await self._called(client.buckets)}
            return pattern.Value(rules.get(bucket))
        result = await self._called(getattr(client, name), bucket, **options)
        return pattern.Value(result) if name == "empty_bucket" else pattern.Done("done")

    def _bucket_of(self, step: dict[str, Any], client: Any) -> Any:
        options: dict[str, Any] = {}
        if "session" in step:
            options["session"] = self._sessions.setdefault(step["session"], quorate.Session())
        if "max_staleness_ms" in step:
            options["max_staleness"] = step["max_staleness_ms"] / 1000
        if "codec" in step:
            options["codec"] = getattr(quorate.codecs, step["codec"])
        bucket = client.bucket(step.get("bucket", self._bucket), **options)
        return bucket.group(pattern.data(step["group"])) if "group" in step else bucket

    def _resume_session(self, step: dict[str, Any]) -> dict[str, Any]:
        """Goes on with a session by its token, or by a text."""
        token = self._sessions[step["of"]].token if "of" in step else step["text"]
        try:
            self._sessions[step.get("save", "")] = quorate.Session(token)
        except quorate.QuorateError as error:
            return pattern.shown(error)
        return {"is": "session", "short": len(token) < 100}

    async def _feed(self, bucket: Any, step: dict[str, Any]) -> pattern.Value:
        since = step.get("since", "")
        feed = bucket.changes(self._cursors.get(since, since), existing=step.get("existing", True), segment=step.get("segment"))
        seen: dict[str, Any] = {"kinds": [], "keys": {}}
        while "caught_up" not in seen["kinds"]:
            event = await (asyncio.to_thread(next, feed) if self._blocking else anext(feed))
            seen["kinds"].append(event.kind)
            if event.key:
                name = b"/".join([event.group or b"", event.key]).decode()
                seen["keys"][name] = event.content or (event.value and event.value.decode())
        await self._called(feed.close)
        self._cursors[step.get("save", "unsaved")] = feed.token
        return pattern.Value(seen)

    async def _changes(self, step: dict[str, Any]) -> pattern.Changes:
        """The next changes that a saved watch shows, of one key if the step names it."""
        watch, key = self._watches[step["watch"]], pattern.to_bytes(step["key"]) if "key" in step else None
        changes: list[quorate.Change] = []
        while len(changes) < step.get("count", 1):
            change = await (asyncio.to_thread(next, watch) if self._blocking else anext(watch))
            changes += [change] if key in (None, change.key) else []
        return pattern.Changes(changes)

    def _arguments(self, name: str, step: dict[str, Any]) -> list[Any]:
        match name:
            case "put":
                return [pattern.data(step["key"]), step["value"] if "codec" in step else pattern.data(step["value"])]
            case "index" | "drop_index":
                return [step["name"]]
            case "expire":
                return [pattern.data(step["key"]), self._option("ttl", step)]
            case "compare_and_set":
                return [pattern.data(step[field]) for field in ("key", "expected", "value")]
            case "update" if "action" in step:

                def act(_: object) -> quorate.UpdateAction:
                    return quorate.UpdateAction(step["action"])

                return [pattern.data(step["key"]), act]
            case "update":
                return [pattern.data(step["key"]), functools.partial(pattern.union, step["add"])]
            case "get_many" | "delete_many":
                return [[pattern.data(key) for key in step["keys"]]]
            case "put_many":
                return [[(pattern.data(key), pattern.data(value)) for key, value in step["entries"]]]
            case _:
                return [pattern.data(step["key"])] if "key" in step else []

    def _option(self, option: str, step: dict[str, Any]) -> Any:
        if option == "context":
            return self._saved(step["context"]) if "context" in step else None
        if option in ("prefix", "start", "end") and option in step:
            return pattern.data(step[option])
        if option == "after" and option in step:
            if step[option] not in self._cursors:
                raise Slip(f"no cursor was saved as {step[option]}")
            return self._cursors[step[option]]
        if option == "expires_at" and "expires_at_ms" in step:
            return datetime.fromtimestamp(step["expires_at_ms"] / 1000, UTC)
        milliseconds = step.get(f"{option}_ms")
        return step.get(option) if milliseconds is None else milliseconds / 1000

    async def _client(self, step: dict[str, Any]) -> Any:
        """The client that a step names; connected when it is named for the first time."""
        name = step.get("client", "a")
        if name not in self._clients:
            settings = step.get("settings", self._settings)
            for unknown in settings.keys() - SETTINGS - SETTINGS_IN_MS:
                raise Slip(f"no setting is called {unknown}")
            options = {key.removesuffix("_ms"): value / 1000 if key in SETTINGS_IN_MS else value for key, value in settings.items()}
            endpoints = options.pop("endpoints", self._world.regions.get(name, self._world.endpoints))
            if "url" in options:
                endpoints = options.pop("url").replace("{endpoints}", endpoints)
            connect = quorate.connect if self._blocking else quorate.connect_async
            self._clients[name] = await self._called(connect, endpoints, **options)
        return self._clients[name]

    async def _context(self, step: dict[str, Any]) -> quorate.Context:
        if "bytes" in step:
            return quorate.Context.from_bytes(pattern.to_bytes(step["bytes"]))
        return quorate.Context.parse(step["text"] if "text" in step else str(self._saved(step["of"])))

    async def _called(self, method: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        if self._blocking:
            return await asyncio.to_thread(method, *arguments, **options)
        return await method(*arguments, **options)

    async def _collected(self, method: Callable[..., Any], *arguments: Any, **options: Any) -> list[Any]:
        if self._blocking:
            return await asyncio.to_thread(lambda: list(method(*arguments, **options)))
        return [item async for item in method(*arguments, **options)]

    def _saved(self, name: str) -> quorate.Context:
        if name not in self._contexts:
            raise Slip(f"no context was saved as {name}")
        return self._contexts[name]

    def _save(self, step: dict[str, Any], context: object) -> None:
        if isinstance(context, pattern.Done) or step["do"] == "feed":
            return
        listed: Any = context
        if step["do"] in ("scan", "scan_all") or isinstance(context, (quorate.Page, quorate.RankingPage)):
            cursor = listed.keys and listed.keys[-1].cursor if step["do"] in ("scan", "scan_all") else listed.next
            if "save" in step and cursor:
                self._cursors[step["save"]] = cursor
        elif isinstance(context, (quorate.Lock, quorate.AsyncLock)):
            self._locks[step.get("save", "")] = context
        elif "save" in step:
            if not isinstance(context, quorate.Context):
                raise Slip("there is no context to save")
            self._contexts[step["save"]] = context

    def _check(self, step: dict[str, Any], own: set[str]) -> None:
        for unknown in step.keys() - STEP_FIELDS - own:
            raise Slip(f"the step has no field {unknown}")

    def _filled(self, value: Any, turn: int) -> Any:
        """A step with the number of its turn in place of `{n}` and the scenario's bucket in place of `{bucket}`."""
        if isinstance(value, str):
            return value.replace("{n}", str(turn)).replace("{bucket}", self._bucket)
        several, fields = pattern.as_list(value), pattern.as_fields(value)
        if several is not None:
            return [self._filled(one, turn) for one in several]
        if fields is not None:
            return {name: one if name == "branches" else self._filled(one, turn) for name, one in fields.items()}
        return value
