"""What a backup holds, and what a restore does and refuses, on real processes."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest
from backups import Command, lines, metric
from cluster import ROOT, Cluster

import quorate

RECORDS = """\
{"bucket":"shop","key":"siblings","values":["tea","rum"]}
{"bucket":"shop","key_base64":"/wA=","value_base64":"AP8="}
{"bucket":"shop","key":"visits","counter":3}
{"bucket":"shop","key":"tags","set":["green","loose"]}
{"bucket":"shop","key":"cart","map":{"tea":2}}
{"bucket":"shop","group":"ann","key":"siblings","value":"item"}
{"bucket":"shop","key":"deleted","value":"old"}
{"bucket":"seats","key":"1A","value":"ann"}
{"bucket":"seats","group":"row","key":"B","value":"bob"}
{"bucket":"prefs","key":"theme","value":"dark"}
"""


def populate(command):
    command("bucket create seats --conflict-rule strong --operations 5000")
    command("bucket create prefs --conflict-rule lww --level all --operations 5000")
    command.run("kv load -", stdin=RECORDS)
    command("kv put session value --bucket shop --ttl 1h --level all")
    command("kv put lease value --bucket seats --ttl 1h")
    command("kv delete deleted --bucket shop --level all")


def state(command, dump_options=""):
    buckets = [command(f"bucket describe {name}") for name in ("shop", "seats", "prefs")]
    return command.dump(dump_options), command("auth list"), [(it["conflict_rule"], it["level"]) for it in buckets]


def fencing_token(cluster, **options):
    with (
        quorate.connect(cluster.endpoints, timeout=60, **options) as db,
        db.bucket("seats").lock("job", ttl=60) as lock,
    ):
        return lock.token


def test_a_cluster_of_another_size_gets_the_data_rules_and_users(tmp_path):
    folder, key = tmp_path / "back ups #1 é", tmp_path / "key"
    key.write_text("0123456789abcdef" * 4 + "\n")
    with Cluster(3) as old:
        token = Command(old)("auth add root --operator")["token"]
        command = Command(old, QUORATE_TOKEN=token, QUORATE_BACKUP_KEY_FILE=str(key))
        reader = command("auth add reader --read *")["token"]
        populate(command)
        assert "may not operate" in Command(old, QUORATE_TOKEN=reader).run("backup create", folder, code=8)
        assert not command("backup create", folder)["incremental"]
        command("kv put 1A eve --bucket seats")
        fencing_token(old, token=token)
        expected = state(command)
        old.nodes[0].kill()
        assert command("backup create", folder)["incremental"]
        last_token = fencing_token(old, token=token)
    assert "encrypted" in Command().run("backup list", folder, code=2)
    with Cluster(2, {"cluster.replicas": 2, "cluster.secret": "the secret of another cluster"}) as new:
        anonymous = Command(new, QUORATE_BACKUP_KEY_FILE=str(key))
        assert "another cluster" in anonymous.run("backup create", folder, code=8)
        assert anonymous("backup restore", folder).items() >= {"keys": 11, "buckets": 3, "users": 2}.items()
        for node in new.nodes:
            assert "authentication" in anonymous.run(f"kv get 1A --endpoints {node.address}", code=8)
        command = Command(new, QUORATE_TOKEN=token, QUORATE_BACKUP_KEY_FILE=str(key))
        assert state(command) == expected
        assert fencing_token(new, token=token) > last_token
        with quorate.connect(new.endpoints, token=token, timeout=60) as db:
            visits, seats = db.bucket("shop").counter("visits"), db.bucket("seats")
            visits.add(1)
            assert visits.get() == 4
            seats.put("1A", "joe", context=seats.get("1A").context)
            with pytest.raises(quorate.ConflictError):
                seats.put("lease", "other", context=quorate.Context.ABSENT)
        assert "not empty" in command.run("backup restore", folder, code=8)
        assert "restored copy" in command.run("backup create", folder, code=8)
        command("backup create --full", folder)
    assert len(command("backup prune --keep 1 --dry-run", folder)["removed"]) == 2
    assert command("backup prune --keep 1 --keep-within 1h", folder)["removed"] == []
    assert len(command("backup prune --keep 1", folder)["removed"]) == 2
    assert command("backup verify", folder)["buckets"] == {"prefs": 1, "seats": 3, "shop": 7}


def test_buckets_and_keys_are_restored_into_a_running_cluster(tmp_path):
    with Cluster(1) as cluster:
        command = Command(cluster)
        populate(command)
        # A restore over a deleted counter, set or map changes its bookkeeping.
        expected = state(command, "--readable")
        assert metric(cluster.nodes[0], "quorate_backup_age_seconds") is None
        command("backup create", tmp_path)
        assert metric(cluster.nodes[0], "quorate_backup_age_seconds") > 0
        for bucket in ("shop", "seats", "prefs"):
            command(f"bucket drop {bucket} --yes")
        for wrong in ("--bucket shops", "--bucket shop --key visits --key deleted", "--bucket shop --group bob"):
            assert "nothing was changed" in command.run(f"backup restore {wrong}", tmp_path, code=2)
        command("bucket create locks --conflict-rule strong")
        assert "conflict rule" in command.run("backup restore --bucket shop --as-bucket locks", tmp_path, code=8)
        command("bucket drop locks --yes")
        assert command.dump() == []
        for count, options in enumerate(["--key siblings", "--key ff00 --key-hex", "--group ann"], 1):
            command(f"backup restore --bucket shop {options}", tmp_path)
            assert len(command.dump()) == count
        command("kv put session newer --bucket shop")
        assert "--yes" in command.run("backup restore --bucket shop", tmp_path, code=2)
        assert "newer" in command.run("kv get session --bucket shop")
        command("backup restore --bucket shop,seats --bucket prefs --yes", tmp_path)
        assert state(command, "--readable") == expected
        command("backup restore --bucket seats --as-bucket copy", tmp_path)
        assert command("bucket describe copy")["conflict_rule"] == "strong"
        assert command.dump("--bucket copy") == [it.replace("seats", "copy") for it in command.dump("--bucket seats")]


def test_a_backup_of_format_1_stays_readable(tmp_path):
    """The sample is an encrypted full backup of `lines(40)` with one user, and an increment with `RECORDS`."""
    shutil.unpack_archive(Path(__file__).with_name("format-1.tar.gz"), tmp_path)
    (tmp_path / "key").write_text("k" * 32)
    with Cluster(1) as cluster:
        command = Command(cluster, QUORATE_TOKEN=Command(cluster)("auth add new --operator")["token"])
        assert command("backup restore --key-file", tmp_path / "key", tmp_path)["keys"] == 50
        command.run("kv verify -", stdin=lines(40) + RECORDS)
        assert [user["name"] for user in command("auth list")["users"]] == ["new", "root"]
        assert command("bucket describe seats")["conflict_rule"] == "strong"


def test_a_damaged_backup_or_an_unfit_cluster_changes_nothing(tmp_path):
    folder, key = tmp_path / "backups", tmp_path / "key"
    key.write_text("k" * 32)
    with Cluster(1) as old:
        command = Command(old, QUORATE_BACKUP_KEY_FILE=str(key))
        populate(command)
        command.fill(1, value_bytes=4097)
        command("backup create", folder)
    with Cluster(1, {"value_bytes_max": 4096}) as new:
        command = Command(new, QUORATE_BACKUP_KEY_FILE=str(key))
        ring = command("ring show")
        for file in (max(folder.glob("segments/*")), *folder.glob("manifests/*")):
            intact = file.read_bytes()
            for damaged in (intact[:-1], intact[:-40] + bytes([intact[-40] ^ 1]) + intact[-39:]):
                file.write_bytes(damaged)
                assert file.name in command.run("backup restore", folder, code=1)
            file.write_bytes(intact)
        assert "value_bytes_max" in command.run("backup restore", folder, code=8)
        for contents, error in (("x" * 4096, "wrong key"), ("x" * 4097, "at most"), ("x" * 31, "at least")):
            key.write_text(contents)
            assert error in command.run("backup restore", folder, code=2)
            assert error in command.run("backup create --full", folder, code=2)
        assert (command.dump(), command("ring show")) == ([], ring)


@pytest.mark.long
def test_fencing_tokens_from_a_clock_that_was_ahead_do_not_go_back(tmp_path):
    source = (ROOT / "tests/e2e/faults/clocks.rs").read_text().split('r#"')[1].split('"#')[0]
    library, folder = tmp_path / "later.so", tmp_path / "backups"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", library], input=source, text=True, check=True)
    with Cluster(1) as old:
        old.nodes[0].start(LD_PRELOAD=str(library))
        old.nodes[0].wait()
        Command(old)("bucket create seats --conflict-rule strong")
        last_token = fencing_token(old)
        Command(old)("backup create", folder)
    with Cluster(1) as new:
        assert "clock of n1 is behind" in Command(new).run("backup restore", folder, code=8)
        Command(new)("backup restore --ignore-clocks", folder)
        assert fencing_token(new) > last_token


@pytest.mark.long
def test_existing_users_are_kept_and_removed_ones_do_not_hide_those_of_the_backup(tmp_path):
    with Cluster(1) as old:
        old_root = Command(old)("auth add root --operator")["token"]
        app = Command(old, QUORATE_TOKEN=old_root)("auth add app --write *")["token"]
        Command(old, QUORATE_TOKEN=old_root)("backup create", tmp_path)
    with Cluster(1) as new:
        command = Command(new, QUORATE_TOKEN=Command(new)("auth add root --operator")["token"])
        command("auth add app --read *")
        command.run("auth remove app")
        command("backup restore", tmp_path)
        Command(new, QUORATE_TOKEN=app)("kv put key value")
        Command(new, QUORATE_TOKEN=old_root).run("kv get key", code=8)
        command("kv get key")


@pytest.mark.long
def test_the_commands_of_the_systemd_service_back_up_and_prune(tmp_path):
    unit = Path(ROOT, "deploy/systemd/quorate-backup.service").read_text()
    variables = dict(re.findall(r"^Environment=(\w+)=(.*)", unit, re.MULTILINE)) | {"BACKUP_LOCATION": tmp_path}
    with Cluster(1) as cluster:
        commands = re.findall(r"^ExecStart=/usr/bin/quorate (.*)", unit, re.MULTILINE)
        created, pruned = (Command(cluster)(line.replace("$", "").format_map(variables)) for line in commands)
        assert pruned["kept"] == [created["id"]]


@pytest.mark.long
def test_an_empty_cluster_with_the_old_configuration_does_not_bury_the_backups(tmp_path):
    with Cluster(2) as cluster:
        command = Command(cluster)
        command("bucket create seats --conflict-rule strong")
        command.run("kv load - --bucket seats", stdin=lines(200))
        # Decided keys need no reads, which would count toward this limit.
        command("bucket limit seats --operations 1")
        command("backup create --wait-timeout 1s --timeout 10s", tmp_path)
        for node in cluster.nodes:
            node.kill()
            shutil.rmtree(node.data)
        for node in cluster.nodes:
            node.start()
        for node in cluster.nodes:
            node.wait_for_peers(1)
        assert "another cluster" in command.run("backup create", tmp_path, code=8)
        assert command("backup restore", tmp_path)["keys"] == 200
