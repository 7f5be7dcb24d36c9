"""Contexts, errors and other values: equality, hashing, pickling, what they print."""

from __future__ import annotations

import builtins
import copy
import pickle
from typing import Any

import pytest

import quorate
from quorate import Client, Context, errors


def test_contexts_have_bytes_and_text_and_come_back_from_both(db: Client, key: str) -> None:
    context = db.put(key, "value").context
    assert context is not None
    assert Context.from_bytes(bytes(context)) == context == Context.parse(str(context))
    assert hash(Context.parse(str(context))) == hash(context)
    for other in (pickle.loads(pickle.dumps(context)), copy.copy(context), copy.deepcopy(context)):
        assert other == context and isinstance(other, Context)
    assert eval(repr(context), {"Context": Context}) == context
    assert {context: 1}[Context.parse(str(context))] == 1
    assert context != Context.EMPTY and not context.is_empty
    restored = Context.from_bytes(bytes(context))
    assert db.put(key, "next", context=restored).siblings == 1


def test_the_empty_context_is_empty() -> None:
    assert Context.EMPTY.is_empty and bytes(Context.EMPTY) == b"" and str(Context.EMPTY) == ""
    assert pickle.loads(pickle.dumps(Context.EMPTY)) == Context.EMPTY
    assert repr(Context.EMPTY) == "Context.EMPTY"


def test_what_is_no_context_is_refused(db: Client, key: str) -> None:
    with pytest.raises(TypeError):
        db.put(key, "value", context=b"bytes")  # type: ignore[call-overload]  # pyright: ignore
    with pytest.raises(TypeError):
        Context.from_bytes("text")  # type: ignore[arg-type]  # pyright: ignore
    with pytest.raises(quorate.InvalidRequestError):
        Context.parse("not base64url!")
    with pytest.raises(quorate.TooLargeError):
        Context.from_bytes(bytes(1_000_000))
    with pytest.raises(TypeError):
        Context()
    with pytest.raises(quorate.InvalidRequestError):
        db.put(key, "value", context=Context.from_bytes(b"made up"))


def test_answers_are_immutable_comparable_and_say_what_they_are(db: Client, key: str) -> None:
    stored = db.put(key, "value")
    first, second = db.get(key, level="all"), db.get(key, level="all")
    assert first is not None and second is not None
    assert first.siblings == second.siblings and hash(first) == hash(second)
    assert first != stored and {first: 1}
    assert repr(first) == "Found(value=b'value')"
    assert repr(stored) == f"Stored(siblings=1, clock={stored.clock})"
    assert repr(db.lookup("no such key")).startswith("Absent(context=Context.")
    assert not db.lookup("no such key")
    for answer, attribute in [
        (first, "value"),
        (stored, "clock"),
        (first.receipt, "need"),
        (first.siblings[0], "value"),
    ]:
        with pytest.raises(AttributeError):
            setattr(answer, attribute, 1)
    receipt = stored.receipt
    assert receipt == copy.copy(receipt) and hash(receipt) == hash(copy.copy(receipt))
    assert pickle.loads(pickle.dumps(receipt)) == receipt


@pytest.mark.parametrize("name", [name for name in errors.__all__ if name != "QuorateError"])
def test_errors_keep_what_they_know_when_they_are_pickled(name: str) -> None:
    kind: type[quorate.QuorateError] = getattr(errors, name)
    error = kind("text", "code", "message", True, True, "n1", 2, 3.5, 2, 1)
    copied = pickle.loads(pickle.dumps(error))
    assert type(copied) is kind and str(copied) == "text" and copied.args == error.args
    for field in ("code", "message", "retryable", "maybe_applied", "node", "attempts", "elapsed_ms", "need", "got"):
        assert getattr(copied, field) == getattr(error, field)


def test_errors_know_how_the_call_went(db: Client, key: str) -> None:
    with pytest.raises(quorate.TooLargeError) as caught:
        db.put(key, b"x" * 5_000_000)
    error = caught.value
    assert error.code == "too_large" and not error.retryable and not error.maybe_applied
    assert error.message and error.message in str(error)
    with pytest.raises(quorate.QuorateError) as caught_late:
        db.get(key, timeout=0)
    late = caught_late.value
    assert isinstance(late, builtins.TimeoutError)
    assert late.code == "timeout" and late.elapsed_ms >= 0 and not late.maybe_applied


