"""What is compared with what: rows, and the contenders of each. Data only; nothing here runs anything."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

Operation = Literal["get", "put", "ycsb-b"]
# A number behind a name is that of its nodes.
Store = Literal["quorate", "quorate-3", "redis", "redis-always", "valkey-3", "etcd", "etcd-3"]
WorkerKind = Literal["python", "node", "rust"]

THREADS = (1, 8)
IN_FLIGHT = (1, 64, 512)
YCSB_IN_FLIGHT = 64
YCSB_VALUE_BYTES = 1000


@dataclass(frozen=True)
class Client:
    """A client library, by the name that its worker knows."""

    worker: WorkerKind
    name: str
    hiredis: bool = True
    label: str = ""

    def __str__(self) -> str:
        return self.label or self.name


@dataclass(frozen=True)
class Contender:
    """A client together with the store it uses."""

    client: Client
    store: Store
    # Whether our figure is compared with this one: it gives the same guarantee, and is not a weaker form of another
    # contender.
    counts: bool = True

    def __str__(self) -> str:
        return f"{self.client}, fsync always" if self.store == "redis-always" else str(self.client)


@dataclass(frozen=True)
class Row:
    """One operation with one number of calls in flight: our client, and those it is compared with."""

    family: str
    operation: Operation
    in_flight: int
    ours: Contender
    theirs: tuple[Contender, ...]
    aim: float

    @property
    def name(self) -> str:
        return f"{self.family} {self.operation} {self.in_flight}"


PYTHON = Client("python", "quorate", label="quorate")
PYTHON_ASYNC = Client("python", "quorate-async", label="quorate")
NODE = Client("node", "quorate")
REDIS_PY = Client("python", "redis-py", label="redis-py + hiredis")
REDIS_PY_PLAIN = Client("python", "redis-py", hiredis=False)
REDIS_ASYNCIO = Client("python", "redis.asyncio", label="redis.asyncio + hiredis")
REDIS_ASYNCIO_PLAIN = Client("python", "redis.asyncio", hiredis=False)
IOREDIS = Client("node", "ioredis")
IOREDIS_PIPELINING = Client("node", "ioredis-pipelining", label="ioredis, auto-pipelining")
NODE_REDIS = Client("node", "node-redis")

# Name, depths, our client, their clients (the weaker form of another last), and the aim for gets at the greatest depth.
FAMILIES = (
    ("python", THREADS, PYTHON, (REDIS_PY, REDIS_PY_PLAIN), 1.0),
    ("asyncio", IN_FLIGHT, PYTHON_ASYNC, (REDIS_ASYNCIO, REDIS_ASYNCIO_PLAIN), 3.0),
    ("node", IN_FLIGHT, NODE, (IOREDIS, IOREDIS_PIPELINING, NODE_REDIS), 1.0),
)

# Variants that are shown for gets, to make clear which is the stronger one, and left out for puts, where every client
# is measured with two stores.
PLAIN = (REDIS_PY_PLAIN, REDIS_ASYNCIO_PLAIN)


def ycsb_rows() -> list[Row]:
    """YCSB workload B on three nodes."""
    found = []
    for family, depths, ours, theirs, _ in FAMILIES:
        if YCSB_IN_FLIGHT in depths:
            contenders = tuple(Contender(client, "valkey-3") for client in theirs if client not in PLAIN)
            found.append(Row(family, "ycsb-b", YCSB_IN_FLIGHT, Contender(ours, "quorate-3"), contenders, 1.0))
    return found


def rows() -> list[Row]:
    """All rows, in the order of the table."""
    found = []
    for family, depths, ours, theirs, deepest_aim in FAMILIES:
        for depth in depths:
            contenders = tuple(Contender(client, "redis") for client in theirs)
            aim = deepest_aim if depth == depths[-1] else 1.0
            found.append(Row(family, "get", depth, Contender(ours, "quorate"), contenders, aim))
    for family, depths, ours, theirs, _ in FAMILIES:
        strong = [client for client in theirs if client not in PLAIN]
        for depth in depths:
            # A put is acknowledged when it is on disk, so only a Redis that syncs every write promises as much.
            synced = [Contender(client, "redis-always") for client in strong]
            unsynced = [Contender(client, "redis", counts=False) for client in strong]
            found.append(Row(family, "put", depth, Contender(ours, "quorate"), (*synced, *unsynced), 1.0))
    return found
