"""Copies of a map that many clients have taken past `value_bytes_max` load into a cluster with the same limit."""

from region_clusters import Regions, wait_for

LIMIT, CLIENTS = 8_000, 200
CONTENT = {"text": "x" * 4_700, "visits": CLIENTS}


def test_a_map_that_remembers_many_clients_is_restored_and_loaded(tmp_path):
    backups, dump = tmp_path / "backups", tmp_path / "dump.jsonl"
    with Regions() as world:
        old, new = (world.start(name, nodes, {"value_bytes_max": LIMIT}) for name, nodes in (("old", 3), ("new", 1)))
        wait_for(lambda: old.metric("cluster_version") >= 15 and new.metric("cluster_version") >= 5)
        # While an owner is down, no client is forgotten.
        old.nodes[2].stop()
        old.db.bucket("shop", level="quorum").map("page").put("text", CONTENT["text"])
        for _ in range(CLIENTS):
            with old.connect() as client:
                client.bucket("shop", level="quorum").map("page").increment("visits", 1)
        old.revive()
        old.run("backup create", backups)
        dump.write_text(old.run("kv dump --bucket shop"))
        assert dump.stat().st_size > LIMIT * 4 / 3 + 100

        for line, source in (
            ("backup restore", backups),
            ("backup restore --bucket shop --yes", backups),
            ("kv load", dump),
        ):
            new.run(line, source)
            page = new.db.bucket("shop").map("page")
            assert page.get() == CONTENT, line
            new.run("kv verify", dump)
            page.increment("visits", 1)
            assert page.get()["visits"] == CLIENTS + 1, line
