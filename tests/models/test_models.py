"""Checks each model exhaustively with Spin, and again with each of its safeguards removed."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

pytestmark = [pytest.mark.long, pytest.mark.skipif(not shutil.which("spin"), reason="spin is not installed")]

FOLDER = Path(__file__).parent

# The scenarios of each model. A safeguard is removed in the first, unless it is listed below.
SCENARIOS = {
    "promotion": ("THERE_AND_BACK", "CANCELLED", "TAKEOVER"),
    "audit": ("THREE_REGIONS", "ABSENT_NODES"),
    "lock_out": ("RETURNING_NODE", "TWO_COPIES"),
    "strip": ("TWO_REGIONS",),
}
SCENARIO_OF_FLAG = {
    "NO_PASS_PER_TERM": "CANCELLED",
    "NO_LOST_EPOCHS": "TAKEOVER",
    "NO_RECOVERY_PASS": "TAKEOVER",
    "NO_STOPPED_PRIMARY": "TAKEOVER",
    "NO_IMPORT_FENCE": "ABSENT_NODES",
    "NO_RESERVATION": "ABSENT_NODES",
    "NO_STORED_FENCE": "ABSENT_NODES",
    "NO_FENCE_IN_TOKEN": "ABSENT_NODES",
    "NO_PINNED_FENCE": "ABSENT_NODES",
    "NO_PINNED_LAYOUT": "ABSENT_NODES",
    "NO_PINNED_PULL": "ABSENT_NODES",
    "NO_PINNED_PUSH": "ABSENT_NODES",
    "NO_LAYOUT_CHECK": "ABSENT_NODES",
    "NO_EARLY_CHECK": "TWO_COPIES",
    "NO_WAIT_FOR_REPLACED": "TWO_COPIES",
    "NO_WAIT_FOR_CUSTODIANS": "TWO_COPIES",
    "NO_STABLE_PARTITION": "TWO_COPIES",
}


def flags(model: str) -> list[str]:
    return sorted(set(re.findall(r"\bNO_[A-Z_]+", (FOLDER / f"{model}.pml").read_text())))


def run(folder: Path, *command: str) -> str:
    ran = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout


def search(folder: Path, model: str, scenario: str, removed: str | None = None) -> str:
    """Returns the verifier's report, and leaves the verifier and any counterexample in `folder`."""
    shutil.copy(FOLDER / f"{model}.pml", folder)
    defines = [f"-D{flag}={int(flag == removed)}" for flag in flags(model)]
    run(folder, "spin", f"-D{scenario}", *defines, "-a", f"{model}.pml")
    # A search that stops at a counterexample takes less time than the optimizer would.
    run(folder, "cc", "-O0" if removed else "-O1", "-w", "-DSAFETY", "-DNOREDUCE", "-DPRINTF", "-DMEMLIM=2048", "pan.c")
    # -E: a process may block forever, which is how the models represent failures.
    return run(folder, "./a.out", "-E", "-n", "-w22")


@pytest.mark.parametrize(("model", "scenario"), [(model, one) for model in SCENARIOS for one in SCENARIOS[model]])
def test_every_schedule_is_safe(tmp_path: Path, model: str, scenario: str) -> None:
    report = search(tmp_path, model, scenario)
    assert "errors: 0" in report, report
    assert not re.search("Search not completed|depth too small", report), report
    print(scenario, *re.findall(r"\S+ states, stored", report))


@pytest.mark.parametrize(("model", "flag"), [(model, flag) for model in SCENARIOS for flag in flags(model)])
def test_every_safeguard_is_needed(tmp_path: Path, model: str, flag: str) -> None:
    report = search(tmp_path, model, SCENARIO_OF_FLAG.get(flag, SCENARIOS[model][0]), flag)
    violation = re.search("^violated: .*", report, re.MULTILINE)
    assert violation, report
    print(flag, violation[0])
