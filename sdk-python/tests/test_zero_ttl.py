"""A TTL of zero means "never" in other stores, so no call may take it for "at once"."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from quorate import Bucket, Client, InvalidRequestError

CALLS: dict[str, Callable[[Bucket, str], object]] = {
    "put": lambda bucket, key: bucket.put(key, "1", ttl=0),
    "put_many": lambda bucket, key: bucket.put_many([(key, "1")], ttl=0),
    "update": lambda bucket, key: bucket.update(key, lambda _: "1", ttl=0),
    "compare_and_set": lambda bucket, key: bucket.compare_and_set(key, "7", "1", ttl=0),
    "increment": lambda bucket, key: bucket.increment(key, ttl=0),
    "touch": lambda bucket, key: bucket.touch(key, 0),
    "renew": lambda bucket, key: bucket.get(key, renew=0),
}


@pytest.mark.parametrize("call", CALLS)
def test_a_call_with_a_zero_ttl_changes_nothing(db: Client, key: str, call: str) -> None:
    bucket = db.bucket("strong")
    bucket.put(key, "7")
    with pytest.raises(InvalidRequestError, match="above zero"):
        CALLS[call](bucket, key)
    assert bucket.get_value(key) == b"7"


def test_a_bucket_with_a_zero_ttl_takes_no_writes(db: Client, key: str) -> None:
    db.bucket("strong").put(key, "7")
    bucket = db.bucket("strong", ttl=0)
    for write in (lambda: bucket.put(key, "1"), lambda: bucket.increment(key), lambda: bucket.update(key, max)):
        with pytest.raises(InvalidRequestError, match="above zero"):
            write()
    assert bucket.get_value(key) == b"7"


def test_a_score_with_a_zero_ttl_is_refused(db: Client, key: str) -> None:
    ranking = db.bucket("default", level="quorum").ranking(key)
    ranking.set("ann", 7)
    for write in (ranking.set, ranking.set_best, ranking.add):
        with pytest.raises(InvalidRequestError, match="above zero"):
            write("ann", 9, ttl=0)
    assert ranking.score("ann") == 7
