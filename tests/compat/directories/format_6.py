"""Checks the data directories and backups of release 0.2.0.

`directories.rs` runs it in the unpacked format-6.tar.zst, which `sample.py` describes.
"""

from pathlib import Path

import pytest
from cluster import Cluster
from group_model import has_built_index
from sample import (
    EU,
    FACTS,
    NODES,
    US,
    Model,
    change_old_records,
    check_autopilot,
    check_data,
    check_rights_and_rules,
    check_settings,
    connect,
    converge,
    formats,
    keyspace,
    listed,
    live,
    load,
    run,
    serving,
    use_saved_tokens,
    wait_for_data,
)


def test_both_regions_are_complete_before_and_after_finalization() -> None:
    model = load("expected")
    with serving():
        wait_for_data(model)
        assert formats() == {"7"}
        assert run(EU, "upgrade status")["state"] == "pending"
        run(US, "upgrade finalize")
        assert formats() == {"8"}
    with serving():
        for address in (EU, US):
            assert run(address, "upgrade status")["cluster_version"] == 5
            check_access(address)
            check_settings(address)
        check_autopilot()
        converge(lambda: check_large_group(model, indexes=6))
        use_saved_tokens(model)
        change_old_records(EU, model)
        wait_for_data(model)
        assert run(EU, "backup create backup --key-file backup.key")["incremental"]


@pytest.mark.parametrize(("index", "name", "version"), [(0, "expected-full", 4), (1, "expected-increment", 5)])
def test_a_backup_is_restored(index: int, name: str, version: int) -> None:
    model = load(name)
    with Cluster(1, {"cluster.version": version}) as cluster:
        run(cluster.endpoints, f"backup restore backup --key-file backup.key --backup {FACTS['backups'][index]}", "")
        check_access(cluster.endpoints)
        change_old_records(cluster.endpoints, model)
        check_data(cluster.endpoints, model)


def check_large_group(model: Model, indexes: int) -> None:
    """Lists request the index from the three owners in each region."""
    keys = live(model["views", "big"])
    for address in (EU, US):
        with connect(address) as db:
            assert listed(keyspace(db, "views", "big")) == keys
    assert sum(has_built_index(Path(name), keys[len(keys) // 2]) for name in NODES) == indexes


def check_access(address: str) -> None:
    assert run(address, "auth list") == FACTS["users"]
    check_rights_and_rules(address)
