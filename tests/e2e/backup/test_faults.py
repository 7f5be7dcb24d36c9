"""Backups and restores while nodes and the command itself are killed."""

import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

import pytest
from backups import Command, lines, metric, wait_until
from cluster import Cluster

import quorate

pytestmark = pytest.mark.long

RECORDS = round(1_000_000 * float(os.environ.get("QUORATE_PROOF", "0.1")))


def test_five_nodes_under_load_with_one_killed_are_restored_into_three(tmp_path):
    acknowledged, stop = [], threading.Event()

    def write(db):
        while not stop.wait(0.01):
            number = len(acknowledged)
            db.bucket("load", level="quorum").put_many([(f"{number}/{at}", "v") for at in range(20)])
            db.bucket("load", level="quorum").put(str(number), "v")
            db.bucket("load", level="quorum").counter("count").add(1)
            db.bucket("strong").put("last", str(number))
            acknowledged.append(str(number))

    with Cluster(5) as old:
        token = Command(old)("auth add root --operator")["token"]
        command = Command(old, QUORATE_TOKEN=token)
        command("bucket create strong --conflict-rule strong")
        command.fill(RECORDS)
        with quorate.connect(old.endpoints, token=token, timeout=60) as db, ThreadPoolExecutor() as pool:
            writer = pool.submit(write, db)
            try:
                wait_until(lambda: len(acknowledged) > 20 or writer.done())
                before = list(acknowledged)
                with command.start("backup create", tmp_path) as backup:
                    wait_until((tmp_path / "segments").exists)
                    old.nodes[1].kill()
                    assert backup.wait() == 0, backup.communicate()
            finally:
                stop.set()
            writer.result()
    with Cluster(3) as new:
        Command(new)("backup restore", tmp_path)
        Command(new).run("kv get 0", code=8)
        command = Command(new, QUORATE_TOKEN=token)
        command.run("kv verify - --level one", stdin=lines(RECORDS))
        assert command("bucket describe strong")["conflict_rule"] == "strong"
        with quorate.connect(new.endpoints, token=token, timeout=60) as db:
            assert all(db.bucket("load").exists(key) for key in before)
            assert len(before) <= db.bucket("load").counter("count").get() <= len(acknowledged)
            assert int(db.bucket("strong").get("last").value) >= int(before[-1])


def test_a_backup_fails_without_a_majority_and_follows_a_ring_change(tmp_path):
    with Cluster(3) as cluster:
        command = Command(cluster)
        command.fill(5000)
        for node in cluster.nodes[1:]:
            node.kill()
        assert "majority" in command.run("backup create --wait-timeout 1s", tmp_path, code=6)
        assert command("backup list", tmp_path)["backups"] == []
        for node in cluster.nodes[1:]:
            node.start()
        cluster.add_node()
        wait_until(lambda: "n4" in command.start("ring plan").communicate()[0])
        cluster.nodes[0].wait_for_peers(2)
        plan = command("ring plan")["plan"]
        with command.start(f"ring commit --epoch {plan['epoch']} --plan {plan['hash']} --wait") as commit:
            while commit.poll() is None:
                assert command("backup create --full", tmp_path)["records"] == 5000
            assert commit.returncode == 0, commit.communicate()
        assert command("backup create", tmp_path)["bytes_written"] == 0


def test_a_killed_backup_resumes_and_a_killed_restore_keeps_clients_out(tmp_path):
    with Cluster(1) as old:
        command = Command(old)
        command.fill(400, value_bytes=300_000)
        with command.start("backup create", tmp_path) as backup:
            wait_until((tmp_path / "checkpoint").exists)
            backup.send_signal(signal.SIGSTOP)
            try:
                assert "another backup" in command.run("backup prune --keep 1", tmp_path, code=6)
            finally:
                backup.kill()
        assert "no complete backup" in command.run("backup verify", tmp_path, code=2)
        assert command("backup create", tmp_path)["resumed"]
        earlier = command("backup list", tmp_path)["backups"][0]["id"]
        command("backup create", tmp_path)
    with Cluster(2) as new:
        command = Command(new)
        with command.start("backup restore", tmp_path) as restore:
            wait_until(lambda: all(metric(node, "quorate_store_records") > 150 for node in new.nodes))
            restore.kill()
        for node in new.nodes:
            node.start()
            node.wait_for_peers(1)
            with pytest.raises(HTTPError, match="503") as refusal:
                build_opener(ProxyHandler({})).open(f"{node.url}/health/ready")
            with refusal.value as response:
                assert b"being restored" in response.read()
        for line in ("kv get 0", "kv put key value", "kv scan"):
            assert "being restored" in command.run(f"{line} --timeout 2s", code=6)
        command.run("status --summary", code=12)
        assert "being restored" in command.run("backup create", tmp_path, code=8)
        assert "finish the interrupted" in command.run(f"backup restore --backup {earlier}", tmp_path, code=8)
        assert all(metric(node, "quorate_restoring") == 1 for node in new.nodes)
        assert command("backup restore", tmp_path).items() >= {"resumed": True, "keys": 400}.items()
        command.run("kv verify - --level all", stdin=lines(400, 300_000))
