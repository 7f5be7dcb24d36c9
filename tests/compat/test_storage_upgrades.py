"""Storage options and capacity reports during an upgrade from a real build of release 0.2.0."""

import subprocess
from pathlib import Path

import pytest
from cluster import Cluster, binary
from upgrades import Operator

import quorate

pytestmark = pytest.mark.long


def check_refused(db):
    quota = {"max_bytes": 1 << 20}
    for options in (quota, {**quota, "when_full": "evict"}, {"compression": "zstd"}, {"feed": "1d"}):
        with pytest.raises(quorate.QuorateError) as raised:
            db.ensure_bucket("pages", conflict_rule="lww", **options)
        assert raised.value.code == "unsupported"
    assert db.buckets() == []
    # Dropping resets the options, which must not need them.
    db.drop_bucket("pages")


def check_reports(operator, release):
    reported = {node["name"]: node["storage"] is not None for node in operator.ask("status")}
    assert reported == {node.name: node.program is None for node in operator.cluster.nodes}
    assert "CAPACITY" in operator.run("status")
    operator.run("status", program=release)
    assert [(it["keys"], it["compression"]) for it in operator.ask("bucket", "list")] == [(200, "none")]


def test_storage_options_wait_for_finalization_and_only_new_nodes_report_capacity():
    releases = Path(binary()).resolve().parents[1] / "releases"
    subprocess.run([Path(__file__).with_name("build-releases"), releases], check=True)
    release = releases / "bab6b04b/quorate"
    with (
        Cluster(3, program=release) as cluster,
        quorate.connect(cluster.endpoints, timeout=60, attempt_timeout=20, connect_timeout=30) as db,
    ):
        operator, (n1, n2, n3) = Operator(cluster), cluster.nodes
        operator.load(200)
        for node, program in [(n1, None), (n2, None), (n3, None), (n1, release), (n1, None)]:
            check_refused(db)
            check_reports(operator, release)
            operator.restart(node, program)

        operator.run("upgrade", "finalize")
        db.ensure_bucket("pages", max_bytes=1 << 20, when_full="evict", compression="zstd").put("home", "tea " * 500)
        operator.run("node", "compact")
        assert operator.ask("bucket", "describe", "pages")["compression_ratio"] > 2
        assert "tea " * 500 in operator.run("kv", "dump", "--bucket", "pages", program=release)
        assert "pages" in operator.run("bucket", "list", program=release)
