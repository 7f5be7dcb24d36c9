"""The native part of the package: it converts types and waits. Private, except for the types that `quorate` exports."""

from asyncio import Future
from collections.abc import Iterable
from datetime import datetime
from typing import Any, ClassVar, Self, final

from quorate._types import Data, Entries, Identity, Level, Resolver
from quorate.errors import QuorateError
from quorate.values import Explanation, Receipt, Ring, Sibling, Stats

__all__ = [
    "Absent",
    "AsyncBucket",
    "Bucket",
    "Context",
    "Found",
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
]

__version__: str

@final
class Context:
    """Which versions of a key a read saw. Hand it back with the put or delete that replaces them; it means nothing for any other
    key. Opaque, immutable, hashable and picklable; its text is base64url, the same in every language and in the command line."""

    EMPTY: ClassVar[Context]
    """The empty context: a put with it replaces nothing and adds a sibling."""
    ABSENT: ClassVar[Context]
    """The context of a key without a value: a put with it succeeds only if the key has none. Only strong buckets can promise that."""

    @staticmethod
    def from_bytes(data: bytes, /) -> Context:
        """A context from the result of `bytes(context)`. The nodes check whether it is valid."""
    @staticmethod
    def parse(text: str, /) -> Context:
        """A context from the result of `str(context)`."""
    @property
    def is_empty(self) -> bool:
        """Whether it is the empty context."""
    def __bytes__(self) -> bytes: ...
    def __hash__(self) -> int: ...
    def __eq__(self, other: object, /) -> bool: ...
    def __ne__(self, other: object, /) -> bool: ...

@final
class Session:
    """What a user has written and read. Reads of a bucket with this `session` show at least that, at any level and from any node, or
    raise `UnavailableError` (`code` is `session_behind`): a user sees his own writes, and nothing that he has seen goes back.

        session = quorate.Session(request.cookies.get("session", ""))
        carts = db.bucket("carts", session=session)
        carts.put("ann", "milk")
        carts.get("ann")                              # has the milk, whichever node answers
        response.set_cookie("session", session.token)

    Scans, watches and strong buckets, where every read is current, have no part in it.
    """

    def __new__(cls, token: str = "", /) -> Session:
        """Goes on with a session by its token, in another process or another language. Without one it begins."""
    @property
    def token(self) -> str:
        """What this session has seen, as text that fits into a cookie or an address."""

@final
class Found:
    """The values of a key."""

    @property
    def value(self) -> bytes:
        """The value. The bucket's resolver merges siblings; without a resolver they raise `SiblingsError`."""
    @property
    def values(self) -> tuple[bytes, ...]:
        """Every concurrent value, at least one; the last written comes last."""
    @property
    def siblings(self) -> tuple[Sibling, ...]:
        """Every concurrent version, in the order of `values`."""
    @property
    def is_conflict(self) -> bool:
        """Whether there are concurrent values."""
    @property
    def expires_at(self) -> datetime | None:
        """When the last of the values expires, by the nodes' clocks; `None` if one never expires."""
    @property
    def context(self) -> Context:
        """Covers every version that the read saw: a put or delete with it replaces exactly these."""
    @property
    def receipt(self) -> Receipt:
        """The nodes that answered."""
    def __hash__(self) -> int: ...
    def __eq__(self, other: object, /) -> bool: ...
    def __ne__(self, other: object, /) -> bool: ...

@final
class Absent:
    """The result of a read of a key without values. Its truth value is false."""

    @property
    def context(self) -> Context:
        """Covers the tombstones that the read saw; a put with it replaces exactly those."""
    @property
    def receipt(self) -> Receipt:
        """The nodes that answered."""
    def __bool__(self) -> bool: ...
    def __hash__(self) -> int: ...
    def __eq__(self, other: object, /) -> bool: ...
    def __ne__(self, other: object, /) -> bool: ...

@final
class Stored:
    """The result of a put or a delete."""

    @property
    def context(self) -> Context | None:
        """The context after this write, if the key has no other versions; `None` when it has siblings: get before the next put."""
    @property
    def siblings(self) -> int:
        """How many live versions the key has after this write."""
    @property
    def clock(self) -> int:
        """The hybrid logical clock of the write: milliseconds since 1970 in the upper 48 bits."""
    @property
    def receipt(self) -> Receipt:
        """On which nodes the write is durable."""
    def __hash__(self) -> int: ...
    def __eq__(self, other: object, /) -> bool: ...
    def __ne__(self, other: object, /) -> bool: ...

@final
class Scanned:
    """A key that a scan has found."""

    @property
    def bucket(self) -> str:
        """Its bucket."""
    @property
    def key(self) -> bytes:
        """The key."""
    @property
    def siblings(self) -> int:
        """How many live versions it has."""
    @property
    def value_bytes(self) -> int:
        """Bytes of its live values together."""
    @property
    def found(self) -> Found | None:
        """Its values, if they were asked for."""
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
    """An update under way: read, merge, write, and again if another writer stored a value in between."""

    def remaining(self) -> float: ...
    def overdue(self) -> QuorateError: ...
    def end(self) -> None: ...

@final
class ScanPages:
    """A scan or a watch under way, page by page."""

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
        timeout: float | None,
        ttl: float | None,
        resolver: Resolver | None,
        traceparent: str | None,
        session: Session | None,
        max_staleness: float | None,
        /,
    ) -> Self: ...
    def ring(self) -> Ring: ...
    def begin_lock(self, key: Data, ttl: float, wait: float, holder: Data | None, auto_renew: bool, /) -> LockHandle: ...
    def begin_update(
        self,
        key: Data,
        ttl: float | None,
        level: Level | None,
        r: int | None,
        w: int | None,
        n: int | None,
        timeout: float | None,
        /,
    ) -> Update: ...
    def scan_pages(
        self,
        values: bool,
        all_buckets: bool,
        level: Level | None,
        r: int | None,
        n: int | None,
        timeout: float | None,
        /,
    ) -> ScanPages: ...
    def watch_pages(
        self, prefix: Data | None, since: str | None, resync: bool, all_buckets: bool, timeout: float | None, /
    ) -> ScanPages: ...

