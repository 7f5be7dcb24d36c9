"""The native extension, which converts types and waits. Private, except for the types that `quorate` exports."""

from asyncio import Future
from collections.abc import Iterable, Sequence
from datetime import datetime
from types import GenericAlias
from typing import Any, ClassVar, Generic, Self, final

from quorate._types import ConflictRule, Data, Duration, Level, T
from quorate.errors import QuorateError
from quorate.values import Explanation, Page, Receipt, Ring, Sibling, Stats

__all__ = [
    "Absent",
    "AsyncBucket",
    "Bucket",
    "Context",
    "Found",
    "Inbox",
    "LockHandle",
    "Mailbox",
    "ScanPages",
    "Scanned",
    "Session",
    "Stored",
    "Update",
    "__version__",
    "connect",
    "connect_async",
    "forked",
    "lazy_async",
    "view",
]

__version__: str

@final
class Context:
    """A causal context: an opaque token that identifies the versions of a key that a read returned.

    Pass it to a put or delete to replace exactly those versions. A context is valid only for its own key. It is
    immutable, hashable and picklable, and its text form is base64url in every client and in the CLI.
    """

    EMPTY: ClassVar[Context]
    """The empty context. A put with this context replaces nothing and adds a sibling."""
    ABSENT: ClassVar[Context]
    """The context for put-if-absent: the put fails with `ConflictError` if the key has a value. Exactly one of several
    concurrent writers succeeds. Requires a strong bucket.
    """

    @staticmethod
    def from_bytes(data: bytes, /) -> Context:
        """Restores a context from `bytes(context)`. Nodes validate it when it is used."""
    @staticmethod
    def parse(text: str, /) -> Context:
        """Restores a context from `str(context)`."""
    @property
    def is_empty(self) -> bool:
        """Returns whether this is the empty context."""
    def __bytes__(self) -> bytes: ...
    def __hash__(self) -> int: ...
    def __eq__(self, other: object, /) -> bool: ...
    def __ne__(self, other: object, /) -> bool: ...

@final
class Session:
    """Provides read-your-writes and monotonic reads for one user.

    Reads through a bucket with this `session` reflect everything the session has written or read, at any consistency
    level and on any node. If that is impossible, they fail with `UnavailableError` and the code `session_behind`.

        session = quorate.Session(request.cookies.get("session", ""))
        carts = db.bucket("carts", session=session)
        carts.put("ann", "milk")
        carts.get("ann")                              # sees the write, whichever node answers
        response.set_cookie("session", session.token)

    Sessions do not apply to scans and watches, and strong buckets do not need them.
    """

    def __new__(cls, token: str = "", /) -> Session:
        """Resumes a session from its token, which may come from any process or language, or starts a new one."""
    @property
    def token(self) -> str:
        """The session's state, as a string that is safe to use in a cookie or URL."""

@final
class Found(Generic[T]):
    """The values of a key."""

    @property
    def value(self) -> T:
        """The value, decoded by the bucket's codec. Siblings are merged by the bucket's resolver; without one, this raises
        `SiblingsError`.
        """
    @property
    def text(self) -> str:
        """The value as UTF-8 text. Raises `DecodeError` if it is not."""
    def json(self) -> Any:
        """Parses the value as JSON. Raises `DecodeError` if it is not."""
    @property
    def values(self) -> tuple[T, ...]:
        """All concurrent values, oldest first. There is always at least one."""
    @property
    def siblings(self) -> tuple[Sibling, ...]:
        """All concurrent versions, in the same order as `values`."""
    @property
    def is_conflict(self) -> bool:
        """Whether the key has more than one concurrent value."""
    @property
    def expires_at(self) -> datetime | None:
        """The latest expiry time among the values, according to the nodes' clocks. `None` if any value has no TTL."""
    @property
    def context(self) -> Context:
        """The context covering every version that the read saw. A put or delete with it replaces exactly those
        versions.
        """
    @property
    def receipt(self) -> Receipt:
        """The receipt, which lists the nodes that responded."""
    @classmethod
    def __class_getitem__(cls, key: Any) -> GenericAlias: ...
    def __hash__(self) -> int: ...
    def __eq__(self, other: object, /) -> bool: ...
    def __ne__(self, other: object, /) -> bool: ...

@final
class Absent:
    """The result of reading a key that has no value. It is falsy."""

    @property
    def context(self) -> Context:
        """The context covering any tombstones that the read saw. A put with this context replaces exactly those."""
    @property
    def receipt(self) -> Receipt:
        """The receipt, which lists the nodes that responded."""
    def __bool__(self) -> bool: ...
    def __hash__(self) -> int: ...
    def __eq__(self, other: object, /) -> bool: ...
    def __ne__(self, other: object, /) -> bool: ...

