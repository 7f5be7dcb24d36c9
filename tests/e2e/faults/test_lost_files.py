"""A node whose files are deleted, replaced or unmounted stops acknowledging writes, is not ready, and says why."""

import os
import shutil
import subprocess
from http import HTTPStatus
from pathlib import Path
from urllib.error import HTTPError

import pytest
from cluster import Node
from region_clusters import Regions, wait_for

from quorate import QuorateError

CAUSE = "was deleted, replaced or unmounted"


def is_ready(node: Node) -> bool:
    try:
        node.fetch("/health/ready")
    except HTTPError as error:
        return error.code != HTTPStatus.SERVICE_UNAVAILABLE
    return True


def test_no_write_is_acknowledged_after_the_deletion_and_the_data_can_be_saved(tmp_path: Path) -> None:
    with Regions() as world:
        ring = world.start("eu")
        ring.db.put("before", "value")
        shutil.rmtree(ring.nodes[0].data)
        with pytest.raises(QuorateError, match=CAUSE):
            ring.db.put("after", "value", timeout=1)
        assert not is_ready(ring.nodes[0])
        assert "replace the node" in ring.nodes[0].log()
        ring.run("kv dump --to", tmp_path / "dump")
        assert "before" in (tmp_path / "dump").read_text()
        assert not ring.nodes[0].data.exists()


def test_an_idle_node_notices_and_the_other_two_take_all_writes() -> None:
    with Regions() as world:
        ring = world.start("eu", 3)
        ring.db.ensure_bucket("strong", conflict_rule="strong")
        node = ring.nodes[0]
        shutil.copytree(node.data.rename(node.data.with_name("moved")), node.data, symlinks=True)
        node.wait_for_log(CAUSE)
        wait_for(lambda: not is_ready(node))
        assert CAUSE in ring.run("status", code=None)
        for bucket in (ring.db.bucket("plain"), ring.db.bucket("strong")):
            for key in map(str, range(20)):
                bucket.put(key, "value")
                assert bucket.get_value(key) == b"value"
        with pytest.raises(QuorateError):
            ring.db.put("key", "value", level="all", timeout=1)


@pytest.mark.parametrize("files", ["*/journal/*", "*/data.mdb"])
def test_an_older_copy_that_is_written_over_the_files_is_noticed(files: str) -> None:
    with Regions() as world:
        ring = world.start("eu")
        node = ring.nodes[0]
        ring.db.put("first", "value")
        copies = {path: path.read_bytes() for path in (node.data / "data").glob(files)}
        assert copies
        ring.db.put("second", "value")
        # A clean stop writes the journal's records to the data file.
        node.stop()
        node.start()
        node.wait()
        ring.db.put("third", "value")
        for path in filter(Path.exists, copies):
            with path.open("r+b") as file:
                file.write(copies[path])
        with pytest.raises(QuorateError, match=CAUSE):
            ring.db.put("after", "value", timeout=1)
        assert not is_ready(node)


def test_an_unmounted_journal_is_noticed(tmp_path: Path) -> None:
    with Regions() as world:
        ring = world.start("eu")
        node = ring.nodes[0]
        node.stop()
        journal = node.data / "data/shard-0/journal"
        disk = shutil.move(journal, tmp_path / "disk")
        journal.mkdir()
        if os.geteuid() != 0 or subprocess.run(["mount", "--bind", disk, journal], check=False).returncode != 0:
            pytest.skip("needs the right to mount")
        try:
            node.start()
            node.wait()
            ring.db.put("before", "value")
        finally:
            subprocess.run(["umount", "--lazy", journal], check=True)
        with pytest.raises(QuorateError, match=CAUSE):
            ring.db.put("after", "value", timeout=1)

        # The remedy in the log.
        node.stop()
        journal.rmdir()
        shutil.move(disk, journal)
        node.start()
        node.wait()
        assert ring.db.get_value("before") == b"value"
