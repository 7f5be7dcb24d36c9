"""Django's own tests for cache backends and session engines, run against the adapters."""

import importlib
import sys
import unittest

import django
import pytest
from cluster import Cluster
from django.conf import settings
from django.test import SimpleTestCase, TestCase, override_settings
from django.test.utils import setup_databases, teardown_databases
from upstream import fetch_tests

from quorate.django.sessions import SessionStore

sys.path.append(str(fetch_tests("django")))
settings.configure(
    SECRET_KEY="only for tests",
    ALLOWED_HOSTS=["testserver"],
    USE_TZ=False,
    INSTALLED_APPS=["django.contrib.sessions", "cache", "sessions_tests"],
    # Some cases cache model instances.
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
)
django.setup()
caching = importlib.import_module("cache.tests")
sessions = importlib.import_module("sessions_tests.tests")

# The only skipped cases. Django skips the same three for Redis and Memcached.
no_culling = unittest.skip("MAX_ENTRIES and CULL_FREQUENCY do not apply: entries stay until they expire")


@pytest.fixture(scope="module", autouse=True)
def configured():
    databases = setup_databases(verbosity=0, interactive=False)
    with Cluster(3) as cluster:
        url = f"quorate://{cluster.endpoints}?timeout=30s"
        caches = caching.caches_setting_for_tests(BACKEND="quorate.django.Cache", LOCATION=url)
        with override_settings(CACHES=caches, SESSION_QUORATE_URL=url):
            yield
    teardown_databases(databases, verbosity=0)


class TestCache(caching.BaseCacheTests, TestCase):
    @no_culling
    def test_cull(self):
        super().test_cull()

    @no_culling
    def test_zero_cull(self):
        super().test_zero_cull()

    @no_culling
    def test_cull_delete_when_store_empty(self):
        super().test_cull_delete_when_store_empty()


class TestSessions(sessions.SessionTestsMixin, SimpleTestCase):
    backend = SessionStore
