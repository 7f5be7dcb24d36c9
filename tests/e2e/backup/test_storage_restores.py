"""Restores bring back compressed buckets and their storage options."""

import pytest
from backups import Command, lines
from cluster import Cluster

pytestmark = pytest.mark.long


def options(command, bucket):
    described = command(f"bucket describe {bucket}")
    return described["limits"], described["when_full"], described["compression"]


def test_options_are_restored_except_into_a_bucket_that_has_keys(tmp_path):
    with Cluster(1) as first, Cluster(1) as second:
        source, target = Command(first), Command(second)
        source.run("bucket set default --max-bytes 10MB --when-full evict --compression zstd")
        source.fill(300, 1_000)
        source.run("node compact")
        assert source("bucket describe default")["compression_ratio"] > 2
        source.run("backup create", tmp_path)

        target.run("backup restore", tmp_path)
        assert target.dump() == source.dump()
        target.run("kv load - --bucket carts", stdin=lines(1))
        before = options(target, "carts")
        for name in ("copy", "carts"):
            target.run(f"backup restore --bucket default --as-bucket {name} --yes", tmp_path)
            assert target(f"bucket describe {name}")["keys"] == 300
        assert options(target, "default") == options(target, "copy") == options(source, "default")
        assert options(target, "carts") == before


@pytest.mark.parametrize(
    ("own", "stored", "change", "quota"),
    [
        ("1MB", "0", "set copy --max-bytes 3MB", 3_000_000),
        ("1MB", "2MB", "set copy --max-bytes 3MB", 2_000_000),
        ("2MB", "1MB", "limit copy --stored 3MB", 2_000_000),
        ("0", "1MB", "limit copy --stored 3MB", 3_000_000),
    ],
)
def test_the_quotas_of_an_owner_and_an_operator_are_restored_separately(tmp_path, own, stored, change, quota):
    with Cluster(1) as cluster:
        command = Command(cluster)
        command.run(f"bucket limit default --stored {stored}")
        command.run(f"bucket set default --max-bytes {own} --when-full evict")
        command.fill(1)
        command.run("backup create", tmp_path)
        command.run("backup restore --bucket default --as-bucket copy", tmp_path)
        assert options(command, "copy") == options(command, "default")
        command.run(f"bucket {change}")
        assert command("bucket describe copy")["limits"]["stored_bytes"] == quota


def test_a_dropped_bucket_that_was_over_its_quota_returns_completely(tmp_path):
    with Cluster(1) as cluster:
        command = Command(cluster)
        command.fill(3_000, 1_000)
        command.run("bucket set default --max-bytes 1MB")
        expected = options(command, "default")
        command.run("backup create", tmp_path)
        command.run("bucket drop default --yes")
        assert command("backup restore --only-missing", tmp_path)["keys"] == 3_000
        assert options(command, "default") == expected


def test_an_unreadable_file_is_skipped_like_a_damaged_one(tmp_path):
    with Cluster(1) as cluster:
        command = Command(cluster)
        command.fill(100)
        command.run("backup create", tmp_path)
        command.run("bucket empty default --yes")
        file = max(tmp_path.glob("segments/*"))
        file.unlink()
        file.symlink_to(file.name)
        command.run("backup restore --only-missing --skip-damaged", tmp_path, code=5)
        assert 0 < len(command.dump()) < 100


def test_a_compressed_bucket_is_restored_into_a_store_of_the_same_size(tmp_path):
    settings = {"max_bytes": 16 << 20}
    with Cluster(1, settings) as first, Cluster(1, settings) as second:
        source, target = Command(first), Command(second)
        source.run("bucket set default --compression zstd")
        records = lines(2_400, 10_000).splitlines(keepends=True)
        for start in range(0, len(records), 100):
            source.run("kv load -", stdin="".join(records[start : start + 100]))
        source.run("backup create", tmp_path)
        target.run("backup restore --wait-timeout 30s", tmp_path)
        assert target("bucket describe default")["keys"] == len(records)
