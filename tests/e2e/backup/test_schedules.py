"""Repeated backups: increments from the change log, damage, pruning, and clusters that share a location."""

import json
import os
import pty
import shutil
import stat
import subprocess
import time

import pytest
from backups import Command, metric
from cluster import Cluster, FakeClock, binary


def warnings_of(command, line, folder):
    with command.start(line, folder) as process:
        err = process.communicate()[1]
    assert process.returncode == 0, err
    return err


@pytest.mark.long
def test_increments_from_the_log_follow_drops_crashes_and_gaps(tmp_path):
    with Cluster(3) as old:
        command = Command(old)
        command.fill(4000, value_bytes=2000)
        command("bucket create seats --conflict-rule strong")
        command("kv put key value --bucket dropped --level all")
        with command.start("backup create --every 1s --keep 1", tmp_path) as schedule:
            try:
                assert [json.loads(schedule.stdout.readline())["from_log"] for _ in range(2)] == [False, True]
            finally:
                schedule.terminate()
        assert schedule.returncode == 0
        command("bucket set * --feed off")
        command("kv put unlogged value --level all")
        assert not any(command("backup create", tmp_path)["from_log"] for _ in range(2))
        command("bucket set * --feed 1h")
        assert not command("backup create", tmp_path)["from_log"]
        for line in ("bucket drop dropped --yes", "kv put 1a ann --bucket seats", "kv delete 7 --level quorum"):
            command(line)
            assert command("backup create", tmp_path)["from_log"]
        old.nodes[0].kill()
        # More than a page of one partition.
        items = [json.dumps({"group": "big", "key": str(key), "value": "v" * 400_000}) for key in range(5)]
        command.run("kv load - --level quorum", stdin="\n".join(items))
        assert command("backup create", tmp_path)["from_log"]
        old.nodes[0].start()
        old.nodes[0].wait_for_peers(2)
        assert command("backup create", tmp_path)["from_log"]
        expected = command.dump()
    command("backup prune --keep-hourly 1", tmp_path)
    with Cluster(1) as new:
        Command(new)("backup restore", tmp_path)
        assert Command(new).dump() == expected


def test_damage_is_replaced_and_a_restored_copy_yields_to_its_original(tmp_path):
    with Cluster(1) as first, Cluster(1) as second:
        original, copy = Command(first), Command(second)
        original.fill(20)
        original("backup create", tmp_path)
        assert metric(first.nodes[0], "quorate_backup_damaged") == 0
        file = max(tmp_path.glob("segments/*"))
        file.write_bytes(file.read_bytes()[:-8] + bytes(8))
        assert file.name in warnings_of(original, "backup create", tmp_path)
        assert original("backup create", tmp_path)["from_log"]
        assert metric(first.nodes[0], "quorate_backup_damaged") == 1
        assert copy("backup restore", tmp_path)["keys"] == 20

        backups = original("backup list", tmp_path)["backups"]
        for line in ("backup create --keep 1", "backup create --every 1s --keep 1"):
            assert "--full" in copy.run(line, tmp_path, code=8)
        assert [it["id"] for it in original("backup list", tmp_path)["backups"]] == [it["id"] for it in backups]
        original("backup create", tmp_path)
        assert "restored copy" in copy.run("backup create", tmp_path, code=8)
        copy("backup create --full", tmp_path)
        copy("backup create", tmp_path)
        assert "restored copy" in original.run("backup create", tmp_path, code=8)


def test_a_location_that_has_lost_its_backups_is_not_filled_again(tmp_path):
    mount, volume = tmp_path / "mount", tmp_path / "volume"
    with Cluster(1) as cluster:
        command = Command(cluster)
        command.fill(20)
        command("backup create", mount / "shop")
        # Another schedule, with more backups than the cluster's history holds.
        for _ in range(21):
            command("backup create", tmp_path / "other")
        mount.rename(volume)
        mount.mkdir()
        for line in ("backup create", "backup create --full", "backup create --every 1s"):
            assert "mount its volume" in command.run(line, mount / "shop", code=1)
        assert [path for path in mount.rglob("*") if path.is_file()] == []
        shutil.rmtree(mount)
        volume.rename(mount)
        assert command("backup create", mount / "shop")["incremental"]
        shutil.rmtree(mount)
        assert command("backup create --start-over", mount / "shop")["records"] == 20


@pytest.mark.long
def test_a_promoted_region_continues_the_backups(tmp_path):
    with Cluster(1) as first, Cluster(1) as second:
        eu, us = Command(first), Command(second)
        eu.fill(20)
        eu("backup create", tmp_path / "eu")
        us("backup create", tmp_path / "us")
        eu(f"region add us {second.endpoints} --this-region eu")
        eu("region promote us")
        for command, folder in ((us, "eu"), (us, "us"), (eu, "eu")):
            created = command("backup create", tmp_path / folder)
            assert (created["incremental"], created["from_log"], created["records"]) == (True, False, 20)


