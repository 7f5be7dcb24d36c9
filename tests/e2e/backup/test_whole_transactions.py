"""Backups that are made while transactions run restore each of them wholly or not at all."""

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from backups import Command, wait_until
from bank import Bank
from cluster import Cluster
from region_clusters import EXIT_UNAVAILABLE, Regions, wait_for_replication

import quorate

ROUNDS = max(2, round(10 * float(os.environ.get("QUORATE_PROOF", "0.1"))))

# Enough other keys that a test can stop a backup while it copies them.
BALLAST_KEYS, BALLAST_BYTES = 3_000, 10_000


@contextmanager
def bank_of(cluster: Cluster, token: str | None = None) -> Iterator[Bank]:
    with quorate.connect(cluster.endpoints, token=token, timeout=60) as db:
        yield Bank(db)


def restored_contents(location: Path, backup: str, token: str | None = None) -> dict[str, dict[bytes, bytes]]:
    """Also checks the invariants."""
    with Cluster(1) as cluster:
        Command(cluster)("backup restore --backup", backup, location)
        with bank_of(cluster, token) as bank:
            bank.check()
            return bank.contents()


@contextmanager
def stopped_backup(command: Command, location: Path) -> Iterator[subprocess.Popen[str]]:
    """A backup that has stored its first records, and is suspended."""
    with command.start("backup create", location) as backup:
        try:
            wait_until((location / "segments").exists)
            backup.send_signal(signal.SIGSTOP)
            assert not list(location.glob("manifests/*"))
            yield backup
        finally:
            backup.kill()


@pytest.mark.long
def test_full_and_incremental_backups_under_load_with_a_node_killed(tmp_path: Path) -> None:
    with Cluster(3) as cluster:
        token = Command(cluster)("auth add root --operator")["token"]
        operator = Command(cluster, QUORATE_TOKEN=token)
        command = Command(cluster, QUORATE_TOKEN=operator("auth add nightly --backup")["token"])
        with bank_of(cluster, token) as bank:
            bank.open()
            with bank.running():
                bank.wait_for_commits()
                backups = [command("backup create", tmp_path) for _ in range(2 + ROUNDS)]
                with command.start("backup create --full", tmp_path) as backup:
                    bank.wait_for_commits(1)
                    cluster.nodes[0].kill()
                    output, errors = backup.communicate()
                assert backup.returncode == 0, errors
                backups += [json.loads(output), *(command("backup create", tmp_path) for _ in range(ROUNDS))]
                cluster.nodes[0].start()
                cluster.nodes[0].wait()
                backups += [command("backup create", tmp_path) for _ in range(ROUNDS)]
                bank.wait_for_commits()
            bank.check()
            expected, last = bank.contents(), command("backup create", tmp_path)
            print(bank.outcomes)
    assert sum(backup["from_log"] for backup in backups) >= 2 * ROUNDS
    contents = [restored_contents(tmp_path, backup["id"], token) for backup in backups]
    assert contents[0] != contents[-1]
    assert restored_contents(tmp_path, last["id"], token) == expected


@pytest.mark.long
def test_backups_of_a_secondary_region_under_load(tmp_path: Path) -> None:
    with Regions() as world:
        eu, us = world.linked(eu=1, us=1)
        bank, command = Bank(eu.db), Command(us.cluster)
        bank.open()
        with bank.running():
            # The region misses these, and is still catching up when its first backup begins.
            us.kill()
            bank.wait_for_commits(20)
            us.revive()
            us.nodes[0].wait()
            backups = [command("backup create", tmp_path) for _ in range(2 + ROUNDS)]
        wait_for_replication(eu)
        expected, last = bank.contents(), command("backup create", tmp_path)
    # The slower the backups, the more keys change between them, and the more of them walk to compact the layers.
    assert any(backup["from_log"] for backup in backups)
    for backup in backups:
        restored_contents(tmp_path, backup["id"])
    assert restored_contents(tmp_path, last["id"]) == expected


def test_a_backup_has_no_records_of_transactions_and_a_partial_restore_warns(tmp_path: Path) -> None:
    with Cluster(1) as cluster, quorate.connect(cluster.endpoints, timeout=60) as db:
        command, pairs = Command(cluster), db.ensure_bucket("pairs", conflict_rule="strong")
        pairs.put("a", "0")
        db.bucket("plain").put("a", "0")
        before = [command("backup create", tmp_path) for _ in range(2)][-1]
        for number in range(20):
            db.transaction(idempotency_key=str(number)).increment(pairs, "a").increment(pairs, "b").commit()
        increment, full = command("backup create", tmp_path), command("backup create --full", tmp_path)
        assert (before["records"], increment["from_log"], increment["records"], full["records"]) == (2, True, 3, 3)
        for backup in (increment, full):
            assert command("backup verify --backup", backup["id"], tmp_path)["buckets"] == {"pairs": 2, "plain": 1}

        def warns(options: str) -> bool:
            with command.start(f"backup restore --dry-run {options}", tmp_path) as restore:
                errors = restore.communicate()[1]
            assert restore.returncode == 0, errors
            return "warning: the backup's cluster used transactions" in errors

        assert all(map(warns, ["--only-missing", "--bucket pairs", "--bucket pairs --key a"]))
        assert not any(map(warns, ["--bucket plain", f"--only-missing --backup {before['id']}"]))


