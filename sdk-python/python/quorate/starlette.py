"""A session store for Starlette and FastAPI, through starsessions. Install it with `quorate[starlette]`.

app.add_middleware(SessionMiddleware, store=SessionStore("quorate://127.0.0.1:7601"), lifetime=3600)
"""

from __future__ import annotations

import inspect
import json
import logging
from collections.abc import Iterable
from contextvars import ContextVar
from datetime import timedelta
from types import FrameType
from typing import cast
from weakref import WeakKeyDictionary

import starsessions

from quorate import AsyncBucket, AsyncClient, connect_async
from quorate._adapter import (
    LOGGED_OUT,
    LOGGED_OUT_SECONDS,
    MISS,
    Decoder,
    Fields,
    LoggedOut,
    SessionRule,
    check_session_rule,
    latest,
    level_for,
    session_fields,
    sibling_logout_expiry,
    stored_key,
)
from quorate._session_merge import SessionMerger

__all__ = ["SessionStore"]

_BUCKET = "starlette-sessions"

_METADATA = "__metadata__"
"""The field that starsessions adds to every session."""

_loaded: ContextVar[tuple[str, bytes] | None] = ContextVar("quorate.starlette.loaded", default=None)
"""The ID and the data that the current request has read. starsessions does not pass them on to `write`."""

_loaded_by_handler: WeakKeyDictionary[object, tuple[str, bytes] | None] = WeakKeyDictionary()
"""The same, for a request that reads in another task than it writes, as it does behind `@app.middleware`."""


class SessionStore(starsessions.SessionStore):
    """Keeps sessions in a bucket with `conflict_rule`, which it creates and claims on first use.

    `db` is a client or a URL. The default bucket is the one in the URL's path, or `starlette-sessions`. `idle_ttl` is
    how long a session without a lifetime is kept after its last request.

    Of concurrent saves, one wins whole, and a removed field stays removed. With `identity_fields`, the fields that say
    who is logged in, the changes of one user are merged instead.

    A value that `serializer` cannot decode is a miss. The default is the middleware's serializer, which the store can
    find only if nothing wraps or overrides `read`.
    """

    def __init__(
        self,
        db: AsyncClient | str,
        *,
        bucket: str | None = None,
        idle_ttl: float | timedelta = timedelta(days=30),
        conflict_rule: SessionRule = "strong",
        identity_fields: Iterable[str] | None = None,
        serializer: starsessions.Serializer | None = None,
    ) -> None:
        check_session_rule(conflict_rule)
        self._rule: SessionRule = conflict_rule
        if isinstance(db, str):
            db = connect_async(db, lazy=True)
        if bucket is None and db.name != "default":
            bucket = db.name
        self._db, self._name, self._idle_ttl = db, bucket or _BUCKET, idle_ttl
        self._exists = False
        self._decoder = Decoder(self._name)
        self._merger = SessionMerger(identity_fields, json.dumps)
        self._serializer, self._has_warned = serializer, False

    async def read(self, session_id: str, lifetime: int) -> bytes:
        handler = _calling_handler(inspect.currentframe())
        serializer: starsessions.Serializer | None = self._serializer or getattr(handler, "serializer", None)
        found = await (await self._bucket()).get(_key(session_id))
        data = b"" if found is None else found.value
        if data and serializer and self._decoder(data, lambda it: _check_session(serializer.deserialize(it))) is MISS:
            data = b""
        if data and not (serializer or self._has_warned or _fields(data)):
            self._has_warned = True
            message = "cannot check the sessions in the bucket %s; pass serializer= to make undecodable ones misses"
            logging.getLogger("quorate.cache").warning(message, self._name)
        _remember(handler, (session_id, data))
        return data

    async def write(self, session_id: str, data: bytes, lifetime: int, ttl: int) -> str:
        """Saves a session and returns its ID. If it was removed meanwhile, returns a new ID without the old fields."""
        handler = _calling_handler(inspect.currentframe())
        last = _loaded.get() if handler is None else _loaded_by_handler.get(handler, _loaded.get())
        loaded = last[1] if last and last[0] == session_id else None
        if loaded == b"":
            # The request began without data, so this is a new session, and must not have an ID that the browser chose.
            session_id = starsessions.generate_session_id()
        seconds = max(ttl, 1) if lifetime else self._idle_ttl
        bucket = await self._bucket()
        try:
            await bucket.update(
                _key(session_id), lambda stored: _merge(self._merger, loaded, data, stored), ttl=seconds
            )
            if loaded:
                _remember(handler, (session_id, data))
        except LoggedOut:
            # starsessions also removes a session whose last flash message was shown. That must not discard a login.
            session_id, before = starsessions.generate_session_id(), _fields(loaded)
            added = {name: value for name, value in _fields(data).items() if name not in before or name == _METADATA}
            if before and self._merger.is_anonymous(_without_metadata(before)) and added.keys() - {_METADATA}:
                await bucket.put(_key(session_id), json.dumps(added), ttl=seconds)
            else:
                await bucket.put(_key(session_id), LOGGED_OUT, ttl=LOGGED_OUT_SECONDS)
            # The request still has the old fields, and may save again under the new ID.
            _remember(handler, (session_id, loaded) if loaded else None)
        return session_id

    async def remove(self, session_id: str) -> None:
        bucket, key = await self._bucket(), _key(session_id)
        if self._rule == "strong":
            await bucket.put(key, LOGGED_OUT, ttl=LOGGED_OUT_SECONDS)
        else:
            await bucket.put(key, LOGGED_OUT, **sibling_logout_expiry(await bucket.get(key)))

    async def _bucket(self) -> AsyncBucket:
        if not self._exists:
            calls = self._db.bucket(self._name)._calls  # pyright: ignore[reportPrivateUsage]
            await self._db._ended(calls.claim_bucket(self._rule, None, None, None, None))  # pyright: ignore[reportPrivateUsage]
            self._exists = True
        return self._db.bucket(self._name, level=level_for(self._db, self._rule), resolver=latest)


