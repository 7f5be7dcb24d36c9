"""The commands that delete a key say "deleted" only if they have removed a value."""

import json
import subprocess
from collections.abc import Iterator

import pytest
from cluster import Cluster, binary


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1) as started:
        yield started


def kv(cluster: Cluster, line: str) -> str:
    command = [binary(), "kv", *line.split(), "--endpoints", cluster.endpoints, "--timeout", "60s"]
    return subprocess.check_output(command, text=True)


@pytest.mark.parametrize(
    ("write", "delete"),
    [
        ("put plain v", "delete plain"),
        ("put item v --group ann", "delete item --group ann"),
        ("counter add count 0", "counter delete count"),
        ("set add tags a", "set delete tags"),
        ("map put user city Oslo", "map delete user"),
        ("ranking add sold tea 1", "ranking remove sold tea"),
    ],
)
def test_a_delete_says_whether_it_found_a_value(cluster: Cluster, write: str, delete: str) -> None:
    assert kv(cluster, delete) == "no value found\n"
    kv(cluster, write)
    assert kv(cluster, delete).startswith("deleted: ")
    assert kv(cluster, delete) == "no value found\n"
    kv(cluster, write)
    answers = [json.loads(kv(cluster, f"{delete} --output json")) for _ in range(2)]
    assert [(it["deleted"], it["found"]) for it in answers] == [(True, True), (False, False)]


def test_a_delete_with_an_outdated_context_says_that_it_removed_nothing(cluster: Cluster) -> None:
    context = json.loads(kv(cluster, "put cart old --output json"))["context"]
    kv(cluster, "put cart new")
    assert kv(cluster, f"delete cart --context {context}").startswith("no value removed")
    assert kv(cluster, "get cart") == "new"


@pytest.mark.parametrize(("kind", "write"), [("set", "add colors a"), ("map", "put fields a text")])
def test_a_removal_says_if_it_found_nothing(cluster: Cluster, kind: str, write: str) -> None:
    remove = f"{kind} remove {write.split()[1]}"
    assert kv(cluster, f"{remove} a") == "no value found\n"
    kv(cluster, f"{kind} {write}")
    assert kv(cluster, f"{remove} b").startswith("nothing removed")
    assert [json.loads(kv(cluster, f"{remove} a b --output json"))["stored"] for _ in range(2)] == [True, False]
