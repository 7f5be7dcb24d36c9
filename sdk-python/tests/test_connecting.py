"""URLs, the environment, lazy clients, buckets from code, gevent and the pytest plugin."""

from __future__ import annotations

import asyncio
import os
import pathlib
import subprocess
import sys
from typing import Any
from unittest import mock

import pytest
from conftest import PATIENT, RUN_SECONDS

import quorate
from quorate.testing import LocalCluster


def output(*arguments: str, **variables: str) -> str:
    """Runs Python, which must succeed."""
    command, environment = [sys.executable, *arguments], {**os.environ, **variables}
    ended = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=RUN_SECONDS, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


def test_arguments_override_the_url_from_the_environment(
    cluster: LocalCluster, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("QUORATE_URL", f"{cluster.url}/from-url?level=all&timeout=60s")
    with quorate.from_env(timeout=None) as db, quorate.from_env(level="one", lazy=True) as other:
        assert (db.name, other.name) == ("from-url", "from-url")
        assert (db.put(key, "").receipt.need, other.put(key, "").receipt.need) == (3, 1)


def test_a_lazy_client_checks_its_settings_but_does_not_connect() -> None:
    with pytest.raises(quorate.InvalidRequestError, match="colour") as raised:
        quorate.connect("quorate://s3cr.et@127.0.0.1:1?colour=red", lazy=True)
    assert "s3cr" not in str(raised.value)
    misspelled: dict[str, Any] = {"timeuot": 1}
    with pytest.raises(TypeError, match="timeuot"):
        quorate.connect(lazy=True, **misspelled)
    with quorate.connect("127.0.0.1:1", lazy=True, fail_fast=True) as db:
        counter = db.bucket("a").group("b").counter("c")
        with pytest.raises(quorate.ConnectionError):
            counter.add()
    with pytest.raises(quorate.ClientClosedError):
        counter.add()


def test_a_lazy_client_and_its_handles_work_in_every_generation_of_forks(cluster: LocalCluster, key: str) -> None:
    program = """
import asyncio, os, sys, quorate
db, other = quorate.from_env(lazy=True), quorate.from_env_async(lazy=True)
counter, awaited = (client.bucket("forked").group("g").counter(sys.argv[1]) for client in (db, other))
for generation in range(3):
    if child := os.fork():
        assert os.waitpid(child, 0)[1] == 0
        break
    counter.add(1)
    asyncio.run(awaited.add(10))
print(counter.get(), len(db.ring.nodes))
"""
    url = f"{cluster.url}?level=all&timeout=60s"
    assert output("-c", program, key, QUORATE_URL=url).splitlines() == ["33 3"] * 4


def test_a_lazy_client_notices_a_fork_that_bypasses_the_interpreter(cluster: LocalCluster, key: str) -> None:
    program = """
import ctypes, os, sys, quorate
db = quorate.from_env(lazy=True)
db.put(sys.argv[1], "parent")
if child := ctypes.PyDLL(None).fork():
    sys.exit(os.waitpid(child, 0)[1] != 0)
print(db.get(sys.argv[1]).text, flush=True)
os._exit(0)
"""
    assert output("-c", program, key, QUORATE_URL=f"{cluster.url}?level=all&timeout=30s").split() == ["parent"]


def test_a_lazy_asyncio_client_needs_no_loop_and_outlives_loops(cluster: LocalCluster, key: str) -> None:
    db = quorate.connect_async(cluster.url, lazy=True, level="quorum", timeout=RUN_SECONDS)
    with pytest.raises(quorate.InvalidRequestError, match="not connected yet"):
        _ = db.ring

    async def read() -> bytes | None:
        async with await db:
            return await db.get_value(key)

    asyncio.run(db.put(key, "value"))
    assert len(db.ring.nodes) == 3
    assert asyncio.run(read()) == b"value"


def test_a_mock_of_connect_async_can_be_awaited() -> None:
    with mock.patch("quorate.connect_async") as patched:
        assert isinstance(patched, mock.AsyncMock)


def test_a_lazy_client_manages_buckets(cluster: LocalCluster) -> None:
    with quorate.connect(cluster.url, lazy=True, **PATIENT) as db:
        bucket = db.ensure_bucket(
            "made", conflict_rule="last-writer-wins", level="all", codec=quorate.codecs.text, ttl=60
        )
        bucket.put("key", "value")
        found = bucket.get("key")
        assert found and found.value == "value" and found.expires_at
        assert quorate.BucketInfo("made", "last-writer-wins", "all") in db.buckets()
        with pytest.raises(quorate.ConflictError):
            db.ensure_bucket("made", conflict_rule="siblings")
        assert db.empty_bucket("made") == 1
        db.drop_bucket("made")
        assert "made" not in [info.name for info in db.buckets()]


def test_under_gevent_a_waiting_call_lets_other_greenlets_run(cluster: LocalCluster) -> None:
    program = """
import quorate
from gevent import monkey
monkey.patch_all()
import gevent, os
bucket = quorate.from_env().bucket("gevent")
with bucket.watch() as watch:
    with gevent.Timeout(0.05, False):
        print("unexpected", next(watch))
    waiting = gevent.spawn(next, watch)
    gevent.sleep(0.01)
    bucket.put("key", "value")
    print(waiting.get().value)
    waiting = gevent.spawn(list, watch)
    gevent.sleep(0.01)
print(waiting.get())

counter = quorate.from_env(lazy=True).bucket("gevent").counter("count")
gevent.joinall([gevent.spawn(counter.add) for _ in range(200)], raise_error=True)
if child := os.fork():
    assert os.waitpid(child, 0)[1] == 0
else:
    counter.add()
    os._exit(0)
print(gevent.get_hub().threadpool.apply(counter.get), gevent.wait(timeout=30))
"""
    printed = output("-c", program, QUORATE_URL=f"{cluster.url}?level=all&timeout=60s")
    assert printed.splitlines() == ["b'value'", "[]", "201 True"]


@pytest.mark.long
def test_each_test_with_the_fixture_gets_a_healthy_empty_cluster(tmp_path: pathlib.Path) -> None:
    (tmp_path / "pytest.ini").write_text("[pytest]\nquorate_buckets = names = strong\n")
    (tmp_path / "test_shop.py").write_text("""
import pytest, quorate

@pytest.mark.parametrize("turn", range(2))
def test_shop(quorate_db, quorate_cluster, turn):
    assert [node.state for node in quorate_cluster.status().nodes] == ["running"] * 3
    assert quorate_db.bucket("names").increment("ann", timeout=60) == 1
    with quorate.from_env(timeout=60, level="all") as db:
        assert not db.group("ann").list().items and db.counter("visits").get() == 0
        db.group("ann").put("key", "value")
        db.counter("visits").add()
    if turn == 0:
        quorate_cluster.kill(0)
        quorate_cluster.pause(1)
""")
    printed = output("-m", "pytest", "-p", "quorate.pytest_plugin", str(tmp_path), PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    assert "2 passed" in printed
