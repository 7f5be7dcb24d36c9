"""Merges the concurrent changes to a web session, unless they belong to different users.

Frameworks tell a store neither who is logged in nor that a session was cleared, so both are inferred from the fields.
Nothing is added to the stored session, which earlier releases must still be able to read and write.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Any, cast

from quorate._adapter import Fields

_IDENTITY_NAMES = (
    re.compile(
        r"(.*user|(current|auth|loggedin)?(account|admin|customer|member))(id|uuid|pk|name|info)?"
        r"|auth|identity|principal|login|loggedinas|sub|uid"
    ),
    re.compile(r"id|(user)?email"),
    re.compile(r"name|profile|(access|auth|id)token"),
)
"""The usual names of identity fields, without case and separators. Only the first pattern with a match counts."""

_FRAMEWORK_FIELDS = {"_flashes", "__metadata__"}


class SessionMerger:
    """`identity_fields` are the fields that say who is logged in. `None` selects them by their names."""

    def __init__(self, identity_fields: Iterable[str] | None, serialize: Callable[[Any], object]) -> None:
        names = [identity_fields] if isinstance(identity_fields, str) else identity_fields
        self._names = None if names is None else frozenset(names)
        self._serialize = serialize

    def merge(self, loaded: Fields, own: Fields, stored: list[Fields]) -> tuple[Fields, bool]:
        """Returns the session to store, and whether it includes `own`. `stored` has the oldest version first."""
        if len(stored) > 1 and self.identity(loaded) and loaded in stored:
            # An older sibling with another user is not a login: it has already lost to the version that was loaded.
            at = stored.index(loaded)
            stored = [it for it in stored[:at] if not self._logs_in(loaded, it)] + stored[at:]
        versions = self._survivors(loaded, [*stored, own])
        return self._merge_fields(loaded, versions), versions[-1] is own

    def identity(self, fields: Fields) -> Fields:
        """Returns the identity fields, of which an anonymous session has none."""
        if self._names is None:
            return _usual_identity(fields)
        return {name: fields[name] for name in self._names if fields.get(name) is not None}

    def _survivors(self, loaded: Fields, versions: list[Fields]) -> list[Fields]:
        """Selects the versions that may be merged."""
        if self._names is None and not any(map(self.identity, [loaded, *versions])):
            return [it for it in versions if self._looks_cleared(loaded, it)][-1:] or versions
        if self.identity(loaded) and (ends := [it for it in versions if not self._has_user_of(loaded, it)]):
            # An earlier logout stays in effect, provided that the merge leaves no user to inherit its fields.
            merged = self._merge_fields(loaded, ends)
            has_login = any(self._logs_in(loaded, it) for it in [*ends[:-1], merged])
            return ends[-1:] if has_login or self._has_user_of(loaded, merged) else ends
        if self.identity(loaded):
            # Requests of the same user may each add an identity field, as long as they agree.
            merged = self._merge_fields(loaded, versions)
            return [it for it in versions if self._has_user_of(it, merged)]
        last = next((it for it in reversed(versions) if self._logs_in(loaded, it)), loaded)
        return [it for it in versions if self._has_user_of(it, last)]

    def _logs_in(self, loaded: Fields, version: Fields) -> bool:
        return not self._has_user_of(version, loaded)

    def _has_user_of(self, one: Fields, other: Fields) -> bool:
        theirs = self.identity(other)
        return all(self._equal(value, theirs.get(name)) for name, value in self.identity(one).items())

    def _looks_cleared(self, loaded: Fields, version: Fields) -> bool:
        """Without a known identity field, whether every field that could be one has changed."""
        names = [name for name in loaded.keys() - _FRAMEWORK_FIELDS if not isinstance(loaded[name], bool | list | None)]
        return bool(names) and not any(self._equal(loaded[name], version.get(name)) for name in names)

    def _equal(self, one: object, other: object) -> bool:
        # Equal values can have different pickles, and copies of an object can be unequal.
        return self._serialize(one) == self._serialize(other) or (one == other) is True

    def _merge_fields(self, loaded: Fields, versions: list[Fields]) -> Fields:
        """The last change of each field wins, but a removal always does: it may be a logout."""
        merged = dict(loaded)
        for version in versions:
            for name, value in version.items():
                if name not in loaded or self._serialize(value) != self._serialize(loaded[name]):
                    merged[name] = value
        removed = {name for version in versions for name in loaded.keys() - version.keys()}
        return {name: value for name, value in merged.items() if name not in removed}


def _usual_identity(fields: Fields) -> Fields:
    candidates = [name for name, value in fields.items() if not isinstance(value, bool | None)]
    plain = {name: re.sub(r"[\W_]", "", str(name).lower()) for name in candidates}
    for pattern in _IDENTITY_NAMES:
        if names := [name for name in plain if pattern.fullmatch(plain[name])]:
            return {name: _identifying_part(fields[name]) for name in names}
    return {}


def _identifying_part(value: object) -> object:
    """The record of a user can change without becoming another user's."""
    if not isinstance(value, dict):
        return value
    record = cast("Fields", value)
    return (record.get("id"), _usual_identity(record) or record)
