"""Segments of scans, dumps and watches, over HTTP and with the command."""

import json
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

import pytest
from cluster import WAIT_SECONDS, Cluster, binary

KEYS = 2_000
# One partition, so it has three owners.
NARROW = "7/256"
# A token has this many characters for each node.
PER_NODE = 32


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(5) as started:
        load(started, [str(key) for key in range(KEYS)], "first")
        yield started


def command(cluster: Cluster, *arguments: str | Path, code: int = 0) -> str:
    line = [binary(), *arguments, "--endpoints", cluster.endpoints, "--timeout", "60s"]
    ran = subprocess.run(line, capture_output=True, text=True, timeout=WAIT_SECONDS, check=False)
    assert ran.returncode == code, ran.stderr
    return ran.stderr if code else ran.stdout


def load(cluster: Cluster, keys: list[str], value: str) -> None:
    file = cluster.folder / "load.jsonl"
    file.write_text("".join(json.dumps({"key": key, "value": value}) + "\n" for key in keys))
    command(cluster, "kv", "load", file, "--level", "all")


def get(cluster: Cluster, path: str) -> str:
    url = f"{cluster.nodes[0].url}/v1/buckets/default/{path}"
    with build_opener(ProxyHandler({})).open(url, timeout=WAIT_SECONDS) as response:
        return response.read().decode()


def field(name: str, lines: str) -> list[Any]:
    return [line[name] for line in map(json.loads, lines.splitlines()) if name in line]


def test_segments_divide_a_listing_a_scan_and_a_dump_alike(cluster: Cluster) -> None:
    parts = [field("key", get(cluster, f"keys?segment={index}/3")) for index in range(3)]
    assert all(parts) and sorted(int(key) for part in parts for key in part) == list(range(KEYS))
    assert field("key", command(cluster, "kv", "scan", "--segment", "1/3", "--output", "json")) == parts[1]
    assert field("key", command(cluster, "kv", "dump", "--segment", "2/3")) == parts[2]


def test_a_watch_of_a_segment_has_its_changes_and_a_token_of_its_own(cluster: Cluster) -> None:
    inside, outside = (field("key", get(cluster, f"keys?segment={segment}")) for segment in (NARROW, "8/256"))
    (whole,) = field("next", get(cluster, "changes?timeout=1ms"))
    (token,) = field("next", get(cluster, f"changes?timeout=1ms&segment={NARROW}"))
    assert inside and len(token) < len(whole) - PER_NODE
    load(cluster, outside + inside, "second")
    watch = ("kv", "watch", "--bucket", "default", "--segment", NARROW, "--since", token, "--output", "json")
    assert sorted(field("key", command(cluster, *watch, "--limit", str(len(inside))))) == sorted(inside)
    for wrong in (f"changes?since={token}", "keys?segment=3/3", "groups/g/changes?segment=0/2"):
        with pytest.raises(HTTPError, match="400"):
            get(cluster, wrong)


@pytest.mark.long
def test_watches_of_segments_follow_their_keys_to_a_new_node() -> None:
    segments = [f"{index}/256" for index in range(0, 256, 32)]
    with Cluster(4) as cluster:
        tokens = [field("next", get(cluster, f"changes?timeout=1ms&segment={segment}"))[0] for segment in segments]
        cluster.add_node()
        deadline = time.monotonic() + 2 * WAIT_SECONDS
        while not json.loads(command(cluster, "status", "--summary", "--output", "json"))["waiting"]:
            assert time.monotonic() < deadline
            time.sleep(0.1)
        load(cluster, [f"before{key}" for key in range(KEYS)], "v")
        plan = json.loads(command(cluster, "ring", "plan", "--output", "json"))["plan"]
        command(cluster, "ring", "commit", "--epoch", str(plan["epoch"]), "--plan", plan["hash"], "--wait")
        load(cluster, [f"after{key}" for key in range(KEYS)], "v")
        for segment, first in zip(segments, tokens, strict=True):
            expected, seen, token = set(field("key", get(cluster, f"keys?segment={segment}"))), set(), first
            # The token shrinks again when the former owner is no longer read.
            while seen != expected or len(token) != len(first):
                assert time.monotonic() < deadline and seen <= expected
                lines = get(cluster, f"changes?timeout=2500ms&segment={segment}&since={token}")
                seen.update(field("key", lines))
                (token,) = field("next", lines)
            assert len(field("next", get(cluster, f"changes?timeout=1ms&segment={segment}"))[0]) == len(first)
