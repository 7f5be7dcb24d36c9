"""Resolvers: client-side functions that merge a key's concurrent values into one.

A resolver receives all concurrent values, oldest first, and returns one value. Set it on a bucket (`db.bucket("carts",
resolver=...)`) to apply it in `found.value`, or pass it to `update`, which also writes the result back. It must be a
pure function of its input, so that all readers agree.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import cast

from quorate import _json

__all__ = ["last_written", "union_of_json_sets", "union_of_lines"]


def last_written(values: Sequence[bytes]) -> bytes:
    """Returns the most recently written value, by the nodes' clocks.

    The other values are discarded, which suits a cache but not a shopping cart.

    >>> last_written([b"older", b"newer"])
    b'newer'
    """
    return values[-1]


def union_of_lines(values: Sequence[bytes]) -> bytes:
    """Returns the sorted union of sets that are stored with one member per line.

    As in Dynamo's shopping cart, a removed member reappears if another client wrote the set concurrently.

    >>> union_of_lines([b"milk", b"bread\\nmilk"])
    b'bread\\nmilk'
    """
    lines = {line for value in values for line in value.split(b"\n") if line}
    return b"\n".join(sorted(lines))


def union_of_json_sets(values: Sequence[bytes]) -> bytes:
    """Returns the union of JSON arrays of strings or numbers, sorted by their JSON encoding.

    >>> union_of_json_sets([b'["milk"]', b'["bread", "milk"]'])
    b'["bread","milk"]'
    """
    members: set[str] = set()
    for value in values:
        array = _json.loads_exactly(value)
        if not isinstance(array, list):
            raise TypeError(f"union_of_json_sets: expected JSON arrays, not {type(array).__name__}")
        members.update(map(_json.dumps_exactly, cast("list[object]", array)))
    return f"[{','.join(sorted(members))}]".encode()
