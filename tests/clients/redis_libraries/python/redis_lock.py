"""The lock of redis-py."""

import sys
from concurrent.futures import ThreadPoolExecutor

from redis import Redis

redis = Redis.from_url(sys.argv[1])
with redis.lock("lock", timeout=600) as lock:
    assert lock.owned() and not redis.lock("lock").acquire(blocking=False)
    assert lock.extend(600) and 600 < redis.ttl("lock") <= 1200
    assert lock.reacquire() and 0 < redis.ttl("lock") <= 600
assert not lock.locked()

abandoned = redis.lock("lock", timeout=0.2)
assert abandoned.acquire()
with redis.lock("lock", blocking_timeout=60):
    assert not abandoned.owned()


def increment(_):
    with redis.lock("lock", sleep=0.01, blocking_timeout=60):
        redis.set("count", int(redis.get("count") or 0) + 1)


with ThreadPoolExecutor(4) as pool:
    list(pool.map(increment, range(20)))
assert redis.get("count") == b"20"
