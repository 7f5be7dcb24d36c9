"""cachelib's own tests for backends, run against the adapter. No case is skipped."""

import importlib
import sys

import pytest
from cluster import Cluster
from upstream import fetch_tests

from quorate.cachelib import Cache

# These modules import cachelib's `conftest` by name, so this folder must not have one.
sys.path.append(str(fetch_tests("cachelib")))
SUITES = {
    "common": "CommonTests",
    "clear": "ClearTests",
    "has": "HasTests",
    "delete_many_with_prefix": "DeleteManyWithPrefixTests",
    "serializer": "SerializerTests",
}


@pytest.fixture(scope="module")
def url():
    with Cluster(3) as cluster:
        yield f"quorate://{cluster.endpoints}?timeout=30s"


class TestCache(*(getattr(importlib.import_module(module), name) for module, name in SUITES.items())):
    @pytest.fixture(autouse=True, params=[None, "prefix:"])
    def empty_bucket(self, request, url):
        assert Cache(url).clear()
        self.cache_factory = lambda **options: Cache(url, **{"key_prefix": request.param, **options})