@final
class Stored:
    """The result of a put or a delete."""

    @property
    def context(self) -> Context | None:
        """The context after this write, or `None` if the key has siblings. In that case, read the key before writing
        again.
        """
    @property
    def siblings(self) -> int:
        """The number of live versions of the key after this write."""
    @property
    def clock(self) -> int:
        """The write's hybrid logical clock timestamp. The upper 48 bits are milliseconds since the Unix epoch."""
    @property
    def receipt(self) -> Receipt:
        """The receipt, which lists the nodes on which the write is durable."""
    def __hash__(self) -> int: ...
    def __eq__(self, other: object, /) -> bool: ...
    def __ne__(self, other: object, /) -> bool: ...

@final
class Scanned(Generic[T]):
    """A key returned by a scan, or an item of a group."""

    @property
    def bucket(self) -> str:
        """The bucket that contains the key."""
    @property
    def group(self) -> bytes | None:
        """The item's group, or `None` for a plain key."""
    @property
    def key(self) -> bytes:
        """The key. For an item of a group, its sort key."""
    @property
    def siblings(self) -> int:
        """The number of live versions."""
    @property
    def value_bytes(self) -> int:
        """The total size of the live values, in bytes."""
    @property
    def found(self) -> Found[T] | None:
        """The values, if the scan requested them."""
    @property
    def value(self) -> T:
        """The same as `found.value`. Raises `InvalidRequestError` unless the values were requested."""
    @property
    def cursor(self) -> str:
        """The token with which `scan(after=...)` resumes after this key, in any process or language."""
    @classmethod
    def __class_getitem__(cls, key: Any) -> GenericAlias: ...
    def __hash__(self) -> int: ...
    def __eq__(self, other: object, /) -> bool: ...
    def __ne__(self, other: object, /) -> bool: ...

@final
class LockHandle:
    """A lock that is requested or was granted."""

    def abandon(self) -> None: ...
    def is_held(self) -> bool: ...
    def is_released(self) -> bool: ...

@final
class Update:
    """An update in progress: read, merge, write, and retry if another writer stored a value in between."""

    def remaining(self) -> float: ...
    def overdue(self) -> QuorateError: ...
    def end(self) -> None: ...

@final
class ScanPages:
    """A scan or watch in progress, read page by page."""

    def token(self) -> str:
        """How far a watch has come with its last page."""
    def taken(self) -> None:
        """The last page of a watch has arrived."""
    def end(self) -> None:
        """Ends a watch, and the page that it waits for."""

class _AnyBucket:
    """What both buckets have, because it asks no node. Only types know this class."""

    @property
    def name(self) -> str: ...
    def bucket(
        self,
        name: str,
        level: Level | None,
        r: int | None,
        w: int | None,
        timeout: Duration | None,
        ttl: Duration | None,
        codec: object,
        resolver: object,
        traceparent: str | None,
        session: Session | None,
        max_staleness: Duration | None,
        /,
    ) -> Self: ...
    def group(self, name: Data, /) -> Self: ...
    @property
    def group_name(self) -> bytes: ...
    @property
    def has_codec(self) -> bool: ...
    def ring(self) -> Ring: ...
    def begin_lock(self, key: Data, ttl: Duration, wait: Duration, holder: Data | None, auto_renew: bool, /) -> LockHandle: ...
    def begin_update(
        self,
        key: Data,
        ttl: Duration | None,
        level: Level | None,
        r: int | None,
        w: int | None,
        n: int | None,
        timeout: Duration | None,
        /,
    ) -> Update: ...
    def scan_pages(
        self,
        segment: tuple[int, int] | None,
        prefix: Data | None,
        after: str | None,
        limit: int | None,
        values: bool,
        all_buckets: bool,
        level: Level | None,
        r: int | None,
        n: int | None,
        timeout: Duration | None,
        /,
    ) -> ScanPages: ...
    def watch_pages(
        self,
        segment: tuple[int, int] | None,
        prefix: Data | None,
        since: str | None,
        resync: bool,
        all_buckets: bool,
        timeout: Duration | None,
        /,
    ) -> ScanPages: ...

