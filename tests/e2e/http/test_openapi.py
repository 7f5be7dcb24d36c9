"""The description that a node serves of its HTTP interface, against the node: every request that it allows, and many that it does not, get an
answer that it names, and none makes the server fail.

    QUORATE_BINARY=target/debug/quorate python3 -m pytest -q tests/e2e/http"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from cluster import Cluster

HERE = Path(__file__).parent


@pytest.mark.long
def test_every_answer_is_one_that_the_description_names(tmp_path: Path) -> None:
    tool = shutil.which("schemathesis", path=str(Path(sys.executable).parent))
    if tool is None:
        pytest.skip("schemathesis is not installed (pip install -r tests/support/requirements.txt)")
    # The usual timeout: some generated requests wait until theirs ends.
    with Cluster(nodes=1, settings={"deadlines.default_ms": 2_000}) as cluster:
        [node] = cluster.nodes
        done = subprocess.run(
            [
                *[tool, "--config-file", HERE / "schemathesis.toml", "run", f"{node.url}/v1/openapi.json"],
                *["--max-examples", "20", "--generation-deterministic"],
                # A request may fit the description and still be refused for what it means: a plan of another time. And nodes understand
                # more than is described: other units, other spellings.
                *["--exclude-checks", "positive_data_acceptance,negative_data_rejection"],
                *["--suppress-health-check", "all", "--no-color"],
            ],
            env={**os.environ, "SCHEMATHESIS_HOOKS": "lines", "PYTHONPATH": str(HERE), "NO_PROXY": "*"},
            cwd=tmp_path,
            capture_output=True,
            text=True,
        )
    assert done.returncode == 0, done.stdout[-20_000:]