WRONG_TYPES: list[tuple[str, tuple[Any, ...], dict[str, Any], type[Exception], str]] = [
    ("get", (5,), {}, TypeError, "key: expected str or a bytes-like object, not int"),
    ("get", (None,), {}, TypeError, "key: expected str or a bytes-like object, not NoneType"),
    ("put", ("k", 5), {}, TypeError, "value: expected str or a bytes-like object, not int"),
    ("put", ("k", {}), {}, TypeError, "value: .* not dict"),
    ("get", ("k",), {"level": "most"}, ValueError, "expected 'one', 'available', 'quorum', 'atomic', 'each_quorum' or 'all', not 'most'"),
    ("get", ("k",), {"level": 1}, TypeError, "level"),
    ("get", ("k",), {"r": "two"}, TypeError, "r: expected an integer"),
    ("get", ("k",), {"n": 2.5}, TypeError, "n: expected an integer"),
    ("get", ("k",), {"r": -1}, ValueError, "r: -1 is not a valid number of replicas"),
    ("get", ("k",), {"r": 2**70}, ValueError, "r: out of range"),
    ("put", ("k", "v"), {"w": 300}, ValueError, "w: 300 is not a valid number of replicas"),
    ("get", ("k",), {"timeout": "soon"}, TypeError, "timeout: expected a number of seconds"),
    ("get", ("k",), {"timeout": -1}, ValueError, "timeout: -1 is not a valid number of seconds"),
    ("get", ("k",), {"timeout": float("nan")}, ValueError, "timeout"),
    ("get", ("k",), {"timeout": float("inf")}, ValueError, "timeout"),
    ("put", ("k", "v"), {"ttl": "1 day"}, TypeError, "ttl: expected a number of seconds"),
    ("put", ("k", "v"), {"context": "text"}, TypeError, "context: expected a quorate.Context"),
    ("get_many", ("one key",), {}, TypeError, "keys: expected an iterable of keys"),
    ("get_many", (5,), {}, TypeError, "not iterable"),
    ("put_many", (["ab"],), {}, TypeError, "entries: expected a mapping"),
    ("put_many", ([("a",)],), {}, TypeError, "entries: expected a mapping"),
    ("put_many", ([("a", "b", "c")],), {}, TypeError, "context: expected a quorate.Context"),
    ("delete_many", ([5],), {}, TypeError, "key: expected str or a bytes-like object, not int"),
    ("bucket", ("b",), {"resolver": 5}, TypeError, "resolver: expected a function"),
    ("bucket", (5,), {}, TypeError, "name"),
]


@pytest.mark.parametrize(("method", "arguments", "options", "kind", "message"), WRONG_TYPES)
def test_wrong_arguments_are_refused_clearly(
    db: Client,
    method: str,
    arguments: tuple[Any, ...],
    options: dict[str, Any],
    kind: type[Exception],
    message: str,
) -> None:
    sent = db.stats().operations_sent
    with pytest.raises(kind, match=message):
        getattr(db, method)(*arguments, **options)
    assert db.stats().operations_sent == sent


def test_a_text_that_has_no_utf8_is_refused(db: Client) -> None:
    with pytest.raises(UnicodeEncodeError):
        db.get("\ud800")


@pytest.mark.parametrize("endpoints", [5, [5], None])
def test_addresses_of_another_type_are_refused(endpoints: Any) -> None:
    with pytest.raises(TypeError, match="endpoints"):
        quorate.connect(endpoints)


def test_no_address_and_no_name_of_a_bucket_are_refused(db: Client) -> None:
    nothings: list[str | list[str]] = ["", [], " , "]
    for nothing in nothings:
        with pytest.raises(quorate.InvalidRequestError):
            quorate.connect(nothing)
    with pytest.raises(quorate.InvalidRequestError):
        db.bucket("").get("key")
