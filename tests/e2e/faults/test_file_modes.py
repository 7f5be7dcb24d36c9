"""Only their owner can read the files in which nodes and commands store data, whatever the umask."""

import os
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest
from region_clusters import Regions


@pytest.fixture(autouse=True)
def _open_umask() -> Iterator[None]:
    before = os.umask(0)
    yield
    os.umask(before)


def modes(folder: Path) -> dict[str, str]:
    """The files and folders below `folder` whose modes are not 0600 and 0700."""
    found = {path: stat.S_IMODE(path.stat().st_mode) for path in folder.rglob("*")}
    return {str(path): oct(mode) for path, mode in found.items() if mode != (0o700 if path.is_dir() else 0o600)}


def test_nodes_and_commands_create_private_files(tmp_path: Path) -> None:
    out, backups, broken = tmp_path / "out", tmp_path / "backups", tmp_path / "broken.jsonl"
    out.mkdir()
    backups.mkdir()
    (out / "overwritten").write_text("an earlier dump")
    broken.write_text('{"key": "k", "value": "v"}\n{"key": "secret"\n')
    with Regions() as world:
        ring = world.start("eu")
        node = ring.nodes[0]
        ring.db.put("key", "secret")
        ring.run("kv dump --to", out / "new")
        ring.run("kv dump --to", out / "overwritten")
        ring.run(f"kv load {broken} --rejects", out / "rejects", code=None)
        ring.run("backup create", backups)
        ring.run("node compact n1")
        ring.db.put("key", "after a compaction")
        node.stop()
        assert (node.data / "data/recent-writes").exists()
        assert (out / "rejects").stat().st_size > 0
        assert modes(node.data) | modes(out) | modes(backups) == {}

        # As earlier releases have created it.
        (node.data / "data").chmod(0o755)
        node.start()
        node.wait()
        assert modes(node.data) == {}
