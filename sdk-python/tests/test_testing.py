"""``quorate.testing`` as an application's test uses it: the nodes of a real cluster are killed, restarted, paused and partitioned, and
the client sees what it would see in production."""

from __future__ import annotations

import asyncio
import json
import os
import pathlib
import signal
import subprocess
import sys
import time
from collections.abc import Callable

import pytest

import quorate
from conftest import NODE_SETTINGS, PATIENT
from quorate.testing import LocalCluster, LocalClusterError, binary

TIMEOUT = 0.8
"""How long an operation on the wrong side of a partition tries: long enough for a first attempt to fail."""

TEST_TIMEOUT = 300
"""How long a change may take to be noticed, on a machine that may be busy."""

MISSING = (quorate.TimeoutError, quorate.UnavailableError, quorate.QuorumTimeoutError)


def until(what: str, is_so: Callable[[], bool]) -> None:
    began = time.monotonic()
    while not is_so():
        assert time.monotonic() - began < TEST_TIMEOUT, f"waited in vain until {what}"
        time.sleep(0.05)


def put_until_it_succeeds(db: quorate.Client, level: quorate.Level) -> None:
    """Waits until the client notices that a node is back."""

    def succeeds() -> bool:
        try:
            db.put("key", "value", level=level)
        except quorate.QuorateError:
            return False
        return True

    until(f"a put at {level} succeeds", succeeds)


def test_nodes_are_killed_paused_and_partitioned_and_come_back() -> None:
    with LocalCluster(nodes=3, settings=NODE_SETTINGS) as cluster, cluster.client(timeout=60) as db:

        def is_missed(level: quorate.Level) -> None:
            with pytest.raises(MISSING):
                db.put("key", "value", level=level, timeout=TIMEOUT)

        put_until_it_succeeds(db, "all")
        # The log is written by a thread of its own.
        until("the start is logged", lambda: "serving" in cluster.log(1))
        cluster.kill(1)
        killed = cluster.status().nodes[1]
        assert killed.state == "ended" and "SIGKILL" in str(killed.ended) and killed.process is None
        put_until_it_succeeds(db, "quorum")
        is_missed("all")
        cluster.restart(1)
        put_until_it_succeeds(db, "all")
        until("the restart is logged", lambda: cluster.log(1).count("serving") >= 2)

        cluster.pause(0, 2)
        is_missed("quorum")
        cluster.resume(0, 2)
        put_until_it_succeeds(db, "all")

        cluster.partition([[0], [1, 2]])
        is_missed("quorum")
        cluster.partition([[0], [1, 2]], clients=1)
        status = cluster.status()
        assert (status.groups, status.clients) == (((0,), (1, 2)), 1)
        put_until_it_succeeds(db, "quorum")
        cluster.heal()
        assert cluster.status().groups is None
        put_until_it_succeeds(db, "all")


def test_nodes_join_leave_and_are_replaced() -> None:
    with LocalCluster(nodes=3, settings=NODE_SETTINGS) as cluster, cluster.client(level="quorum", timeout=60) as db:
        db.put("key", "value")
        assert cluster.add_node() == 3
        cluster.remove_node(0)
        assert cluster.replace_node(1) == 4
        assert [node.state for node in cluster.status().nodes] == ["ended", "ended", "running", "running", "running"]
        found = db.get("key", level="all")
        assert found is not None and found.value == b"value"
        # The cluster still works.
        cluster.kill(3)
        put_until_it_succeeds(db, "quorum")
        cluster.restart(3)
        put_until_it_succeeds(db, "all")
        with pytest.raises(LocalClusterError, match="no node 9"):
            cluster.remove_node(9)


def test_asyncio_uses_the_same_class() -> None:
    async def main() -> None:
        async with LocalCluster(nodes=1, settings={"deadlines.default_ms": 500}) as cluster:
            async with await quorate.connect_async(cluster.endpoints, **PATIENT) as db:
                await db.put("key", "value")
                cluster.restart(0)
                found = await db.get("key")
                assert found is not None and found.value == b"value"

    asyncio.run(main())


