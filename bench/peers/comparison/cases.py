"""The types of rows, and of the contenders of each. Data only; nothing here runs anything."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

Operation = Literal["get", "put"]
# A number behind a name is that of its nodes.
Store = Literal["quorate", "quorate-3", "valkey", "valkey-3", "etcd", "etcd-3"]
WorkerKind = Literal["rust"]


@dataclass(frozen=True)
class Client:
    """A client library, by the name that its worker knows."""

    worker: WorkerKind
    name: str

    def __str__(self) -> str:
        return self.name


@dataclass(frozen=True)
class Contender:
    """A client together with the store it uses."""

    client: Client
    store: Store

    def __str__(self) -> str:
        return str(self.client)


@dataclass(frozen=True)
class Row:
    """One operation with one number of calls in flight: our client, and those it is compared with."""

    family: str
    operation: Operation
    in_flight: int
    ours: Contender
    theirs: tuple[Contender, ...]

    @property
    def name(self) -> str:
        return f"{self.family} {self.operation} {self.in_flight}"