@final
class Bucket(_AnyBucket):
    """A bucket whose calls block until they have ended."""

    def get(
        self, key: Data, level: Level | None, r: int | None, n: int | None, timeout: float | None, /
    ) -> Found | None: ...
    def lookup(
        self, key: Data, level: Level | None, r: int | None, n: int | None, timeout: float | None, /
    ) -> Found | Absent: ...
    def exists(
        self, key: Data, level: Level | None, r: int | None, n: int | None, timeout: float | None, /
    ) -> bool: ...
    def put(
        self,
        key: Data,
        value: Data,
        context: Context | None,
        ttl: float | None,
        level: Level | None,
        w: int | None,
        n: int | None,
        timeout: float | None,
        /,
    ) -> Stored: ...
    def compare_and_set(
        self, key: Data, expected: Data, value: Data, ttl: float | None, timeout: float | None, /
    ) -> Stored: ...
    def increment(self, key: Data, by: int, ttl: float | None, timeout: float | None, /) -> list[bytes]: ...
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
        timeout: float | None,
        /,
    ) -> Stored: ...
    def get_many(
        self, keys: Iterable[Data], level: Level | None, r: int | None, n: int | None, timeout: float | None, /
    ) -> list[Found | None | QuorateError]: ...
    def put_many(
        self,
        entries: Entries,
        ttl: float | None,
        level: Level | None,
        w: int | None,
        n: int | None,
        timeout: float | None,
        /,
    ) -> list[Stored | QuorateError]: ...
    def delete_many(
        self, keys: Iterable[Data], level: Level | None, w: int | None, n: int | None, timeout: float | None, /
    ) -> list[Stored | QuorateError]: ...
    def update_read(self, update: Update, /) -> list[bytes]: ...
    def update_write(self, update: Update, value: Data, /) -> Stored | None: ...
    def scan_page(self, pages: ScanPages, /) -> list[Scanned]: ...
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
        self, key: Data, level: Level | None, r: int | None, n: int | None, timeout: float | None, /
    ) -> Future[Found | None]: ...
    def lookup(
        self, key: Data, level: Level | None, r: int | None, n: int | None, timeout: float | None, /
    ) -> Future[Found | Absent]: ...
    def exists(
        self, key: Data, level: Level | None, r: int | None, n: int | None, timeout: float | None, /
    ) -> Future[bool]: ...
    def put(
        self,
        key: Data,
        value: Data,
        context: Context | None,
        ttl: float | None,
        level: Level | None,
        w: int | None,
        n: int | None,
        timeout: float | None,
        /,
    ) -> Future[Stored]: ...
    def compare_and_set(
        self, key: Data, expected: Data, value: Data, ttl: float | None, timeout: float | None, /
    ) -> Future[Stored]: ...
    def increment(self, key: Data, by: int, ttl: float | None, timeout: float | None, /) -> Future[list[bytes]]: ...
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
        timeout: float | None,
        /,
    ) -> Future[Stored]: ...
    def get_many(
        self, keys: Iterable[Data], level: Level | None, r: int | None, n: int | None, timeout: float | None, /
    ) -> Future[list[Found | None | QuorateError]]: ...
    def put_many(
        self,
        entries: Entries,
        ttl: float | None,
        level: Level | None,
        w: int | None,
        n: int | None,
        timeout: float | None,
        /,
    ) -> Future[list[Stored | QuorateError]]: ...
    def delete_many(
        self, keys: Iterable[Data], level: Level | None, w: int | None, n: int | None, timeout: float | None, /
    ) -> Future[list[Stored | QuorateError]]: ...
    def update_read(self, update: Update, /) -> Future[list[bytes]]: ...
    def update_write(self, update: Update, value: Data, /) -> Future[Stored | None]: ...
    def scan_page(self, pages: ScanPages, /) -> Future[list[Scanned]]: ...
    def explain(self, key: Data, /) -> Future[Explanation]: ...
    def stats(self) -> Future[Stats]: ...
    def ping(self) -> Future[dict[str, float | QuorateError]]: ...
    def close(self) -> Future[None]: ...

@final
class Mailbox:
    """Receives the answers for one event loop, which owns it."""

    def drain(self) -> None:
        """Resolves the futures of all calls that have ended. Called by the loop."""

def connect(
    endpoints: str | Iterable[str],
    level: Level | None,
    timeout: float,
    attempt_timeout: float,
    connect_timeout: float,
    attempts: int | None,
    fail_fast: bool,
    in_flight: int,
    waiting: int,
    io_threads: int,
    zone: str | None,
    name: str | None,
    identity: Identity,
    traces_endpoint: str | None,
    /,
) -> Bucket: ...
def connect_async(
    endpoints: str | Iterable[str],
    level: Level | None,
    timeout: float,
    attempt_timeout: float,
    connect_timeout: float,
    attempts: int | None,
    fail_fast: bool,
    in_flight: int,
    waiting: int,
    io_threads: int,
    zone: str | None,
    name: str | None,
    identity: Identity,
    traces_endpoint: str | None,
    /,
) -> Future[AsyncBucket]: ...
def forked() -> None:
    """Records that this process is a child of `fork`, in which earlier clients can't be used. Called by the interpreter."""