def test_a_cluster_is_still_empty_after_a_backup(tmp_path: Path) -> None:
    with Cluster(1) as old, Cluster(3) as new:
        Command(old).run("kv put key value")
        Command(old)("backup create", tmp_path / "old")
        Command(new)("bucket create strong --conflict-rule strong")
        assert Command(new)("backup create", tmp_path / "new")["records"] == 0
        assert Command(new)("backup restore", tmp_path / "old")["keys"] == 1


def test_a_stalled_backup_keeps_the_values_from_before_later_transactions(tmp_path: Path) -> None:
    with Cluster(1) as cluster, quorate.connect(cluster.endpoints, timeout=60) as db:
        command, pages = Command(cluster), db.ensure_bucket("pages", conflict_rule="strong")
        command.fill(BALLAST_KEYS, BALLAST_BYTES)
        # The backup reaches this group late, and its values do not fit into one reply.
        group, old = pages.group("diary"), {b"%d" % number: bytes([number]) * 700_000 for number in range(5)}
        for key, value in old.items():
            group.put(key, value)
        with stopped_backup(command, tmp_path) as backup:
            transaction = db.transaction().put(group, "new", "new").delete(group, "0")
            for key in "1234":
                transaction.put(group, key, "new")
            transaction.commit()
            backup.send_signal(signal.SIGCONT)
            assert backup.wait() == 0, backup.communicate()
    with Cluster(1) as cluster, quorate.connect(cluster.endpoints, timeout=60) as db:
        Command(cluster)("backup restore", tmp_path)
        group = db.bucket("pages").group("diary")
        assert {key: group.get_value(key) for key in (*old, b"new")} == old | {b"new": None}


def test_a_third_backup_waits_until_one_is_interrupted(tmp_path: Path) -> None:
    with Cluster(1) as cluster, quorate.connect(cluster.endpoints, timeout=60) as db:
        command = Command(cluster)
        command.fill(BALLAST_KEYS, BALLAST_BYTES)
        db.transaction().put(db.ensure_bucket("strong", conflict_rule="strong"), "key", "value").commit()
        with stopped_backup(command, tmp_path / "1") as first, stopped_backup(command, tmp_path / "2"):
            third = ("backup create --wait-timeout 100ms", tmp_path / "3")
            assert "two other backups are running" in command.run(*third, code=EXIT_UNAVAILABLE)
            first.send_signal(signal.SIGINT)
            first.send_signal(signal.SIGCONT)
            assert "interrupted" in first.communicate()[1]
            assert command(*third)["records"] == BALLAST_KEYS + 1


def test_a_backup_that_has_lost_its_announcement_is_not_published(tmp_path: Path) -> None:
    with Cluster(1) as cluster, quorate.connect(cluster.endpoints, timeout=60) as db:
        command, strong = Command(cluster), db.ensure_bucket("strong", conflict_rule="strong")
        command.fill(BALLAST_KEYS, BALLAST_BYTES)
        with (
            stopped_backup(command, tmp_path / "1"),
            stopped_backup(command, tmp_path / "2"),
            stopped_backup(command, tmp_path / "3") as third,
        ):
            # The cluster's first transaction limits the running backups to two.
            db.transaction().put(strong, "key", "value").commit()
            third.send_signal(signal.SIGCONT)
            assert "has lost its place" in third.communicate()[1]
        assert (third.returncode, command("backup list", tmp_path / "3")["backups"]) == (EXIT_UNAVAILABLE, [])


@pytest.mark.parametrize("commits", [False, True])
def test_a_backup_fails_if_transactions_become_possible_and_run_meanwhile(tmp_path: Path, *, commits: bool) -> None:
    with Cluster(1) as cluster, quorate.connect(cluster.endpoints, timeout=60) as db:
        command = Command(cluster)
        command.fill(BALLAST_KEYS, BALLAST_BYTES)
        with stopped_backup(command, tmp_path) as backup:
            strong = db.ensure_bucket("strong", conflict_rule="strong")
            if commits:
                db.transaction().put(strong, "a", "1").put(strong, "b", "1").commit()
            backup.send_signal(signal.SIGCONT)
            errors = backup.communicate()[1]
        assert ("began to use transactions" in errors) == commits
        assert len(command("backup list", tmp_path)["backups"]) == (0 if commits else 1)
        assert command("backup create", tmp_path)["records"] == BALLAST_KEYS + (2 if commits else 0)


def test_a_full_cluster_can_announce_a_backup(tmp_path: Path) -> None:
    with Cluster(1, {"max_bytes": 4 << 20}) as cluster, quorate.connect(cluster.endpoints, timeout=60) as db:
        strong, stored = db.ensure_bucket("strong", conflict_rule="strong"), 0
        while stored < 1_000:
            try:
                db.transaction().put(strong, str(stored), os.urandom(10_000)).commit()
            except quorate.QuorateError as error:
                assert error.code == "storage_full"
                break
            stored += 1
        assert 0 < stored < 1_000
        Command(cluster)("backup create", tmp_path)
        assert Command()("backup verify", tmp_path)["buckets"] == {"strong": stored}
