"""What only the Python clients have in their calls: Python's types as arguments and results, defaults of buckets, resolvers.
What every client must do is in the repository's `tests/clients/scenarios/`.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

import quorate
from quorate import Client, Context, Found, Stored
from quorate.resolvers import last_written, union_of_json_sets, union_of_lines


def found(answer: Found | quorate.Absent | quorate.QuorateError | None) -> Found:
    """The answer, which must have values."""
    assert isinstance(answer, Found), answer
    return answer


@pytest.mark.parametrize(
    "value",
    ["text", "ü", b"bytes", bytearray(b"array"), memoryview(b"view")[1:], b"", ""],
)
def test_keys_and_values_are_text_or_bytes(db: Client, key: str, value: Any) -> None:
    expected = value.encode() if isinstance(value, str) else bytes(value)
    db.put(key, value)
    assert found(db.get(key.encode())).value == expected
    assert found(db.get(memoryview(key.encode()))).value == expected


def test_siblings_say_what_they_are(db: Client, key: str) -> None:
    before = datetime.now(UTC)
    stored = db.put(key, "value")
    (sibling,) = found(db.get(key)).siblings
    assert (sibling.value, sibling.value_bytes, sibling.clock) == (b"value", 5, stored.clock)
    assert len(sibling.hash) == 32 and int(sibling.hash, 16) > 0
    assert before - timedelta(seconds=30) < sibling.written_at < datetime.now(UTC) + timedelta(seconds=30)


def test_a_value_says_when_it_expires(db: Client, key: str) -> None:
    db.bucket("default", ttl=3600).put(key, "value", level="quorum")
    answer = found(db.get(key, level="quorum"))
    assert answer.expires_at is not None and answer.expires_at == answer.siblings[0].expires_at
    assert timedelta(0) < answer.expires_at - datetime.now(UTC) <= timedelta(seconds=3601)
    for _ in range(3):
        db.update(key, lambda seen: seen[0] + b"+", level="quorum")
    after = found(db.get(key, level="quorum"))
    assert (after.value, after.expires_at) == (b"value+++", answer.expires_at)


def test_batches_take_mappings_and_iterators(db: Client, key: str) -> None:
    keys = [f"{key} {index}" for index in range(100)]
    assert all(isinstance(each, Stored) for each in db.put_many({each: each for each in keys}))
    assert [found(each).value.decode() for each in db.get_many(iter(keys))] == keys


def test_entries_of_a_batch_may_have_contexts(db: Client, key: str) -> None:
    seen = db.put(key, "1").context
    entries: list[Any] = [(key, b"2", seen), (f"{key} of another", b"2", seen), (f"{key} without", b"2", None)]
    replaced, refused, written = db.put_many(entries, return_errors=True)
    assert isinstance(replaced, Stored) and replaced.siblings == 1 and isinstance(written, Stored)
    assert isinstance(refused, quorate.InvalidRequestError)


def test_buckets_have_defaults(db: Client, key: str) -> None:
    bucket = db.bucket("apart", level="all", timeout=60)
    bucket.put(key, "value")
    assert found(bucket.get(key)).receipt.need == 3
    assert found(bucket.get(key, level="one")).receipt.need == 1
    assert found(db.bucket("apart", r=2).get(key)).receipt.need == 2
    assert db.bucket("apart", w=3).put(key, "value").receipt.need == 3
    assert bucket.name == "apart" and repr(bucket) == "Bucket('apart')"


def test_resolvers_make_one_value_of_concurrent_ones(db: Client, key: str) -> None:
    plain = db.bucket("resolved")
    plain.put(key, "milk")
    plain.put(key, "bread\nmilk", context=Context.EMPTY)
    answer = found(db.bucket("resolved", resolver=union_of_lines).get(key))
    assert answer.value == b"bread\nmilk" and answer.value is answer.value
    assert answer.is_conflict and len(answer.siblings) == 2
    assert found(db.bucket("resolved", resolver=last_written).get(key)).value == b"bread\nmilk"
    assert found(db.bucket("resolved", resolver=lambda values: f"{len(values)}").get(key)).value == b"2"
    scanned = db.bucket("resolved", resolver=union_of_lines).scan(values=True)
    assert [found(each.found).value for each in scanned if each.key == key.encode()] == [b"bread\nmilk"]


def test_an_explanation_names_the_coordinators(db: Client, key: str) -> None:
    names = {node.name for node in db.ring.nodes}
    explanation = db.explain(key)
    assert explanation.write_coordinator in names and explanation.read_coordinator in names
    assert set(db.ping()) == names == {node.name for node in db.stats().nodes}


def test_resolvers_of_the_package_are_commutative_unions() -> None:
    assert union_of_lines([b"b\na", b"c", b""]) == union_of_lines([b"c", b"a\nb"]) == b"a\nb\nc"
    assert union_of_json_sets([b'["b", 1]', b'["a"]']) == b'["a","b",1]'
    assert last_written([b"1", b"2"]) == b"2"