@final
class Bucket(_AnyBucket):
    """A bucket whose calls block until they have ended."""

    def get(
        self, key: Data, renew: Duration | None, level: Level | None, r: int | None, n: int | None, timeout: Duration | None, /
    ) -> Found[Any] | None: ...
    def lookup(
        self, key: Data, level: Level | None, r: int | None, n: int | None, timeout: Duration | None, /
    ) -> Found[Any] | Absent: ...
    def exists(
        self, key: Data, level: Level | None, r: int | None, n: int | None, timeout: Duration | None, /
    ) -> bool: ...
    def put(
        self,
        key: Data,
        value: object,
        context: Context | None,
        ttl: Duration | None,
        expires_at: datetime | None,
        level: Level | None,
        w: int | None,
        n: int | None,
        timeout: Duration | None,
        /,
    ) -> Stored: ...
    def compare_and_set(
        self, key: Data, expected: object, value: object, ttl: Duration | None, timeout: Duration | None, /
    ) -> Stored: ...
    def increment(self, key: Data, by: int, ttl: Duration | None, timeout: Duration | None, /) -> list[bytes]: ...
    def acquire(self, lock: LockHandle, /) -> Stored: ...
    def renew(self, lock: LockHandle, /) -> list[bytes]: ...
    def release(self, lock: LockHandle, /) -> list[bytes]: ...
    def wait_lost(self, lock: LockHandle, /) -> bool: ...
    def delete(
        self,
        key: Data,
        context: Context | None,
        level: Level | None,
        w: int | None,
        n: int | None,
        timeout: Duration | None,
        /,
    ) -> Stored: ...
    def get_many(
        self, keys: Iterable[Data], level: Level | None, r: int | None, n: int | None, timeout: Duration | None, /
    ) -> list[Found[Any] | None | QuorateError]: ...
    def put_many(
        self,
        entries: object,
        ttl: Duration | None,
        level: Level | None,
        w: int | None,
        n: int | None,
        timeout: Duration | None,
        /,
    ) -> list[Stored | QuorateError]: ...
    def delete_many(
        self, keys: Iterable[Data], level: Level | None, w: int | None, n: int | None, timeout: Duration | None, /
    ) -> list[Stored | QuorateError]: ...
    def update_read(self, update: Update, /) -> list[Any]: ...
    def update_write(self, update: Update, value: object, /) -> Stored | None: ...
    def scan_page(self, pages: ScanPages, /) -> list[Scanned[Any]]: ...
    def list_page(
        self,
        prefix: Data | None,
        start: Data | None,
        end: Data | None,
        after: str | None,
        limit: int,
        reverse: bool,
        values: bool,
        level: Level | None,
        r: int | None,
        timeout: Duration | None,
        /,
    ) -> Page[Any]: ...
    def touch(self, key: Data, ttl: Duration, timeout: Duration | None, /) -> bool: ...
    def edit(
        self,
        key: Data,
        kind: str,
        edits: Sequence[tuple[str, Data, object]],
        ttl: Duration | None,
        level: Level | None,
        timeout: Duration | None,
        /,
    ) -> Stored: ...
    def view(self, key: Data, kind: str, level: Level | None, timeout: Duration | None, /) -> list[bytes]: ...
    def top(self, key: Data, count: int, level: Level | None, timeout: Duration | None, /) -> list[bytes]: ...
    def ensure_bucket(self, conflict_rule: ConflictRule | None, level: Level | None, /) -> list[bytes]: ...
    def buckets(self, timeout: Duration | None, /) -> list[bytes]: ...
    def empty_bucket(self, timeout: Duration | None, /) -> list[bytes]: ...
    def drop_bucket(self, timeout: Duration | None, /) -> list[bytes]: ...
    def explain(self, key: Data, /) -> Explanation: ...
    def stats(self) -> Stats: ...
    def ping(self) -> dict[str, float | QuorateError]: ...
    def close(self) -> None: ...

