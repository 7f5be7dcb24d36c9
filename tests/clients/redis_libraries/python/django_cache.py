"""Django's own Redis cache, or django-redis, as the second argument says."""

import sys
import time

from django.conf import settings
from django.core.cache import cache

url, backend = sys.argv[1:]
settings.configure(CACHES={"default": {"BACKEND": backend, "LOCATION": url}})

cache.set("user", {"name": "ada"})
assert cache.get("user") == {"name": "ada"}
assert not cache.add("user", "other")
assert cache.add("count", 1)
assert (cache.incr("count", 5), cache.decr("count")) == (6, 5)
assert cache.incr_version("count") == 2
assert (cache.get("count"), cache.get("count", version=2)) == (None, 5)
assert cache.delete("user") and not cache.has_key("user")

cache.set_many({"a": 1, "b": 2, "c": 3}, timeout=600)
assert cache.get_many(["a", "b", "missing"]) == {"a": 1, "b": 2}
cache.delete_many(["a", "b"])
assert cache.get_many(["a", "b", "c"]) == {"c": 3}

cache.set_many({"brief": 1}, timeout=1)
assert cache.add("touched", 1) and cache.touch("touched", 1)
time.sleep(1.5)
assert cache.get_many(["brief", "touched", "c"]) == {"c": 3}

if backend.startswith("django_redis"):
    assert 0 < cache.ttl("c") < 600
    assert cache.persist("c") and cache.ttl("c") is None
    cache.set_many({"page:1": 1, "page:2": 2})
    assert sorted(cache.keys("page:*")) == ["page:1", "page:2"]
    assert cache.delete_pattern("page:*") == 2
    assert cache.keys("page:*") == []
    with cache.lock("lock", timeout=600):
        assert not cache.lock("lock").acquire(blocking=False)

cache.clear()
assert (cache.get("c"), cache.get("count", version=2)) == (None, None)
