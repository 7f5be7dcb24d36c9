"""Preventing and undoing mistakes: protected buckets, the backup role, and restores that keep newer writes."""

import json
import os
import pty
import re
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

import pytest
from backups import Command, lines
from cluster import ROOT, Cluster, binary

import quorate

KEYS = 300


def runbook(folder, mistake):
    page = (ROOT / "docs/guides/backups.md").read_text().split("## Undoing a delete")[1]
    commands = re.findall(r"^quorate (backup restore .*)", page, re.MULTILINE)
    return [it.replace("/mnt/backups/shop", str(folder)).replace("14:02", str(mistake)) for it in commands]


@pytest.mark.long
@pytest.mark.parametrize("rule", ["siblings", "lww", "strong"])
def test_the_runbook_brings_back_deleted_keys_and_loses_no_newer_put(tmp_path, rule):
    with Cluster(3) as cluster, quorate.connect(cluster.endpoints, timeout=60) as db:
        command, names = Command(cluster), [str(number) for number in range(KEYS)]
        command(f"bucket create carts --conflict-rule {rule}")
        carts = db.bucket("carts", level="quorum")
        spaces, counters = [carts, carts.group("ann")], [] if rule != "siblings" else [f"n{it}" for it in names[:60]]
        for space in spaces:
            space.put_many(dict.fromkeys([*names, "changed", "long gone"], "old"))
            space.delete("long gone")
        for name in counters:
            carts.counter(name).add(10)
        earlier = command("backup create", tmp_path)["id"]
        dry_run, restore = runbook(tmp_path, time.time())
        carts.delete_many(counters)
        for space in spaces:
            space.delete_many(names)
            space.put("changed", "new")
        command("backup create", tmp_path)

        before, plan = command.dump(), command(dry_run)
        listed = {(it["action"], it["group"], it["key"]) for it in plan["changes"]}
        assert listed == {("restore", None, it) for it in names + counters} | {("restore", "ann", it) for it in names}
        assert (plan["id"], plan["kept"], command.dump()) == (earlier, 2, before)

        restoring, raced = threading.Event(), names[::2]

        def race(write, *arguments):
            restoring.wait()
            write(*arguments)

        with ThreadPoolExecutor(16) as pool, carts.watch() as watch:
            watch.start()
            writes = [pool.submit(race, carts.counter(name).add, 1) for name in counters[::2]]
            writes += [pool.submit(race, space.put, name, "new") for name in raced for space in spaces]
            with command.start(restore) as process:
                while process.poll() is None and not any(carts.get_many(names[:40])):
                    pass
                restoring.set()
                assert process.wait() == 0, process.communicate()
            for write in writes:
                write.result()
            assert any(change.value == b"old" for change in islice(watch, len(raced) + len(counters) + 1))
        for space in spaces:
            latest = [max(it.siblings, key=lambda sibling: sibling.clock).value for it in space.get_many(names)]
            assert latest == [b"new", b"old"] * (KEYS // 2)
            assert (space.get("changed").value, space.get("long gone")) == (b"new", None)
        assert all(carts.counter(name).get() in {1, 11} for name in counters[::2])
        assert all(carts.counter(name).get() == 10 for name in counters[1::2])
        assert command(restore)["keys"] == 0


def test_a_drop_is_refused_by_protection_and_undone_although_the_bucket_was_written_since(tmp_path):
    with Cluster(1) as cluster, quorate.connect(cluster.endpoints, timeout=60) as db:
        command = Command(cluster)

        def settings():
            described = command("bucket describe default")
            return [described[name] for name in ("conflict_rule", "level", "limits")]

        command("bucket set default --conflict-rule lww --yes --level all --max-bytes 9MB --deletion-protection on")
        command.fill(3)
        assert "deletion protection" in command.run("bucket drop default --yes", code=8)
        expected = settings()
        command("backup create", tmp_path)
        command("bucket set default --deletion-protection off")
        command("bucket drop default --yes")
        db.put("0", "new")
        assert command("backup restore --only-missing --yes", tmp_path).items() >= {"keys": 2, "kept": 1}.items()
        with pytest.raises(quorate.ForbiddenError, match="deletion protection"):
            db.empty_bucket("default")
        assert (settings(), db.get("0").value, len(command.dump())) == (expected, b"new", 3)


@pytest.mark.long
@pytest.mark.parametrize("change", ["kv put 0 new", "bucket empty default --yes"])
def test_settings_that_were_removed_on_purpose_stay_removed_although_no_key_survives(tmp_path, change):
    with Cluster(1) as cluster:
        command = Command(cluster)
        for line in ("bucket drop default --yes", "kv put 0 old"):
            command("bucket set default --conflict-rule lww --yes --max-bytes 9MB")
            command(line)
        command("backup create", tmp_path)
        command("bucket set default --conflict-rule siblings --max-bytes 0 --yes")
        command(change)
        command("backup restore --bucket default --yes", tmp_path)
        described = command("bucket describe default")
        assert (described["conflict_rule"], bool(described["limits"]["stored_bytes"])) == ("siblings", False)
        assert "old" in command.dump("--readable")[0]


@pytest.mark.long
def test_missing_keys_return_with_their_siblings_types_and_expiry_and_changed_settings_stay(tmp_path):
    with Cluster(1) as cluster:
        command = Command(cluster)
        records = {"a": {"values": ["tea", "rum"]}, "b": {"set": ["x"]}, "c": {"map": {"x": 1}}, "d": {"value": "x"}}
        command.run("kv load -", stdin="\n".join(json.dumps({"key": key, **it}) for key, it in records.items()))
        command("kv put e value --ttl 1h")
        command("bucket set default --max-bytes 9MB")
        expected = command.dump("--readable")
        command("backup create", tmp_path)
        command("bucket set default --max-bytes 0")
        for _ in range(2):
            for key in "abce":
                command(f"kv delete {key}")
            assert command("backup restore --only-missing", tmp_path)["keys"] == 4
            assert command.dump("--readable") == expected
        assert not command("bucket describe default")["limits"]["stored_bytes"]
        assert "no backup was complete" in command.run("backup restore --at", "1h ago", tmp_path, code=2)


@pytest.mark.long
@pytest.mark.parametrize("renewals", [0, 2])
def test_a_released_lock_does_not_return(tmp_path, renewals):
    with Cluster(1) as cluster, quorate.connect(cluster.endpoints, timeout=60) as db:
        command, jobs = Command(cluster), db.ensure_bucket("jobs", conflict_rule="strong")
        jobs.put("next", "process orders", ttl=600)
        with jobs.lock("lock", ttl=600, holder="ann") as lock:
            for _ in range(renewals):
                lock.renew()
            command("backup create", tmp_path)
        jobs.delete("next")
        for option in ("--dry-run", ""):
            assert command(f"backup restore --only-missing {option}", tmp_path)["keys"] == 1
        assert (jobs.get("lock"), jobs.get("next").value) == (None, b"process orders")


@pytest.mark.long
def test_siblings_are_completed_after_an_interruption_but_not_after_a_merge(tmp_path):
    with Cluster(1) as cluster, quorate.connect(cluster.endpoints, timeout=60) as db:
        command, values = Command(cluster), [b"tea", b"rum", b"gin"]

        def siblings(key):
            return sorted(db.get(key).siblings, key=lambda sibling: sibling.clock)

        for value in values:
            for key in ("partial", "merged"):
                db.put(key, value, context=quorate.Context.EMPTY)
        command("backup create", tmp_path)
        # The first put of a restore, as `token::undelete` encodes it.
        first_step = quorate.Context.from_bytes(bytes([0, 7, 1]) + siblings("partial")[0].clock.to_bytes(8, "big"))
        db.delete("partial")
        db.put("partial", "tea", context=first_step)
        db.put("merged", "tea")
        assert [command("backup restore --only-missing", tmp_path)["keys"] for _ in range(2)] == [1, 0]
        assert [[it.value for it in siblings(key)] for key in ("partial", "merged")] == [values, [b"tea"]]


@pytest.mark.long
def test_newer_values_and_a_foreign_backup_need_confirmation(tmp_path):
    with Cluster(1) as first, Cluster(1) as second:
        Command(first).fill(2)
        Command(first)("backup create", tmp_path)
        command, line = Command(second, QUORATE_OUTPUT="table"), f"backup restore --bucket default {tmp_path}"
        command.run("kv put 0 newer")
        assert {"overwrite default 0", "restore default 1"} < set(command.run(f"{line} --dry-run").splitlines())
        keyboard, tty = pty.openpty()
        os.write(keyboard, b"n\n")
        assert subprocess.call([binary(), *line.split()], env=command.variables, stdin=tty, stderr=tty) == 2
        os.close(keyboard)
        os.close(tty)
        assert re.search(r"(?s)another cluster.*newer values of 1 .*--yes", command.run(line, code=2))
        assert "newer" in command.run("kv get 0")
        command.run(f"{line} --yes")
        command.run("kv verify -", stdin=lines(2))


@pytest.mark.long
def test_the_rest_of_a_damaged_backup_is_restored_with_the_cluster_settings(tmp_path):
    with Cluster(1) as first, Cluster(1) as second:
        old, new = Command(first), Command(second)
        old.fill(KEYS)
        old.run("settings set reap.after 9d")
        old.run("autopilot set --min-nodes 7")
        old("backup create", tmp_path)
        file = max(tmp_path.glob("segments/*"), key=lambda it: it.stat().st_size)
        file.write_bytes(file.read_bytes()[:-1])
        assert "--skip-damaged" in new.run("backup restore", tmp_path, code=1)
        new.run("backup restore --skip-damaged --dry-run", tmp_path, code=5)
        assert new.dump() == []
        old("bucket empty default --yes")
        for command, options in ((new, ""), (old, "--only-missing")):
            with command.start(f"backup restore --skip-damaged {options}", tmp_path) as process:
                restored = json.loads(process.communicate()[0])
            (lost,) = restored["damaged"]
            assert (process.returncode, file.name in lost["problem"]) == (5, True)
            assert len(command.dump()) == restored["keys"] == KEYS - lost["records"] > 0
        assert new("settings list") == old("settings list")
        assert re.search(r'"min_nodes": ?7', new.run("autopilot status"))


@pytest.mark.long
def test_the_backup_role_backs_up_on_a_schedule_and_changes_nothing(tmp_path):
    with Cluster(3) as cluster:
        root = Command(cluster, QUORATE_TOKEN=Command(cluster)("auth add root --operator")["token"])
        backup, owner = (
            Command(cluster, QUORATE_TOKEN=root(f"auth add {it}")["token"]) for it in ("b --backup", "o --owner *")
        )
        root("bucket create default --conflict-rule strong")
        root.fill(5)
        with backup.start("backup create --every 1s", tmp_path) as schedule:
            while len(list(tmp_path.glob("manifests/*Z"))) < 3 and schedule.poll() is None:
                root("kv put 0 new")
            schedule.terminate()
            assert "may not" not in schedule.communicate()[1]
        assert backup("backup verify", tmp_path)["buckets"] == {"default": 5}
        for line in ("kv put 0 x", "kv delete 0", "bucket empty default --yes", "settings set reap.after 9d"):
            assert "may not" in backup.run(line, code=8)
        assert "may not" in backup.run("backup restore --bucket default", tmp_path, code=8)
        assert "may not" in owner.run("backup create", tmp_path, code=8)
        assert "may not" in owner.run("auth grant o --backup", code=8)
    with Cluster(1) as empty:
        root = Command(empty, QUORATE_TOKEN=Command(empty)("auth add root --operator")["token"])
        backup = Command(empty, QUORATE_TOKEN=root("auth add b --backup")["token"])
        assert "may not" in backup.run("backup restore", tmp_path, code=8)
