"""The Python client for Quorate, a replicated key-value store modeled on Amazon Dynamo.

    import quorate

    with quorate.connect("127.0.0.1:7601") as db:
        db.put("greeting", "hello")
        found = db.get("greeting")            # None when there is no value
        if found is not None:
            print(found.value)                # SiblingsError if there are siblings: see found.values
            db.put("greeting", "good day", context=found.context)    # replaces exactly what was read

`await quorate.connect_async(...)` returns a client with the same methods as coroutines.
"""

from __future__ import annotations

from quorate import _interpreter as _interpreter  # isort: skip (first: it raises an error where the native module must not be loaded)
from quorate import codecs, errors, resolvers, values
from quorate._async.bucket import AsyncBucket
from quorate._async.changes import AsyncFeed, AsyncWatch
from quorate._async.client import AsyncClient
from quorate._async.datatypes import AsyncCounter, AsyncMap, AsyncSet
from quorate._async.group import AsyncGroup
from quorate._async.indexes import AsyncIndex
from quorate._async.lock import AsyncLock
from quorate._async.ranking import AsyncRanking
from quorate._async.transaction import AsyncTransaction
from quorate._connect import ConnectOptions, connect, connect_async, from_env, from_env_async
from quorate._native import Absent, Context, Found, Scanned, Session, Stored, Updated, __version__
from quorate._sync.bucket import Bucket
from quorate._sync.changes import Feed, Watch
from quorate._sync.client import Client
from quorate._sync.datatypes import Counter, Map, Set
from quorate._sync.group import Group
from quorate._sync.indexes import Index
from quorate._sync.lock import Lock
from quorate._sync.ranking import Ranking
from quorate._sync.transaction import Transaction
from quorate._types import DELETE, UNCHANGED, AsyncMerge, ConflictRule, Data, Duration, FieldValue, Level, Merge, Resolver, UpdateAction
from quorate.codecs import Codec
from quorate.errors import (
    ClientClosedError,
    ConditionError,
    ConnectionError,
    CorruptError,
    DecodeError,
    ForbiddenError,
    ForkedClientError,
    InternalError,
    InvalidRequestError,
    OverloadedError,
    QuorateError,
    QuorumTimeoutError,
    SiblingsError,
    TimeoutError,
    TooLargeError,
    TooManySiblingsError,
    ConflictError,
    UnauthenticatedError,
    UnavailableError,
)
from quorate.values import BucketInfo, Change, Explanation, FeedEvent, IndexInfo, Node, NodeStats, Page, RankingPage, Receipt, Ring, Sibling, Stats

__all__ = [
    "Absent",
    "AsyncBucket",
    "AsyncClient",
    "AsyncFeed",
    "AsyncCounter",
    "AsyncGroup",
    "AsyncIndex",
    "AsyncLock",
    "AsyncMap",
    "AsyncMerge",
    "AsyncRanking",
    "AsyncSet",
    "AsyncTransaction",
    "AsyncWatch",
    "Bucket",
    "BucketInfo",
    "Change",
    "Client",
    "ClientClosedError",
    "Codec",
    "ConditionError",
    "ConflictRule",
    "ConnectOptions",
    "ConnectionError",
    "Context",
    "Counter",
    "CorruptError",
    "DecodeError",
    "Data",
    "Duration",
    "Explanation",
    "Feed",
    "FeedEvent",
    "FieldValue",
    "ForbiddenError",
    "ForkedClientError",
    "Found",
    "Group",
    "Index",
    "IndexInfo",
    "InternalError",
    "InvalidRequestError",
    "Level",
    "Lock",
    "Map",
    "Merge",
    "Node",
    "NodeStats",
    "OverloadedError",
    "Page",
    "QuorateError",
    "QuorumTimeoutError",
    "Ranking",
    "RankingPage",
    "Receipt",
    "Resolver",
    "Ring",
    "Scanned",
    "Session",
    "Set",
    "Sibling",
    "SiblingsError",
    "Stats",
    "Stored",
    "Transaction",
    "DELETE",
    "UNCHANGED",
    "UpdateAction",
    "Updated",
    "TimeoutError",
    "TooLargeError",
    "TooManySiblingsError",
    "ConflictError",
    "UnauthenticatedError",
    "UnavailableError",
    "Watch",
    "__version__",
    "codecs",
    "connect",
    "connect_async",
    "errors",
    "from_env",
    "from_env_async",
    "resolvers",
    "values",
]
