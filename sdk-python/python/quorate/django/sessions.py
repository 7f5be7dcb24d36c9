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

from quorate import ConflictError
from quorate._adapter import (
    LOGGED_OUT,
    MISS,
    Fields,
    Storage,
    is_over,
    session_fields,
    sibling_logout_expiry,
    storage,
    stored_key,
)
from quorate._session_merge import SessionMerger

__all__ = ["SessionStore"]


class SessionStore(SessionBase):
    """Keeps signed sessions in the bucket in the URL's path, or in `django-sessions`.

    The bucket is strong, unless `SESSION_QUORATE_CONFLICT_RULE` is `siblings`.

    Without `SESSION_QUORATE_URL`, it uses the cluster of `quorate.from_env`. Saving a session that another request has
    deleted raises `UpdateError`. Of concurrent saves one wins whole, and a removed field stays removed. The base class
    provides the async methods.
    """

    # Members of the base class that every engine uses, but that django-stubs omits or declares read-only.
    _session_key: Any  # pyright: ignore[reportIncompatibleMethodOverride]
    _get_session: Any
    _get_new_session_key: Any

    _loaded: bytes | None = None
    """The session as this request has last read or saved it."""

    def exists(self, session_key: str | None) -> bool:
        return session_key is not None and _storage().load(_key(session_key), self._decode) is not MISS

    def load(self) -> dict[str, Any]:
        found = None if self.session_key is None else _storage().get(_key(self.session_key))
        fields: Fields = _storage().decoded(found, self._decode)
        if found is None or fields is MISS:
            self._session_key = None
            return {}
        self._loaded = found.value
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
        key, value = _key(self.session_key), self.encode(data).encode()
        if must_create:
            if not _storage().add(key, value, self.get_expiry_age(), self._decode):
                raise CreateError
        elif not self._replace(key, value):
            raise UpdateError
        self._loaded = value

    def delete(self, session_key: str | None = None) -> None:
        if not (name := session_key or self.session_key):
            return
        bucket, key = _storage().bucket, _key(name)
        if _storage().rule == "strong":
            bucket.delete(key)
        else:
            bucket.put(key, LOGGED_OUT, **sibling_logout_expiry(bucket.get(key)))

    @classmethod
    def clear_expired(cls) -> None:
        """Does nothing, because sessions expire by themselves."""

    def _replace(self, key: bytes, own: bytes) -> bool:
        """Saves the session unless it has been deleted, and returns whether it still existed."""
        while (found := _storage().get(key)) is not None:
            value, ttl = own, self.get_expiry_age()
            stored = MISS if found.value == self._loaded else _storage().decoded(found, self._decode)
            if self._loaded is not None and stored is not MISS:
                merger = SessionMerger(None, self.serializer().dumps)
                fields, _ = merger.merge(self._decode(self._loaded), self._decode(own), [stored])
                value, ttl = self.encode(fields).encode(), self.get_expiry_age(expiry=fields.get("_session_expiry"))
            if is_over(ttl):
                return _storage().delete(key)
            with suppress(ConflictError):
                _storage().bucket.put(key, value, context=found.context, ttl=ttl)
                return True
        return False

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
