"""Merges the concurrent changes to a web session, unless they belong to different users."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, cast

from quorate._adapter import Fields

_USUAL_NAMES = ("_user_id", "user_id", "userId", "userid", "uid", "sub", "user", "username", "email")
"""The first of these in a session is its identity field, unless the application names its own."""


class SessionMerger:
    """`identity_fields` are the fields that say who is logged in. `None` selects the usual names."""

    def __init__(self, identity_fields: Iterable[str] | None, serialize: Callable[[Any], object]) -> None:
        names = [identity_fields] if isinstance(identity_fields, str) else identity_fields
        self._names = None if names is None else frozenset(names)
        self._serialize = serialize

    def merge(self, loaded: Fields, own: Fields, stored: list[Fields], *, sees_clears: bool) -> tuple[Fields, bool]:
        """Returns the session to store, and whether it includes `own`. `stored` has the oldest version first.

        `sees_clears` means that the caller has checked that none of the versions follows a `session.clear()`.
        """
        if len(stored) > 1 and self.identity(loaded) and loaded in stored:
            # An older sibling with another user is not a login: it has already lost to the version that was loaded.
            at = stored.index(loaded)
            stored = [it for it in stored[:at] if self._has_user_of(it, loaded)] + stored[at:]
        versions = [*stored, own]
        is_blind = not sees_clears and self._names is None and not self.identity(loaded)
        if suspects := [it for it in versions if is_blind and self._may_be_login(loaded, it, versions)]:
            survivors = ([it for it in versions if self.identity(it)] or suspects)[-1:]
        else:
            survivors = self._of_one_user(loaded, versions)
        merged = self._merge_fields(loaded, survivors)
        if len(survivors) < len(versions):
            if suspects or not self._has_user_of(merged, loaded):
                # A new user may neither keep a removed `logged_in` nor lose a removed `needs_second_factor`, so the
                # login gives way. Lists are exempt, because showing flash messages removes one.
                kept = {name for name in self._unchanged(loaded, merged) if not isinstance(loaded[name], list)}
                survivors = [it for it in versions if kept & _revoked(loaded, it)][-1:] or survivors
            merged = self._keep_logouts(loaded, self._merge_fields(loaded, survivors), versions)
        return merged, survivors[-1] is own

    def identity(self, fields: Fields) -> Fields:
        """Returns the identity fields, of which an anonymous session has none."""
        if self._names is None:
            return {name: self._user(fields[name]) for name in _present(fields, _USUAL_NAMES)[:1]}
        return {name: fields[name] for name in _present(fields, self._names)}

    def _user(self, value: object) -> object:
        """By default, the record of a user can change without becoming another user's."""
        return value if self._names is not None else _record_id(value) or value

    def _of_one_user(self, loaded: Fields, versions: list[Fields]) -> list[Fields]:
        """Selects the versions that may be merged, by their identity fields."""
        if ends := [it for it in versions if not self._has_user_of(loaded, it)]:
            # A logout is merged with a later save, provided that this leaves no user to inherit its fields.
            has_user = any(map(self.identity, [*ends[:-1], self._merge_fields(loaded, ends)]))
            return ends[-1:] if has_user else ends
        last = next((it for it in reversed(versions) if not self._has_user_of(it, loaded)), loaded)
        return [it for it in versions if self._has_user_of(it, last)]

    def _has_user_of(self, one: Fields, other: Fields) -> bool:
        return all(self.equal(value, self._user(other.get(name))) for name, value in self.identity(one).items())

    def _may_be_login(self, loaded: Fields, version: Fields, versions: list[Fields]) -> bool:
        """Whether a version swaps one field for another, or replaces a value that could name a user."""
        removed = loaded.keys() - version.keys()
        if version.keys() - loaded.keys() and not all(isinstance(loaded[name], list) for name in removed):
            return True
        others_add = any(it.keys() - loaded.keys() - version.keys() for it in versions)
        for name, value in version.items():
            # Tokens are also replaced without a login.
            if str(name).lower().endswith("token") and not (others_add and name in loaded):
                continue
            rivals = [_possible_user(name, it.get(name)) for it in ([loaded] if loaded.get(name) else versions)]
            if (user := _possible_user(name, value)) and any(it and not self.equal(it, user) for it in rivals):
                return True
        return False

    def _keep_logouts(self, loaded: Fields, merged: Fields, versions: list[Fields]) -> Fields:
        """Even a discarded version takes away the fields, and the user, that the survivors have left unchanged."""
        result, unchanged = dict(merged), self._unchanged(loaded, merged)
        for version in versions:
            for name in unchanged & _revoked(loaded, version) & result.keys():
                if name in version:
                    result[name] = version[name]
                else:
                    del result[name]
        if self._has_user_of(loaded, result) and not all(self._has_user_of(loaded, it) for it in versions):
            for name in self.identity(loaded):
                del result[name]
        return result

    def _unchanged(self, loaded: Fields, version: Fields) -> set[str]:
        return {name for name in loaded.keys() & version.keys() if self.equal(loaded[name], version[name])}

    def equal(self, one: object, other: object) -> bool:
        # Equal values can have different pickles, and copies of an object can be unequal.
        with suppress(ValueError):  # NumPy's arrays raise it when their containers are compared.
            if (one == other) is True:
                return True
        return self._serialize(one) == self._serialize(other)

    def _merge_fields(self, loaded: Fields, versions: list[Fields]) -> Fields:
        """The last change of each field wins, but a removal always does: it may be a logout."""
        merged = dict(loaded)
        for version in versions:
            for name, value in version.items():
                if name not in loaded or self._serialize(value) != self._serialize(loaded[name]):
                    merged[name] = value
        removed = {name for version in versions for name in loaded.keys() - version.keys()}
        return {name: value for name, value in merged.items() if name not in removed}


def _present(fields: Fields, names: Iterable[str]) -> list[str]:
    return [name for name in names if fields.get(name) is not None and fields[name] is not False]


def _revoked(loaded: Fields, version: Fields) -> set[str]:
    """The fields that a version has removed, or set to `None` or `False`."""
    return (loaded.keys() - version.keys()) | (set(_present(loaded, loaded)) - set(_present(version, loaded)))


def _record_id(value: object) -> object:
    record = cast("Fields", value) if isinstance(value, dict) else {}
    return next((record[name] for name in _present(record, ("id", *_USUAL_NAMES))), None)


def _possible_user(name: object, value: object) -> object:
    is_id = name == "id" or str(name).endswith(("_id", "Id"))
    return value if is_id or isinstance(value, str) else _record_id(value)
