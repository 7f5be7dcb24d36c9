"""The scrub keeps its cursor and the age of its last pass across restarts, crashes and wrong clocks."""

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import ROOT, WAIT_SECONDS, Cluster, FakeClock, Node, binary
from region_clusters import wait_for

DAY, YEAR = 86_400, 365 * 86_400

# With so few, the weekly scrub verifies one partition with records after each start, and then pauses for an hour.
KEYS = 4


@pytest.fixture
def node() -> Iterator[Node]:
    with Cluster(1, {"background.scrub_every_hours": 0}) as cluster:
        for number in range(KEYS):
            run(cluster.nodes[0], "kv", "put", f"key-{number}", "value")
        yield cluster.nodes[0]


def run(node: Node, *arguments: str) -> str:
    command = [binary(), *arguments, f"--endpoints={node.address}", "--timeout=30s"]
    return subprocess.check_output(command, text=True, timeout=WAIT_SECONDS)


def restart(node: Node) -> None:
    """Kills the node if it runs."""
    node.start()
    node.wait()


def last_pass_ms_ago(node: Node) -> int | None:
    [status] = json.loads(run(node, "repair", "status", "--output=json"))
    return next(task["last_ms_ago"] for task in status["tasks"] if task["name"] == "scrub")


def scrub(node: Node) -> None:
    run(node, "repair", "run", "--scrub")
    wait_for(lambda: last_pass_ms_ago(node) is not None)


def progress_after(node: Node, before: float) -> float:
    return wait_for(lambda: node.metric("scrub_progress_ratio"), lambda ratio: ratio not in (0, before))


@pytest.mark.parametrize("end", [Node.stop, Node.kill])
def test_a_node_that_keeps_restarting_completes_a_pass(node: Node, end) -> None:
    del node.settings["background.scrub_every_hours"]
    positions = [0.0]
    while last_pass_ms_ago(node) is None:
        assert len(positions) <= KEYS + 1, positions
        end(node)
        restart(node)
        positions.append(progress_after(node, positions[-1]))
    assert node.metric("scrub_period_seconds") == 7 * DAY
    assert len(positions) > 2
    assert positions[:-1] == sorted(positions[:-1])


def test_the_age_includes_downtime_and_recovers_from_a_wrong_clock(node: Node, tmp_path: Path) -> None:
    node.clock = FakeClock(tmp_path)

    def age_in_days(offset: float) -> float:
        node.stop()
        node.clock.offset = offset
        restart(node)
        return node.metric("scrub_age_seconds") // DAY

    assert age_in_days(20 * DAY) == 20, "a first pass that never ends must raise the alert too"
    assert last_pass_ms_ago(node) is None
    scrub(node)
    assert node.metric("scrub_age_seconds") < DAY
    assert age_in_days(20 * DAY + YEAR) == 365
    assert age_in_days(-YEAR) == 0
    wait_for(lambda: node.metric("scrub_age_seconds") > 0)
    assert age_in_days(23 * DAY) == 3
    assert last_pass_ms_ago(node) // 1000 // DAY == 3


@pytest.mark.long
def test_the_cursor_survives_a_rollback() -> None:
    releases = Path(os.environ.get("QUORATE_RELEASES") or Path(binary()).resolve().parents[1] / "releases")
    subprocess.run([ROOT / "tests/compat/build-releases", releases], check=True)
    old = releases / "560bcc03/quorate"
    with Cluster(1, program=old) as cluster:
        [node], position = cluster.nodes, 0.0
        for number in range(KEYS):
            run(node, "kv", "put", f"key-{number}", "value")
        for program in None, old, None:
            node.stop()
            node.program = program
            restart(node)
            assert run(node, "kv", "get", "key-0").strip() == "value"
            if program is None:
                before, position = position, progress_after(node, position)
                assert position > before
