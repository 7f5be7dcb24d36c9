"""`quorate dev --regions`: its demo, its controls, and a restart on the same directory."""

import json
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from cluster import WAIT_SECONDS, binary


def run(*arguments: str | Path, code: int = 0) -> str:
    done = subprocess.run([binary(), *arguments], capture_output=True, text=True, timeout=WAIT_SECONDS, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + (done.stderr if code else "")


@contextmanager
def dev(*arguments: str | Path) -> Iterator[dict[str, str]]:
    """Yields the `--endpoints` option for each node, by its name."""
    with subprocess.Popen([binary(), "dev", *arguments], stderr=subprocess.PIPE, text=True) as process:
        try:
            assert process.stderr
            log = ""
            while "serving until" not in log:
                line = process.stderr.readline()
                assert line, log
                log += line
            yield {name: f"--endpoints={address}" for name, address in re.findall(r"(\w+) is serving on (\S+)", log)}
        finally:
            process.terminate()
            process.communicate(timeout=WAIT_SECONDS)


def test_the_demo_converges_after_a_region_was_cut_off() -> None:
    demo = run("dev", "--regions=2", "--nodes=1", "--tls", "--exit-after-demo")
    assert "eu: get cart = bread, milk\nus: get cart = bread, milk\n" in demo


@pytest.mark.parametrize(
    ("options", "problem"),
    [("0", "1 to 10"), ("11", "1 to 10"), ("eu,EU", "twice"), ("a/b", "region name"), ("10 --nodes=10", "at most 99")],
)
def test_invalid_regions_are_refused(options: str, problem: str) -> None:
    assert problem in run("dev", "--exit-after-demo", "--regions", *options.split(), code=2)


@pytest.mark.long
def test_regions_are_controlled_from_another_terminal_and_survive_a_restart(tmp_path: Path) -> None:
    directory = f"--dir={tmp_path}"
    with dev(directory, "--regions=east,west,south", "--nodes=1") as nodes:
        assert "no region north" in run("dev", directory, "--cut-off=north", code=8)
        run("region", "remove", "south", "--yes", nodes["n1"])
        run("dev", directory, "--cut-off=WEST")
        run("kv", "put", "cart", "milk", "--timeout=30s", nodes["n1"])
        run("dev", directory, "--add", "--region=west")
        assert "unreachable" in run("region", "status", nodes["n1"], code=6)
        run("kv", "get", "cart", "--timeout=30s", nodes["n2"], code=3)
        run("dev", nodes["n2"], "--heal")
        run("region", "promote", "west", nodes["n1"])
    assert "east,west,south" in run("dev", directory, "--regions=2", "--exit-after-demo", code=2)
    with dev(directory) as nodes:
        assert run("kv", "get", "cart", "--level=quorum", "--timeout=30s", nodes["n4"]).strip() == "milk"
        report = json.loads(run("region", "promote", "east", "--output=json", nodes["n4"]))
        assert [region["name"] for region in report["regions"]] == ["east", "west"]