def test_what_is_asked_in_vain_is_an_error_that_says_why(cluster: LocalCluster) -> None:
    with pytest.raises(LocalClusterError, match="no node 3"):
        cluster.kill(3)
    with pytest.raises(LocalClusterError, match="needs a node"):
        cluster.kill()
    with pytest.raises(LocalClusterError, match="more than once"):
        cluster.partition([[0], [0]])
    with pytest.raises(LocalClusterError, match="no.such.setting"):
        LocalCluster(settings={"no.such.setting": 1})
    closed = LocalCluster(nodes=1)
    closed.close()
    closed.close()
    with pytest.raises(LocalClusterError, match="closed"):
        closed.heal()


def test_a_directory_keeps_the_data_for_the_next_cluster(tmp_path: pathlib.Path) -> None:
    directory = tmp_path / "cluster"
    with LocalCluster(nodes=1, directory=directory) as cluster, cluster.client(**PATIENT) as db:
        db.put("key", "kept")
    with LocalCluster(nodes=1, directory=directory) as cluster, cluster.client(**PATIENT) as db:
        found = db.get("key")
        assert found is not None and found.value == b"kept"


def test_a_binary_that_is_not_there_is_an_error_that_names_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_BINARY", "/nowhere/quorate")
    with pytest.raises(LocalClusterError, match="QUORATE_BINARY names /nowhere/quorate"):
        LocalCluster()


PROGRAM = """
import json, os, sys, time
from quorate.testing import LocalCluster
cluster = LocalCluster(nodes=2)
cluster.pause(0)
nodes = [[node.process, str(node.data)] for node in cluster.status().nodes]
if sys.argv[1] == "forked child" and os.fork() == 0:
    time.sleep(600)      # It holds a copy of the pipe by which the cluster would notice the end.
    os._exit(0)
print(json.dumps(nodes), flush=True)
if sys.argv[1] != "exit":
    time.sleep(600)
"""


@pytest.mark.parametrize("how", ["exit", "kill", "forked child"])
def test_nothing_is_left_of_a_program_however_it_ends(how: str) -> None:
    environment = {**os.environ, "QUORATE_BINARY": str(binary())}
    command = [sys.executable, "-c", PROGRAM, how]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment, process_group=0) as process:
        assert process.stdout is not None
        nodes: list[tuple[int, str]] = json.loads(process.stdout.readline())
        if how == "exit":
            assert process.wait(TEST_TIMEOUT) == 0
        else:
            process.kill()
        left = [pathlib.Path(f"/proc/{id}") for id, _ in nodes] + [pathlib.Path(nodes[0][1]).parent]
        try:
            until("nothing is left", lambda: not any(path.exists() for path in left))
        finally:
            if how == "forked child":
                os.killpg(process.pid, signal.SIGKILL)


PATIENT_DEFAULTS = """
import functools, quorate
quorate.connect = functools.partial(quorate.connect, timeout=120, connect_timeout=10)
"""
"""For clients of the example that set no timeouts: the defaults are too short for a busy machine."""


def test_the_example_of_the_page_works_as_it_stands_there(tmp_path: pathlib.Path) -> None:
    page = pathlib.Path(__file__).resolve().parents[2] / "docs" / "guides" / "testing.md"
    (tmp_path / "conftest.py").write_text(PATIENT_DEFAULTS)
    (tmp_path / "test_page.py").write_text(page.read_text().split("```python\n")[1].split("```")[0])
    environment = {**os.environ, "QUORATE_BINARY": str(binary())}
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--rootdir", str(tmp_path), str(tmp_path)]
    ended = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=4 * TEST_TIMEOUT)
    assert ended.returncode == 0 and "2 passed" in ended.stdout, ended.stdout + ended.stderr


@pytest.mark.long
def test_a_region_that_is_cut_off_catches_up_after_healing() -> None:
    with LocalCluster(1, regions=["east", "west"], settings=NODE_SETTINGS) as cluster:
        with pytest.raises(LocalClusterError, match="no region north"):
            cluster.cut_off("north")
        cluster.cut_off("west")
        assert cluster.add_node() == 2
        assert (cluster.region_nodes("east"), cluster.region_nodes("West")) == ((0, 2), (1,))
        with cluster.client(**PATIENT) as east, quorate.connect(cluster.region_endpoints("west"), **PATIENT) as west:
            east.put("cart", "milk")
            time.sleep(TIMEOUT)
            assert west.get("cart") is None
            cluster.heal()
            until("the write arrives", lambda: west.get("cart") is not None)
