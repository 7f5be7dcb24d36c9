"""The client's exceptions: one class per kind of error. The kinds are the same in every language.

Every error reports whether the call may succeed later (`retryable`) and whether a failed write may still have been
applied (`maybe_applied`). A missing key is not an error: `get` returns `None`.
"""

from __future__ import annotations

import builtins
from collections.abc import Sequence
from typing import Any

from quorate._types import Data

__all__ = [
    "ClientClosedError",
    "ConnectionError",
    "CorruptError",
    "DecodeError",
    "ForbiddenError",
    "ForkedClientError",
    "InternalError",
    "InvalidRequestError",
    "OverloadedError",
    "QuorateError",
    "QuorumTimeoutError",
    "SiblingsError",
    "TimeoutError",
    "TooLargeError",
    "TooManySiblingsError",
    "ConflictError",
    "ConditionError",
    "UnauthenticatedError",
    "UnavailableError",
]


class QuorateError(Exception):
    """The base class of this package's exceptions. Arguments of the wrong type raise a plain `TypeError` instead."""

    code: str
    """A stable, machine-readable error code such as `timeout` or `storage_full`. More specific than the error's type.
    """
    message: str
    """The error message. `str(error)` also includes the other details."""
    retryable: bool
    """Whether retrying the same call later may succeed."""
    maybe_applied: bool
    """Whether the write may have been stored, and may therefore become visible, even though the call failed."""
    node: str | None
    """The last node that was tried."""
    attempts: int
    """The number of times the operation was sent to a node."""
    elapsed_ms: float
    """The time between the start of the call and the failure, in milliseconds."""
    need: int | None
    """The number of replicas required, if too few succeeded."""
    got: int | None
    """The number of replicas that succeeded, if too few did."""
    results: Sequence[Any] = ()
    """If entries of a batch failed, the result or error of every entry, in input order. Pickling omits it.

    The batch's error has the class and code of the first failure that is not retryable, or else of the first failure.
    It is `maybe_applied` if any write succeeded or may have.
    """

    def __init__(
        self,
        text: str = "",
        code: str = "internal",
        message: str | None = None,
        retryable: bool = False,
        maybe_applied: bool = False,
        node: str | None = None,
        attempts: int = 0,
        elapsed_ms: float = 0.0,
        need: int | None = None,
        got: int | None = None,
    ) -> None:
        super().__init__(text)
        self.code = code
        self.message = text if message is None else message
        self.retryable = retryable
        self.maybe_applied = maybe_applied
        self.node = node
        self.attempts = attempts
        self.elapsed_ms = elapsed_ms
        self.need = need
        self.got = got

    def __str__(self) -> str:
        return str(self.args[0]) if self.args else ""

    def __reduce__(self) -> tuple[type[QuorateError], tuple[object, ...], dict[str, object]]:
        parts = (str(self), self.code, self.message, self.retryable, self.maybe_applied)
        state = {name: value for name, value in vars(self).items() if name != "results"}
        return type(self), (*parts, self.node, self.attempts, self.elapsed_ms, self.need, self.got), state


class TimeoutError(QuorateError, builtins.TimeoutError):
    """The operation timed out."""


class UnavailableError(QuorateError):
    """Too few replicas are reachable or able to serve the request."""


class QuorumTimeoutError(QuorateError, builtins.TimeoutError):
    """Too few replicas responded to the coordinator in time. See `got` and `need`."""


class OverloadedError(QuorateError):
    """A node or the client's own limits rejected the request before it had any effect. Retry later."""


class TooManySiblingsError(QuorateError):
    """The key has reached the sibling limit. Read it, merge the values, and write the result with the read's context.
    """


class ConflictError(QuorateError):
    """A conditional write failed because the key's current value did not match. Read the key again
    before retrying.
    """


class ConditionError(ConflictError):
    """A condition of a transaction was false, so none of its actions took effect."""

    index: int = 0
    """The position of the action in the transaction, from 0. If several conditions were false, that of the first."""
    bucket: str = ""
    """The name of the action's bucket."""
    group: bytes | None = None
    """The group, if the key is the sort key of an item."""
    key: Data = b""
    """The action's key, as it was passed."""


class SiblingsError(QuorateError, ValueError):
    """A single value was requested, but the key has siblings. Merge them, or use `update` or a resolver."""


class TooLargeError(QuorateError, ValueError):
    """A key, value or context exceeds its size limit."""


class InvalidRequestError(QuorateError, ValueError):
    """The request is invalid. Retrying it unchanged will not help."""


class UnauthenticatedError(QuorateError, PermissionError):
    """The credentials are missing or invalid."""


class ForbiddenError(QuorateError, PermissionError):
    """The user lacks permission for the request."""


class ConnectionError(QuorateError, builtins.ConnectionError):
    """No node was reachable, the connection was lost before the response arrived, or the node belongs to a different
    cluster.
    """


class ClientClosedError(QuorateError):
    """The client was closed."""


class ForkedClientError(ClientClosedError):
    """The client was created before `fork` and used in the child process. Connect again there, or use `lazy`."""


class CorruptError(QuorateError):
    """The replicas' records for the key failed checksum verification."""


class DecodeError(QuorateError, ValueError):
    """A stored value is not valid text or JSON, or its codec rejected it. The codec's exception is the cause."""

    bucket: str = ""
    """The bucket that contains the value."""
    group: bytes | None = None
    """The group, if the key is the sort key of an item."""
    key: bytes = b""
    """The value's key."""
    data: bytes = b""
    """The stored bytes."""


class InternalError(QuorateError):
    """A bug in the client or a node."""


_CLASSES: dict[str, type[QuorateError]] = {name.removesuffix("Error"): globals()[name] for name in __all__}
"""The classes by the names of their kinds in the Rust client."""


def _build(kind: str, *parts: object) -> QuorateError:  # pyright: ignore[reportUnusedFunction]
    """Creates the exception of a kind. Called by the native module."""
    return _CLASSES.get(kind, InternalError)(*parts)  # type: ignore[arg-type]


def _undecodable(  # pyright: ignore[reportUnusedFunction]
    bucket: str, group: bytes | None, key: bytes, data: bytes, cause: Exception
) -> DecodeError:
    """Creates the exception for a value that a codec rejected. Called by the native module."""
    place = f"bucket {bucket!r}" if group is None else f"group {group!r} of bucket {bucket!r}"
    message = f"the value of key {key!r} in {place} cannot be decoded: {type(cause).__name__}: {cause}"
    error = DecodeError(f"decode: {message}", "decode", message)
    error.bucket, error.group, error.key, error.data, error.__cause__ = bucket, group, key, data, cause
    return error