@final
class AsyncBucket(_AnyBucket):
    """A bucket whose calls return a future of the running loop."""

    def withdraw(self, call: Future[Any], /) -> None:
        """Cancels a call: if it was not sent yet, it is not sent."""
    def get(
        self, key: Data, renew: Duration | None, level: Level | None, r: int | None, n: int | None, timeout: Duration | None, /
    ) -> Future[Found[Any] | None]: ...
    def lookup(
        self, key: Data, level: Level | None, r: int | None, n: int | None, timeout: Duration | None, /
    ) -> Future[Found[Any] | Absent]: ...
    def exists(
        self, key: Data, level: Level | None, r: int | None, n: int | None, timeout: Duration | None, /
    ) -> Future[bool]: ...
    def put(
        self,
        key: Data,
        value: object,
        context: Context | None,
        ttl: Duration | None,
        expires_at: datetime | None,
        level: Level | None,
        w: int | None,
        n: int | None,
        timeout: Duration | None,
        /,
    ) -> Future[Stored]: ...
    def compare_and_set(
        self, key: Data, expected: object, value: object, ttl: Duration | None, timeout: Duration | None, /
    ) -> Future[Stored]: ...
    def increment(self, key: Data, by: int, ttl: Duration | None, timeout: Duration | None, /) -> Future[list[bytes]]: ...
    def acquire(self, lock: LockHandle, /) -> Future[Stored]: ...
    def renew(self, lock: LockHandle, /) -> Future[list[bytes]]: ...
    def release(self, lock: LockHandle, /) -> Future[list[bytes]]: ...
    def wait_lost(self, lock: LockHandle, /) -> Future[bool]: ...
    def delete(
        self,
        key: Data,
        context: Context | None,
        level: Level | None,
        w: int | None,
        n: int | None,
        timeout: Duration | None,
        /,
    ) -> Future[Stored]: ...
    def get_many(
        self, keys: Iterable[Data], level: Level | None, r: int | None, n: int | None, timeout: Duration | None, /
    ) -> Future[list[Found[Any] | None | QuorateError]]: ...
    def put_many(
        self,
        entries: object,
        ttl: Duration | None,
        level: Level | None,
        w: int | None,
        n: int | None,
        timeout: Duration | None,
        /,
    ) -> Future[list[Stored | QuorateError]]: ...
    def delete_many(
        self, keys: Iterable[Data], level: Level | None, w: int | None, n: int | None, timeout: Duration | None, /
    ) -> Future[list[Stored | QuorateError]]: ...
    def update_read(self, update: Update, /) -> Future[list[Any]]: ...
    def update_write(self, update: Update, value: object, /) -> Future[Stored | None]: ...
    def scan_page(self, pages: ScanPages, /) -> Future[list[Scanned[Any]]]: ...
    def list_page(
        self,
        prefix: Data | None,
        start: Data | None,
        end: Data | None,
        after: str | None,
        limit: int,
        reverse: bool,
        values: bool,
        level: Level | None,
        r: int | None,
        timeout: Duration | None,
        /,
    ) -> Future[Page[Any]]: ...
    def touch(self, key: Data, ttl: Duration, timeout: Duration | None, /) -> Future[bool]: ...
    def edit(
        self,
        key: Data,
        kind: str,
        edits: Sequence[tuple[str, Data, object]],
        ttl: Duration | None,
        level: Level | None,
        timeout: Duration | None,
        /,
    ) -> Future[Stored]: ...
    def view(self, key: Data, kind: str, level: Level | None, timeout: Duration | None, /) -> Future[list[bytes]]: ...
    def top(self, key: Data, count: int, level: Level | None, timeout: Duration | None, /) -> Future[list[bytes]]: ...
    def ensure_bucket(self, conflict_rule: ConflictRule | None, level: Level | None, /) -> Future[list[bytes]]: ...
    def buckets(self, timeout: Duration | None, /) -> Future[list[bytes]]: ...
    def empty_bucket(self, timeout: Duration | None, /) -> Future[list[bytes]]: ...
    def drop_bucket(self, timeout: Duration | None, /) -> Future[list[bytes]]: ...
    def explain(self, key: Data, /) -> Future[Explanation]: ...
    def stats(self) -> Future[Stats]: ...
    def ping(self) -> Future[dict[str, float | QuorateError]]: ...
    def close(self) -> Future[None]: ...

@final
class Mailbox:
    """Receives the answers for one event loop, which owns it."""

    def drain(self) -> None:
        """Resolves the futures of all calls that have ended. Called by the loop."""

@final
class Inbox:
    """Receives the answers for one gevent hub."""

    def __new__(cls) -> Inbox: ...
    def is_inherited(self) -> bool: ...
    def fileno(self) -> int: ...
    def drain(self) -> list[tuple[int, object]]: ...

def connect(options: dict[str, object], lazy: bool, /) -> Bucket: ...
def connect_async(options: dict[str, object], /) -> Future[AsyncBucket]: ...
def lazy_async(options: dict[str, object], /) -> AsyncBucket: ...
def view(data: bytes, /) -> tuple[str, list[bytes]] | None: ...
def forked() -> None:
    """Records that this process is a child of `fork`, in which earlier clients can't be used. Called by the interpreter."""
