"""The fixed window of limits."""

import sys
import time

from limits import parse, storage, strategies

limiter = strategies.FixedWindowRateLimiter(storage.storage_from_string(sys.argv[1]))
hourly, brief = parse("3/hour"), parse("1/second")
assert limiter.storage.check()
assert [limiter.hit(hourly, "ada") for _ in range(4)] == [True, True, True, False]
assert limiter.hit(hourly, "bob", cost=2)
window = limiter.get_window_stats(hourly, "bob")
assert window.remaining == 1 and 3000 < window.reset_time - time.time() <= 3601

limiter.clear(hourly, "ada")
assert limiter.hit(hourly, "ada")

assert not limiter.hit(brief, "ada", cost=2)
time.sleep(1.5)
assert limiter.hit(brief, "ada")