def test_a_short_retention_needs_confirmation(tmp_path):
    assert "means minutes" in Command().run("backup prune --keep-within 1m", tmp_path, code=2)
    Command()("backup prune --keep-within 1m --yes", tmp_path)
    assert "cutoff" in Command(QUORATE_OUTPUT="table").run("backup prune --keep-within 1mo", tmp_path)
    keyboard, terminal = pty.openpty()
    for answer, code in ((b"n\n", 2), (b"y\n", 0)):
        os.write(keyboard, answer)
        line = [binary(), "backup", "prune", tmp_path, "--keep-within", "1m"]
        assert subprocess.run(line, env={}, stdin=terminal, stderr=terminal, check=False).returncode == code
    os.close(keyboard)
    os.close(terminal)


def test_an_unconfirmed_retention_still_makes_the_backup_but_prunes_none(tmp_path):
    with Cluster(1) as cluster:
        command = Command(cluster)
        command.fill(20)
        command("backup create", tmp_path)
        time.sleep(1.1)
        assert "none was pruned" in command.run("backup create --keep-within 1s", tmp_path, code=2)
        assert "not confirmed" in command.run("backup create --keep-within 1s --every 1h", tmp_path, code=2)
    assert len(command("backup prune --keep 9", tmp_path)["kept"]) == 2


def test_confirming_a_short_retention_does_not_trust_a_wrong_clock(tmp_path):
    clock = FakeClock(tmp_path)
    folder = tmp_path / "backups"
    with Cluster(1) as cluster:
        Command(cluster).fill(20)
        for _ in range(2):
            Command(cluster)("backup create", folder)
    clock.offset = 365 * 86_400
    ahead = Command(LD_PRELOAD=clock.library)
    assert ahead("backup prune --keep-within 30m --yes", folder)["removed"] == []
    assert len(ahead("backup prune --keep-within 1d --yes", folder)["removed"]) == 1


@pytest.mark.parametrize(("root_mode", "folder_mode", "file_mode"), [(0o755, 0o700, 0o600), (0o2755, 0o2750, 0o640)])
def test_backups_have_the_clusters_date_and_the_folders_access(tmp_path, root_mode, folder_mode, file_mode):
    clock, folder = FakeClock(tmp_path), tmp_path / "backups"
    clock.offset = 365 * 86_400
    folder.mkdir()
    if os.geteuid() == 0:
        os.chown(folder, 1, 2)
    folder.chmod(root_mode)
    with Cluster(1) as cluster:
        command = Command(cluster, LD_PRELOAD=clock.library)
        command.fill(20)
        created = [command("backup create", folder) for _ in range(2)]
        assert created[0]["started_ms"] / 1000 == pytest.approx(time.time(), abs=3600)
        restore = "backup restore --only-missing --dry-run --at"
        assert "no backup was complete" in command.run(restore, "1h ago", folder, code=2)
        tomorrow = time.gmtime(time.time() + 86_400)
        assert "in the future" in command.run(restore, time.strftime("%Y%m%d%H%M%S", tomorrow), folder, code=2)
        assert "in the future" in warnings_of(command, f"{restore} {time.strftime('%FT%TZ', tomorrow)}", folder)
    assert command("backup prune --keep-within 30d", folder)["removed"] == []
    for path in folder.rglob("*"):
        found, mode = path.stat(), folder_mode if path.is_dir() else file_mode
        assert (stat.S_IMODE(found.st_mode), found.st_uid, found.st_gid) == (mode, *folder.stat()[4:6])


def test_the_change_log_is_visible_and_an_operator_has_the_last_word(tmp_path):
    with Cluster(1) as cluster:
        token = Command(cluster)("auth add root --operator")["token"]
        operator = Command(cluster, QUORATE_TOKEN=token)
        nightly = Command(cluster, QUORATE_TOKEN=operator("auth add nightly --backup")["token"])
        assert "8 days" in nightly.run("bucket set * --feed 193h", code=8)
        nightly("bucket set * --feed 8d")
        assert "change log: all buckets, kept for 8d" in operator.run("status --output table")
        operator("bucket set * --feed off")
        with nightly.start("backup create --every 1s", tmp_path) as schedule:
            try:
                assert schedule.stdout.readline()
                assert operator("status --summary")["change_log_ms"] > 6 * 3_600_000
                operator("bucket set * --feed off")
                turned_off_ms = time.time() * 1000
                while json.loads(schedule.stdout.readline())["started_ms"] < turned_off_ms:
                    pass
            finally:
                schedule.terminate()
            assert "which was off" in schedule.stderr.read()
        assert operator("status --summary")["change_log_ms"] is None
