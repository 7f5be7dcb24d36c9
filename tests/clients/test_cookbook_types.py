"""The cookbook's examples pass strict type checks, and feed events narrow by `kind`."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from cluster import ROOT

PYTHON_PRELUDE = "import quorate; db = quorate.from_env()"
NODE_PRELUDE = "declare const db: import('quorate').Client;"

PYTHON_NARROWING = """
from typing import assert_type

events: list[quorate.FeedEvent[str]] = []
for event in db.bucket("menu", codec=quorate.codecs.text).changes():
    events.append(event)
    if event.kind == "put":
        assert_type(event.found, quorate.Found[str])
        assert_type(event.value, str)
    else:
        assert_type(event.found, None)

async def follow(bucket: quorate.AsyncBucket) -> None:
    async for event in bucket.changes():
        match event.kind:
            case "put":
                assert_type(event.value, bytes)
            case _:
                assert_type(event.value, None)
"""

NODE_NARROWING = """
import type { FeedEvent, Found } from 'quorate';

interface Stamped extends FeedEvent { at?: Date }

for await (const event of db.changes()) {
  event satisfies Stamped;
  event satisfies FeedEvent;
  if (event.kind === 'put') [event.found, event.value] satisfies [Found, Buffer];
  else [event.found, event.value] satisfies [null, null];
}
"""

needs_node = pytest.mark.skipif(not shutil.which("node"), reason="Node is not installed")


def write_examples(folder, language, suffix, prelude, narrowing):
    """Writes one file per example, in which each line has the same number as in the cookbook."""
    # The recipes for several keys define functions without annotations.
    text, _ = (ROOT / "docs/guides/cookbook.md").read_text().split("## Recipes for several keys")
    blocks = list(re.finditer(rf"^```{language}\b.*?\n(.*?)^```$", text, re.MULTILINE | re.DOTALL))
    assert blocks
    for block in blocks:
        line = text.count("\n", 0, block.start(1))
        (folder / f"cookbook_{line}.{suffix}").write_text(prelude + "\n" * line + block[1])
    (folder / f"narrowing.{suffix}").write_text(prelude + narrowing)


def test_mypy_accepts_the_cookbook(tmp_path, monkeypatch):
    write_examples(tmp_path, "python", "py", PYTHON_PRELUDE, PYTHON_NARROWING)
    monkeypatch.delenv("PYTHONPATH", raising=False)
    monkeypatch.setenv("MYPYPATH", str(ROOT / "sdk-python/python"))
    subprocess.run([sys.executable, "-m", "mypy", "--strict", "."], cwd=tmp_path, check=True)


@needs_node
def test_pyright_accepts_the_cookbook(tmp_path, monkeypatch):
    write_examples(tmp_path, "python", "py", PYTHON_PRELUDE, PYTHON_NARROWING)
    settings = {"typeCheckingMode": "strict", "extraPaths": [str(ROOT / "sdk-python/python")]}
    (tmp_path / "pyrightconfig.json").write_text(json.dumps(settings))
    # Otherwise it looks for a newer version of itself.
    monkeypatch.setenv("PYRIGHT_PYTHON_IGNORE_WARNINGS", "1")
    subprocess.run([sys.executable, "-m", "pyright", "--pythonpath", sys.executable], cwd=tmp_path, check=True)


@needs_node
def test_tsc_accepts_the_cookbook(tmp_path):
    package = os.environ.get("QUORATE_NODE_PACKAGE") or pytest.skip("QUORATE_NODE_PACKAGE is not set")
    write_examples(tmp_path, "js", "mts", NODE_PRELUDE, NODE_NARROWING)
    tools, modules = ROOT / "sdk-node/node_modules", tmp_path / "node_modules"
    modules.mkdir()
    (modules / "quorate").symlink_to(Path(package).resolve())
    (modules / "@types").symlink_to(tools / "@types")
    options = ["--strict", "--noEmit", "--skipLibCheck", "--module", "nodenext", "--types", "node"]
    subprocess.run(["node", tools / "typescript/bin/tsc", *options, *tmp_path.glob("*.mts")], cwd=tmp_path, check=True)
