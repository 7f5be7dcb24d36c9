"""`quorate kv transaction`: its input, output and exit codes. The tests of HTTP cover the actions themselves."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import Cluster, binary


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1) as started:
        assert run(started, "bucket create bank --conflict-rule strong").returncode == 0
        yield started


def run(cluster: Cluster, line: str, text: str = "") -> subprocess.CompletedProcess[str]:
    command = [binary(), *line.split(), "--endpoints", cluster.endpoints, "--timeout", "60s"]
    return subprocess.run(command, input=text, capture_output=True, text=True)


def transfer(source: str, target: str, amount: int) -> str:
    deposit = {"op": "increment", "bucket": "bank", "key": target, "by": amount}
    return json.dumps([deposit, deposit | {"key": source, "by": -amount, "minimum": 0}])


def value(cluster: Cluster, key: str) -> str:
    return run(cluster, f"kv get {key} --bucket bank").stdout


def test_a_repeat_with_an_idempotency_key_commits_once(cluster: Cluster) -> None:
    run(cluster, "kv put ann 10 --bucket bank")
    line = "kv transaction - --idempotency-key rent"
    assert run(cluster, line, transfer("ann", "bob", 4)).stdout == "committed\n"
    assert json.loads(run(cluster, f"{line} --output json", transfer("ann", "bob", 4)).stdout) == {"committed": True}
    assert run(cluster, line, transfer("ann", "bob", 5)).returncode == 8
    assert run(cluster, "kv transaction - --level each_quorum", transfer("ann", "bob", 1)).returncode == 0
    assert [value(cluster, key) for key in ("ann", "bob")] == ["5", "5"]


def test_a_false_condition_exits_with_8_and_names_its_action(cluster: Cluster) -> None:
    ended = run(cluster, "kv transaction -", transfer("broke", "unpaid", 1))
    assert (ended.returncode, ended.stdout) == (8, "")
    assert "action 1, on key broke in bucket bank" in ended.stderr
    assert "below the minimum of 0" in ended.stderr
    ended = run(cluster, "kv transaction - --output json", transfer("broke", "unpaid", 1))
    assert ended.returncode == 8
    assert json.loads(ended.stdout) == {"committed": False, "index": 1, "bucket": "bank", "key": "broke"}
    assert run(cluster, "kv get unpaid --bucket bank").returncode == 3


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_file_from_windows_is_read(cluster: Cluster, tmp_path: Path, encoding: str) -> None:
    put = {"op": "put", "bucket": "bank", "key": encoding, "value": "Zoë"}
    file = tmp_path / "actions.json"
    file.write_text(json.dumps([put], indent=2, ensure_ascii=False) + "\n", encoding=encoding, newline="\r\n")
    assert run(cluster, f"kv transaction {file}").returncode == 0
    assert value(cluster, encoding) == "Zoë"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "expected a JSON list of actions"),
        ('[\n{"op": "delete", "kye": "a"}]', "unknown field `kye`"),
        ('[\n{"op": "delete", "key": "a", "key": "b"}]', "duplicate field `key` at line 2"),
        (transfer("ann", "ann", 1), "actions 0 and 1 are on the same key"),
    ],
)
def test_invalid_input_exits_with_2(cluster: Cluster, text: str, message: str) -> None:
    ended = run(cluster, "kv transaction -", text)
    assert (ended.returncode, ended.stdout) == (2, "")
    assert message in ended.stderr


def test_wrong_arguments_commit_nothing(cluster: Cluster, tmp_path: Path) -> None:
    put = '[{"op": "put", "bucket": "bank", "key": "never", "value": "v"}]'
    arguments = ["- --level one", "- --idempotency-key=", f"{tmp_path}/missing.json"]
    assert [run(cluster, f"kv transaction {each}", put).returncode for each in arguments] == [2, 2, 1]
    assert run(cluster, "kv get never --bucket bank").returncode == 3