def _calling_handler(frame: FrameType | None) -> object | None:
    """The request's `SessionHandler`. A wrapper may transform the data, so only a direct call counts."""
    caller = frame.f_back if frame else None
    if caller is None or caller.f_globals.get("__name__") != "starsessions.session":
        return None
    return caller.f_locals.get("self")


def _remember(handler: object | None, loaded: tuple[str, bytes] | None) -> None:
    _loaded.set(loaded)
    if handler is not None:
        _loaded_by_handler[handler] = loaded


def _check_session(value: object) -> None:
    metadata = session_fields(session_fields(value).get(_METADATA, {}))
    if not all(isinstance(metadata.get(name, 0), int | float) for name in ("created", "lifetime")):
        raise TypeError("the times of a session must be numbers")


def _merge(merger: SessionMerger, loaded: bytes | None, data: bytes, stored: list[bytes]) -> bytes:
    if LOGGED_OUT in stored:
        raise LoggedOut
    if stored in ([], [loaded]) or not ((before := _fields(loaded)) and (own := _fields(data))):
        return data
    versions = [_without_metadata(it) for it in map(_fields, stored) if it]
    merged, _ = merger.merge(_without_metadata(before), _without_metadata(own), versions)
    return json.dumps(merged | {_METADATA: own[_METADATA]}).encode()


def _without_metadata(fields: Fields) -> Fields:
    """Every request changes the metadata, which says nothing about the user."""
    return {name: value for name, value in fields.items() if name != _METADATA}


def _fields(data: bytes | None) -> Fields:
    """Empty if the application's serializer does not write the session as a JSON object."""
    try:
        fields = json.loads(data or b"")
    except ValueError:
        return {}
    return cast("Fields", fields) if isinstance(fields, dict) and _METADATA in fields else {}


def _key(session_id: str) -> bytes:
    # The prefix keeps a cookie from naming other keys in a shared bucket.
    return stored_key(f"session:{session_id}")
