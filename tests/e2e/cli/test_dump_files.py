"""`kv dump`, `kv load` and `kv verify` destroy no file, and never take an incomplete input for a success."""

import json
import os
import re
import resource
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import WAIT_SECONDS, Cluster, binary

KEYS = 300
USAGE, INCOMPLETE = 2, 5
NO_CLUSTER = "--endpoints 127.0.0.1:1 --fail-fast"


class Shell:
    """Runs shell commands in which `kv` is `quorate kv` on one cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self.variables = {"PATH": os.environ["PATH"], "Q": str(binary())}
        self.variables["QUORATE_URL"] = f"quorate://{cluster.endpoints}?timeout=60s"

    def __call__(self, line: str, code: int = 0, file_bytes: int = resource.RLIM_INFINITY) -> str:
        """Returns both output streams. Writes past `file_bytes` fail, as on a full disk."""

        def limit() -> None:
            signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
            resource.setrlimit(resource.RLIMIT_FSIZE, (file_bytes, file_bytes))

        script = f'set -e; kv() {{ "$Q" kv "$@"; }}; {line}'
        ran = subprocess.run(
            ["bash", "-c", script],
            env=self.variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=WAIT_SECONDS,
            preexec_fn=limit,
            check=False,
        )
        assert ran.returncode == code, f"{line}: {ran.stdout}{ran.stderr}"
        return ran.stdout + ran.stderr


@pytest.fixture(scope="module")
def filled() -> Iterator[Shell]:
    with Cluster(1) as cluster:
        shell = Shell(cluster)
        shell(f"""seq {KEYS} | sed 's/.*/{{"key":"&","value":"{"v" * 100}"}}/' | kv load - --bucket shop""")
        yield shell


@pytest.fixture
def sh(filled: Shell, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Shell:
    """Starts in a folder that holds the complete dump `good`."""
    monkeypatch.chdir(tmp_path)
    filled("kv dump --bucket shop --to good")
    return filled


def test_a_dump_has_one_object_per_key_wherever_it_goes(sh: Shell) -> None:
    records = [json.loads(line) for line in Path("good").read_text().splitlines()]
    assert [set(record) for record in records] == [{"bucket", "key", "value"}] * KEYS
    dump = "kv dump --bucket shop --to"
    for line in (
        f"{dump} - > copy",
        f"{dump} /dev/stdout | cat > copy",
        f"{{ echo first; {dump} /dev/stdout; echo last; }} > log; sed '1d;$d' log > copy",
        f"{dump} /dev/fd/3 3> copy",
        f"{dump} >(gzip > packed); wait $!; gunzip < packed > copy",
        f"mkfifo pipe; cat pipe > copy & {dump} pipe; wait $!; test -p pipe",
        f"ln -s copy link; {dump} link; test -L link",
    ):
        sh(f"{line}; cmp good copy; rm copy")
    assert sorted(os.listdir()) == ["good", "link", "log", "packed", "pipe"]
    assert "No space" in sh(f"{dump} /dev/full", 1)


def test_a_failed_dump_keeps_the_previous_one_and_resumes_only_with_the_same_options(sh: Shell) -> None:
    dump = "kv dump --bucket shop --to nightly"
    sh("kv dump --bucket shop --prefix 1 --to nightly; cp nightly previous")
    sh(f"{dump} {NO_CLUSTER}", 6)
    sh("mkdir empty; kv dump --data empty --to nightly", 1)
    sh("rmdir empty; kv dump --data . --to nightly", USAGE)
    assert "nightly.partial" in sh(dump, 1, file_bytes=20_000)
    sh("cmp nightly previous; kv verify nightly")
    sh("kv verify nightly.partial", INCOMPLETE)

    # As a kill leaves it: a state from the middle, and more lines after the place that it names.
    lines = Path("good").read_bytes().splitlines(keepends=True)
    state = json.loads(Path("nightly.dump-state").read_text())
    state |= {"last": cursor_of(sh, 100), "bytes": len(b"".join(lines[:100]).rstrip(b" \t}\n")), "records": 100}
    Path("nightly.dump-state").write_text(json.dumps(state))
    for other in ("--bucket other", "--prefix 1", "--segment 0/2", "--readable", "--level one"):
        assert f"without {other}" in sh(f"{dump} --resume {other}", USAGE)
    with Cluster(1) as stranger:
        assert "another cluster" in Shell(stranger)(f"{dump} --resume", USAGE)
    assert f"{KEYS} keys" in sh(f"{dump} --resume --timeout 50s; cmp nightly good")
    assert sorted(os.listdir()) == ["good", "nightly", "previous"]


def cursor_of(sh: Shell, count: int) -> str:
    """The position of a scan after this many keys."""
    found = re.search(r"--after ([0-9a-f]{64})", sh(f"kv scan --bucket shop --limit {count}"))
    assert found
    return found[1]


@pytest.mark.parametrize(
    "part",
    [
        "head -1 good",
        "head -197 good",
        "sed '$d' good",
        "sed 7d good",
        "sed -n 2,198p good",
        "tail -5 good",
        "head -9 good; cat good",
    ],
)
def test_a_dump_that_lacks_lines_is_incomplete(sh: Shell, part: str) -> None:
    sh(f"{{ {part}; }} > part")
    for command in ("load", "verify", "load --dry-run"):
        assert "--allow-incomplete" in sh(f"kv {command} part", INCOMPLETE)
        sh(f"gzip < part | kv {command} - --allow-incomplete")
    assert '"complete": false' in sh("kv verify part --allow-incomplete --output json")


def test_a_complete_dump_may_be_joined_split_sorted_and_saved_again(sh: Shell) -> None:
    for line in (
        "cat good good",
        "sort good",
        r"printf '\xef\xbb\xbf'; sed 's/$/\r/' good",
        "iconv -t utf-16 good",
        "head -c -1 good",
        # As jq and earlier releases write it.
        r"sed 's/\s*}$/}/' good | head -7",
    ):
        sh(f"{{ {line}; }} | kv load -")
    sh("split -l 100 good piece; kv verify piece*")
    assert "no records" in sh("kv dump --bucket absent --to empty; kv load empty")


def test_a_dump_that_fails_before_its_first_record_or_in_an_earlier_release_is_incomplete(sh: Shell) -> None:
    assert "unfinished" in sh(f"kv dump {NO_CLUSTER} | kv load -", INCOMPLETE)
    sh(r"sed 's/\s*}$/}/' good | head -7 > old")
    Path("old.dump-state").write_text('{"last":"","bytes":0,"records":7}')
    sh("ln -s old latest")
    for name in ("old", "latest"):
        assert "unfinished" in sh(f"kv load {name}", INCOMPLETE)
    sh("kv dump --bucket shop --to old --resume; cmp old good; kv load old")


def test_dropped_rows_are_incomplete_but_repeated_ones_are_not(sh: Shell) -> None:
    Path("orders.csv").write_text("customer,total\nann,10\nann,20\n")
    Path("twice.csv").write_text("customer,total\nann,10\nann,10\n")
    load = "kv load --bucket orders --key-field customer"
    assert "--group-field" in sh(f"{load} orders.csv", INCOMPLETE)
    sh(f"{load} orders.csv --allow-incomplete; {load} twice.csv")


def test_no_output_may_be_an_input(sh: Shell) -> None:
    sh("cp good original; ln good hard; ln -s good soft; mkdir below; cp good x.partial; echo notes > notes")
    for name in ("good", "./good", "below/../good", "hard", "soft", "$PWD/good"):
        for line in ("load good --rejects", "verify good --rejects", "load good --state", "load - < good --rejects"):
            assert "also an input" in sh(f"kv {line} {name}", USAGE)
    sh("kv load x.partial --rejects x", USAGE)
    sh("kv load good --dry-run >> good", USAGE)
    sh("kv load good --state new --rejects ./new", USAGE)
    sh("kv load good --state notes", USAGE)
    sh("kv dump --token-file notes --to notes", USAGE)
    sh("cmp good original; cmp x.partial original; grep notes notes")


def test_rejects_replace_the_previous_ones_only_at_the_end(sh: Shell) -> None:
    sh("{ cat good; echo nonsense; } > mixed")
    previous = '{"line":1,"reason":"previous"}\n'
    Path("rejects").write_text(previous)
    sh(f"kv load mixed --rejects rejects {NO_CLUSTER}", 6)
    assert Path("rejects").read_text() == previous
    sh("kv load mixed --rejects rejects", INCOMPLETE)
    assert json.loads(Path("rejects").read_text())["line"] == KEYS + 1
    assert f'"line":{KEYS + 1}' in sh("kv verify mixed --rejects -", INCOMPLETE)
    assert sorted(os.listdir()) == ["good", "mixed", "rejects"]


def test_rejects_replace_no_other_kind_of_file(sh: Shell) -> None:
    sh("cp good nightly; cp good interrupted.partial")
    for line in ("load good", "load good --dry-run", "verify good"):
        for name in ("nightly", "interrupted"):
            assert "not a list of refused records" in sh(f"kv {line} --rejects {name}", USAGE)
    sh("cmp good nightly; cmp good interrupted.partial")
    sh("echo nonsense | cat good - > mixed")
    for _ in range(2):
        sh("kv load good mixed --rejects rejects", INCOMPLETE)


def test_an_empty_dump_replaces_a_good_one_only_if_allowed(sh: Shell) -> None:
    sh("cp good nightly")
    for mistake in ("--bucket shpo", "--bucket shop --prefix x"):
        assert "--allow-empty" in sh(f"kv dump {mistake} --to nightly", USAGE)
    sh("cmp good nightly")
    assert sorted(os.listdir()) == ["good", "nightly"]
    sh("kv dump --bucket shpo --to nightly --allow-empty; kv dump --bucket shpo --to nightly; test ! -s nightly")


def test_a_load_resumes_only_with_the_same_options(sh: Shell) -> None:
    load = "kv load cut.gz --bucket copy"
    sh(f"gzip < good | head -c -8 > cut.gz; {load}", 1)
    for other in ("--bucket other", "--from-bucket shop", "--key-field key", "--as-sibling", "--level all"):
        assert f"without {other}" in sh(f"{load} --resume {other}", USAGE)
    with Cluster(1) as stranger:
        assert "another cluster" in Shell(stranger)(f"{load} --resume", USAGE)
    sh(f"{load} --resume --in-flight 4", 1)
