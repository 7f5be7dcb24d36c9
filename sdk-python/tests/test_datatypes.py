"""The Python side of counters, sets, maps, groups and expiry. The scenarios cover what all clients share."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta, timezone
from typing import Any

import pytest
from conftest import Run

from quorate import AsyncClient, Client, DecodeError, InvalidRequestError, codecs


def test_members_are_whole_strings_or_utf8(db: Client, key: str) -> None:
    tags = db.bucket("default", level="quorum").set(key)
    tags.add("green", "thé".encode())
    tags.add()
    with pytest.raises(InvalidRequestError, match="member: expected UTF-8"):
        tags.add("loose", b"\xff")
    several: Any = ["loose"]
    with pytest.raises(TypeError, match="not list"):
        tags.add(several)
    assert tags.get() == frozenset({"green", "thé"})


def test_a_zero_ttl_is_refused(db: Client, key: str) -> None:
    visits = db.bucket("default", level="quorum").counter(key)
    visits.add(5)
    with pytest.raises(InvalidRequestError, match="ttl"):
        visits.add(ttl=0)
    with pytest.raises(InvalidRequestError, match="ttl"):
        db.bucket("default", ttl=0).counter(key).add()
    assert visits.get() == 5


def test_a_map_holds_json_and_counters(run: Run[None], key: str) -> None:
    async def main(db: AsyncClient) -> None:
        cart = db.bucket("default", level="quorum", codec=codecs.text).map(key)
        await cart.put("note", {"gift": [True, None]})
        await cart.increment("jam")
        await cart.increment("tea", 2**60)
        with pytest.raises(TypeError, match="JSON"):
            await cart.put("note", object())
        assert await cart.get() == {"note": {"gift": [True, None]}, "jam": 1, "tea": 2**60}
        assert await cart.top(5) == [("tea", 2**60), ("jam", 1)]

    run(main)


@pytest.mark.parametrize("codec", [None, codecs.json])
def test_a_watch_shows_the_content_of_counters_sets_and_maps(db: Client, key: str, codec: Any) -> None:
    bucket = db.bucket("default", level="all", codec=codec)
    with bucket.watch(key) as watch:
        bucket.counter(f"{key}/counter").add(0)
        assert next(watch).content == 0
        bucket.set(f"{key}/set").add("a")
        assert next(watch).content == frozenset({"a"})
        bucket.map(f"{key}/map").put("a", [1])
        assert next(watch).content == {"a": [1]}
        bucket.map(f"{key}/map").delete()
        deleted = next(watch)
        assert (deleted.key, deleted.value, deleted.content) == (f"{key}/map".encode(), None, None)


def test_a_group_has_the_codec_and_defaults_of_its_bucket(db: Client) -> None:
    views = db.bucket("grouped", codec=codecs.json, ttl=timedelta(days=1), level="all").group("ann")
    with views.watch() as watch:
        views.put("a", [1])
        change = next(watch)
    assert (change.bucket, change.group, change.key, change.value) == ("grouped", b"ann", b"a", [1])
    assert change.expires_at is not None
    db.bucket("grouped", level="all").group("ann").put("b", "{")
    page = views.list(limit=1, values=True)
    assert [(item.bucket, item.group, item.key, item.value) for item in page.items] == [("grouped", b"ann", b"a", [1])]
    with pytest.raises(DecodeError) as raised:
        _ = views.list(after=page.next, values=True).items[0].value
    assert (raised.value.group, raised.value.key) == (b"ann", b"b")
    with pytest.raises(InvalidRequestError, match="values=True"):
        _ = views.list().items[0].value


def test_a_scan_resumes_after_a_cursor(db: Client) -> None:
    bucket = db.bucket("resumed", level="all")
    bucket.put_many({"a1": "", "a2": "", "a3": "", "b": ""})
    first = list(bucket.scan(prefix="a", limit=2))
    rest = list(bucket.scan(prefix="a", after=first[-1].cursor))
    assert (len(first), sorted(item.key for item in first + rest)) == (2, [b"a1", b"a2", b"a3"])


def test_expiry_takes_timedeltas_and_aware_datetimes(db: Client, key: str) -> None:
    def expiry() -> datetime:
        found = bucket.get(key)
        assert found and found.expires_at
        return found.expires_at

    bucket = db.bucket("default", level="all", timeout=timedelta(minutes=1))
    end = datetime.now(timezone(timedelta(hours=5))).replace(microsecond=123_000) + timedelta(hours=1)
    bucket.put(key, "value", expires_at=end)
    assert expiry() == end
    assert bucket.touch(key, timedelta(days=1))
    assert timedelta(hours=23) < expiry() - datetime.now(UTC) < timedelta(hours=25)
    assert bucket.get_value(key, renew=timedelta(days=7)) == b"value"

    with pytest.raises(InvalidRequestError, match="no time zone"):
        bucket.put(key, "other", expires_at=datetime.now())
    with pytest.raises(InvalidRequestError, match="not both"):
        bucket.put(key, "other", expires_at=end, ttl=1)
    with pytest.raises(InvalidRequestError, match="ttl"):
        bucket.put(key, "other", ttl=timedelta(seconds=-1))
    assert bucket.get_value(key) == b"value"
    bucket.put(key, "forever", expires_at=datetime.max.replace(tzinfo=UTC))
    assert bucket.exists(key)
    bucket.put(key, "over", expires_at=datetime(1960, 1, 1, tzinfo=UTC))
    assert not bucket.exists(key)


def test_trim_and_clear_delete_nothing_if_an_argument_is_wrong(db: Client, key: str) -> None:
    group: Any = db.bucket("default", level="quorum").group(key)
    group.put("tea", "green")
    for keep_last in (None, -1, 0.5, "0", False):
        with pytest.raises((TypeError, InvalidRequestError), match="keep_last"):
            group.trim(keep_last=keep_last)
    with pytest.raises(TypeError):
        group.trim()
    with pytest.raises(TypeError):
        group.clear("jam")
    assert group.count() == 1
