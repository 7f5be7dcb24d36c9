"""Resolves concurrent saves of a web session, and never combines the fields of two users."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from quorate._adapter import Fields


class SessionMerger:
    """`identity_fields` are the fields that say who is logged in. Without them, any change may be a login."""

    def __init__(self, identity_fields: Iterable[str] | None, serialize: Callable[[Any], object]) -> None:
        self._names = frozenset([identity_fields] if isinstance(identity_fields, str) else identity_fields or ())
        self._serialize = serialize

    def merge(self, loaded: Fields, own: Fields, stored: list[Fields]) -> tuple[Fields, bool]:
        """Returns the session to store, and whether it includes `own`. `stored` has the oldest version first."""
        if len(stored) > 1 and loaded in stored:
            # An older sibling with another user is not a login: it has already lost to the version that was loaded.
            at = stored.index(loaded)
            stored = [it for it in stored[:at] if self._may_share_user(it, loaded)] + stored[at:]
        versions = [*stored, own]
        if not self._names:
            winner = self._winner(loaded, versions)
            # Only flash messages are left to remove.
            return _without_removed(loaded, winner, versions), winner is own or self._is_same(own, loaded)
        survivors = self._of_one_user(loaded, versions)
        merged = self._merge_fields(loaded, survivors)
        if len(survivors) < len(versions):
            if not self._has_user_of(merged, loaded):
                # A new user may neither keep a removed `logged_in` nor lose a removed `needs_second_factor`, so the
                # login gives way.
                kept = self._unchanged(loaded, merged) - _flashes(loaded)
                survivors = [it for it in versions if kept & _revoked(loaded, it)][-1:] or survivors
            merged = self._keep_logouts(loaded, self._merge_fields(loaded, survivors), versions)
        return merged, survivors[-1] is own

    def is_anonymous(self, fields: Fields) -> bool:
        """Whether a session certainly has no user."""
        return not self._identity(fields) if self._names else fields.keys() == _flashes(fields)

    def equal(self, one: object, other: object) -> bool:
        # Equal values can have different pickles, and copies of an object can be unequal.
        with suppress(ValueError):  # NumPy's arrays raise it when their containers are compared.
            if (one == other) is True:
                return True
        return self._serialize(one) == self._serialize(other)

    def _winner(self, loaded: Fields, versions: list[Fields]) -> Fields:
        """The last version that undoes no removal. Replacing a value may end a login too, so it beats adding one."""
        changed = [it for it in versions if not self._is_same(it, loaded)] or versions[-1:]
        revoked = {name for it in changed for name in _revoked(loaded, it)} - _flashes(loaded)
        if complete := [it for it in changed if revoked <= _revoked(loaded, it)]:
            replacing = [it for it in complete if (loaded.keys() & it.keys()) - self._unchanged(loaded, it)]
            return (replacing or complete)[-1]
        # Applying one version's removals to another could take a `needs_second_factor` from a different user.
        last = changed[-1]
        agreed = set(last).intersection(*(self._unchanged(last, it) for it in changed))
        return {name: value for name, value in last.items() if name in agreed}

    def _of_one_user(self, loaded: Fields, versions: list[Fields]) -> list[Fields]:
        """Selects the versions that may be merged, by their identity fields."""
        if ends := [it for it in versions if not self._has_user_of(loaded, it)]:
            # A logout is merged with a later save, provided that this leaves no user to inherit its fields.
            has_user = any(map(self._identity, [*ends[:-1], self._merge_fields(loaded, ends)]))
            return ends[-1:] if has_user else ends
        last = next((it for it in reversed(versions) if not self._has_user_of(it, loaded)), loaded)
        return [it for it in versions if self._has_user_of(it, last)]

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
            for name in self._identity(loaded):
                del result[name]
        return result

    def _merge_fields(self, loaded: Fields, versions: list[Fields]) -> Fields:
        """The last change of each field wins, but a removal always does: it may be a logout."""
        merged = dict(loaded)
        for version in versions:
            for name, value in version.items():
                if name not in loaded or self._serialize(value) != self._serialize(loaded[name]):
                    merged[name] = value
        return _without_removed(loaded, merged, versions)

    def _identity(self, fields: Fields) -> Fields:
        return {name: fields[name] for name in _present(fields, self._names)}

    def _has_user_of(self, one: Fields, other: Fields) -> bool:
        return all(self.equal(value, other.get(name)) for name, value in self._identity(one).items())

    def _may_share_user(self, older: Fields, loaded: Fields) -> bool:
        return bool(self._names) and (self.is_anonymous(loaded) or self._has_user_of(older, loaded))

    def _is_same(self, one: Fields, other: Fields) -> bool:
        return one.keys() == other.keys() == self._unchanged(one, other)

    def _unchanged(self, loaded: Fields, version: Fields) -> set[str]:
        return {name for name in loaded.keys() & version.keys() if self.equal(loaded[name], version[name])}


def _present(fields: Fields, names: Iterable[str]) -> list[str]:
    return [name for name in names if fields.get(name) is not None and fields[name] is not False]


def _revoked(loaded: Fields, version: Fields) -> set[str]:
    """The fields that a version has removed, or set to `None` or `False`, or in which it has done that."""
    nested = [name for name, value in loaded.items() if isinstance(value, dict) and isinstance(version.get(name), dict)]
    unset = set(_present(loaded, loaded)) - set(_present(version, loaded))
    return (loaded.keys() - version.keys()) | unset | {name for name in nested if _revoked(loaded[name], version[name])}


def _without_removed(loaded: Fields, fields: Fields, versions: list[Fields]) -> Fields:
    removed = {name for version in versions for name in loaded.keys() - version.keys()}
    return {name: value for name, value in fields.items() if name not in removed}


def _flashes(fields: Fields) -> set[str]:
    """Showing flash messages removes their field, which must not discard a concurrent login."""
    return fields.keys() & {"_flashes", "_messages"}
