"""A session store for Starlette and FastAPI, through starsessions. Install it with `quorate[starlette]`.

app.add_middleware(SessionMiddleware, store=SessionStore("quorate://127.0.0.1:7601"), lifetime=3600)
"""

from __future__ import annotations

from contextvars import ContextVar
from datetime import timedelta

import starsessions

from quorate import AsyncBucket, AsyncClient, connect_async
from quorate._adapter import LOGGED_OUT, LOGGED_OUT_SECONDS, LoggedOut, stored_key, unless_logged_out

__all__ = ["SessionStore"]

_BUCKET = "starlette-sessions"

_unknown_id: ContextVar[str | None] = ContextVar("quorate.starlette.unknown_id", default=None)
"""The session ID for which the current request found no session. starsessions does not pass that on to `write`."""


class SessionStore(starsessions.SessionStore):
    """Keeps sessions in a strong bucket, which it creates on first use.

    `db` is a client or a URL. The default bucket is the one in the URL's path, or `starlette-sessions`. `idle_ttl` is
    how long a session without a lifetime is kept after its last request.
    """

    def __init__(
        self, db: AsyncClient | str, *, bucket: str | None = None, idle_ttl: float | timedelta = timedelta(days=30)
    ) -> None:
        if isinstance(db, str):
            db = connect_async(db, lazy=True)
        if bucket is None and db.name != "default":
            bucket = db.name
        self._db, self._name, self._idle_ttl = db, bucket or _BUCKET, idle_ttl
        self._exists = False

    async def read(self, session_id: str, lifetime: int) -> bytes:
        found = await (await self._bucket()).get(_key(session_id))
        data = b"" if found is None else found.value
        _unknown_id.set(None if data else session_id)
        return data

    async def write(self, session_id: str, data: bytes, lifetime: int, ttl: int) -> str:
        """Saves a session and returns its ID. If it was removed meanwhile, returns a new ID that has no data."""
        if _unknown_id.get() == session_id:
            # The request began without data, so this is a new session, and must not have an ID that the browser chose.
            session_id = starsessions.generate_session_id()
        seconds = max(ttl, 1) if lifetime else self._idle_ttl
        try:
            await (await self._bucket()).update(_key(session_id), unless_logged_out(data), ttl=seconds)
        except LoggedOut:
            return starsessions.generate_session_id()
        return session_id

    async def remove(self, session_id: str) -> None:
        await (await self._bucket()).put(_key(session_id), LOGGED_OUT, ttl=LOGGED_OUT_SECONDS)

    async def _bucket(self) -> AsyncBucket:
        if not self._exists:
            await self._db.ensure_bucket(self._name, conflict_rule="strong")
            self._exists = True
        return self._db.bucket(self._name)


def _key(session_id: str) -> bytes:
    # The prefix keeps a cookie from naming other keys in a shared bucket.
    return stored_key(f"session:{session_id}")
