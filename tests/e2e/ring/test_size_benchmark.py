"""`bench/size cluster` runs every phase, and its verification detects wrong data. This measures nothing."""

import json
import os
import subprocess
from pathlib import Path

import pytest
from cluster import ROOT, binary


@pytest.mark.long
def test_every_phase_runs_and_a_wrong_checksum_fails(tmp_path: Path) -> None:
    def run(*options: str) -> subprocess.CompletedProcess[str]:
        command = [ROOT / "bench/size", "cluster", "--scale=0.001", "--seconds=1", f"--keep={tmp_path}", *options]
        return subprocess.run(command, env=os.environ | {"QUORATE_BINARY": binary()}, capture_output=True, text=True)

    whole = run()
    if "--cgroup" in whole.stderr and whole.returncode == 1:
        pytest.skip(whole.stderr)
    assert whole.returncode == 0, whole.stderr
    assert "replicas verified" in whole.stdout

    [saved] = tmp_path.glob("*/digest.json")
    digest = json.loads(saved.read_text())
    saved.write_text(json.dumps(digest | {"checksum": digest["checksum"] + 1}))
    wrong = run("--only", "gets")
    assert wrong.returncode == 1
    assert "verification failed" in wrong.stderr
