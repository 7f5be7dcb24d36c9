"""A session engine for Django. Install it with `quorate[django]`.

SESSION_ENGINE = "quorate.django.sessions"
SESSION_QUORATE_URL = "quorate://127.0.0.1:7601"
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from django.conf import settings
from django.contrib.sessions.backends.base import CreateError, SessionBase, UpdateError
from django.core import signing

from quorate._adapter import LOGGED_OUT, MISS, Fields, Storage, session_fields, sibling_logout_ttl, storage, stored_key

__all__ = ["SessionStore"]


class SessionStore(SessionBase):
    """Keeps signed sessions in the bucket in the URL's path, or in `django-sessions`.

    The bucket is strong, unless `SESSION_QUORATE_CONFLICT_RULE` is `siblings`.

    Without `SESSION_QUORATE_URL`, it uses the cluster of `quorate.from_env`. Saving a session that another request has
    deleted raises `UpdateError`. The base class provides the async methods.
    """

    # Members of the base class that every engine uses, but that django-stubs omits or declares read-only.
    _session_key: Any  # pyright: ignore[reportIncompatibleMethodOverride]
    _get_session: Any
    _get_new_session_key: Any

    def exists(self, session_key: str | None) -> bool:
        return session_key is not None and _storage().load(_key(session_key), self._decode) is not MISS

    def load(self) -> dict[str, Any]:
        fields: Fields = MISS if self.session_key is None else _storage().load(_key(self.session_key), self._decode)
        if fields is MISS:
            self._session_key = None
            return {}
        return fields

    def create(self) -> None:
        while True:
            self._session_key = self._get_new_session_key()
            with suppress(CreateError):
                self.save(must_create=True)
                self.modified = True
                return

    def save(self, must_create: bool = False) -> None:
        # Loading comes first, because it discards the key of a session that does not exist.
        data = self._get_session(no_load=must_create)
        if self.session_key is None:
            self.create()
            return
        key, value, ttl = _key(self.session_key), self.encode(data).encode(), self.get_expiry_age()
        if must_create:
            if not _storage().add(key, value, ttl, self._decode):
                raise CreateError
        elif not _storage().replace(key, value, ttl):
            raise UpdateError

    def delete(self, session_key: str | None = None) -> None:
        if not (name := session_key or self.session_key):
            return
        bucket, key = _storage().bucket, _key(name)
        if _storage().rule == "strong":
            bucket.delete(key)
        else:
            bucket.put(key, LOGGED_OUT, ttl=sibling_logout_ttl(bucket.get(key)))

    @classmethod
    def clear_expired(cls) -> None:
        """Does nothing, because sessions expire by themselves."""

    def _decode(self, data: bytes) -> Fields:
        if type(self).decode is not SessionBase.decode:
            return session_fields(self.decode(data.decode()))
        # The inherited `decode` would log every failure, and return what looks like an empty session.
        return session_fields(signing.loads(data.decode(), salt=self.key_salt, serializer=self.serializer))


def _storage() -> Storage:
    rule: Any = getattr(settings, "SESSION_QUORATE_CONFLICT_RULE", "strong")
    return storage(getattr(settings, "SESSION_QUORATE_URL", None), "django-sessions", rule)


def _key(session_key: str) -> bytes:
    # The prefix keeps a cookie from naming other keys in a shared bucket.
    return stored_key(f"session:{session_key}")
