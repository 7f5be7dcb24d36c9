"""Checks the data directories and backups of release 0.3.0. `directories.rs` runs it in the unpacked format-7.tar.zst.

Besides what `sample.py` describes, the regions have:

* compression in `strong`, and with trained dictionaries in `products`, which is also protected from deletion;
* indexes of `views/big` and `sessions`, the ranking `shop/sold`, and a `cache` that has evicted;
* a change log for `products` and one for all buckets, both kept for 100 years;
* retried writes with pins, `carts/retried*` and `carts/twin*`, whose first attempts e5 still has;
* the recorded drop of `dropped`, undeleted keys, TTLs that `expire` changed, and the held lock `strong/held`.

`backup` has an encrypted full backup and ten increments from the change log. No value expires before December 2046.

A watch token does not survive a crash of all nodes, so a separate ring (g1, g2 and g4) was shut down gracefully.
Its node g4 replaced g3.
"""

import time
from collections.abc import Iterator
from threading import Timer
from typing import Any

import pytest
import sample
from cluster import WAIT_SECONDS, Cluster
from sample import EU, FACTS, US, Model, connect, converge, keyspace, listed, live, load, node, run

import quorate

GRACEFUL = "127.0.0.1:26641"
EXIT_LOCKED_OUT = 11
BACKUP = "backup --key-file backup.key"
AFTER_LAST_BACKUP = time.strftime("%FT%TZ", time.gmtime(FACTS["backup_finished_ms"] / 1000 + 2))


def test_a_watch_and_a_feed_resume_and_a_replaced_node_stays_locked_out() -> None:
    saved = FACTS["graceful"]
    with node("g1"), node("g2"), node("g4"):
        converge(lambda: run(GRACEFUL, "status", ""))
        with connect(GRACEFUL, "") as db:
            seen = {}
            for change in events(db.bucket("news").watch(since=saved["watch"])):
                seen[change.key.decode()] = text(change.value)
                if seen.items() >= saved["changes"].items():
                    break
            seen = {change.key.decode(): text(change.value) for change in changes(db, "news", saved["feed"])}
            assert seen.items() >= {**saved["changes"], "gone": None}.items()
            with node("g3") as replaced:
                assert replaced.wait(WAIT_SECONDS) == EXIT_LOCKED_OUT
            items = keyspace(db, "news").scan(values=True)
            assert {item.key.decode(): text(item.value) for item in items} == saved["values"]


@pytest.mark.parametrize(
    ("name", "selection", "nodes"),
    [("expected-full", f"--backup {FACTS['backups'][0]}", 1), ("expected-increment", f"--at {AFTER_LAST_BACKUP}", 3)],
    ids=["full", "increment"],
)
def test_a_backup_is_restored(name: str, selection: str, nodes: int) -> None:
    model = load(name)
    with Cluster(nodes) as cluster:
        address = cluster.nodes[0].address
        converge(lambda: check_nothing_to_finalize(address, ""))
        run(address, f"backup restore {BACKUP} {selection}", "")
        check_data(address, model)
        check_configuration(address)
        change_old_records(address, model)
        check_data(address, model)


def test_both_regions_are_complete() -> None:
    model = load("expected")
    with sample.serving():
        wait_for_data(model)
        for region, address in (("eu", EU), ("us", US)):
            assert run(address, "upgrade status")["state"] == "pending"
            check_configuration(address)
            check_feeds(address, FACTS["feeds"][region], model)
        converge(sample.check_autopilot)
        use_saved_tokens(model)
        change_old_records(EU, model)
        undo_drop(model)
        wait_for_data(model)
        assert run(EU, f"backup create {BACKUP}", "backups")["incremental"]
        run(EU, f"backup restore {BACKUP} --only-missing --dry-run --bucket products")
        assert sample.formats() == {"7"}
        run(EU, "upgrade finalize")
        assert sample.formats() == {"8"}
        check_nothing_to_finalize(US)
        wait_for_data(model)
        check_eviction()


def wait_for_data(model: Model) -> None:
    converge(lambda: check_data(EU, model))
    converge(lambda: check_data(US, model))


def check_data(address: str, model: Model) -> None:
    sample.check_data(address, model)
    with connect(address) as db:
        for (bucket, group), rows in model.items():
            if group and (address, bucket) != (US, "strong"):
                assert listed(keyspace(db, bucket, group), reverse=True) == live(rows)[::-1]
        sold, order = keyspace(db, "shop").ranking("sold"), ranked(model)
        assert list(sold.top(1000)) == order
        assert (sold.rank(order[99][0]), sold.count()) == (100, len(order))
        # Only the primary region lists strong keys.
        if address != US:
            found = {(item.bucket, text(item.group), item.key) for item in db.scan_all(level="quorum")}
            assert found == {(*names, key) for names, rows in model.items() for key in live(rows)}


def check_nothing_to_finalize(address: str, user: str = "root") -> None:
    assert run(address, "upgrade status", user)["state"] == "complete"


def check_configuration(address: str) -> None:
    sample.check_rights_and_rules(address)
    sample.check_settings(address)
    check_users(address)
    with connect(address) as db:
        buckets = {bucket.name: bucket for bucket in db.buckets()}
        assert [buckets[name].compression for name in ("products", "strong", "cache")] == ["zstd", "zstd", "none"]
        assert (buckets["cache"].max_bytes, buckets["cache"].when_full) == (1 << 20, "evict")
        with pytest.raises(quorate.ForbiddenError):
            db.empty_bucket("products")


def check_users(address: str) -> None:
    users = run(address, "auth list")
    # The backups precede the drop, and still have the bucket's limit.
    users["buckets"] = [each for each in users["buckets"] if each["bucket"] != "dropped"]
    assert includes(users, FACTS["users"]), users
    with connect(address, "reader") as db:
        db.bucket("profiles").get("p1")
    with connect(address, "shop") as db, pytest.raises(quorate.ForbiddenError):
        db.bucket("profiles").get("p1")
    with connect(address, "backups") as db:
        assert db.bucket("carts").get("c1")
        with pytest.raises(quorate.ForbiddenError):
            db.bucket("carts").put("c1", "new")


def check_feeds(address: str, tokens: dict[str, str], model: Model) -> None:
    """The tokens date from the full backup, so its contents plus the changes since must give the current contents."""

    def contents(model: Model, bucket: str) -> dict[tuple[str | None, bytes], list[str]]:
        groups = {group: rows for (name, group), rows in model.items() if name == bucket}
        return {(group, key): sorted(row["value"]) for group, rows in groups.items() for key, row in rows.items()}

    with connect(address) as db:
        for bucket, token in tokens.items():
            mirror = contents(load("expected-full"), bucket)
            for change in changes(db, bucket, token):
                values = change.found.values if change.found else []
                mirror[text(change.group), change.key] = sorted(value.hex() for value in values)
            assert mirror == contents(model, bucket)


def check_eviction() -> None:
    def check() -> None:
        assert len(list(cache.scan(prefix="more"))) < 80

    with connect(EU) as db:
        cache = keyspace(db, "cache")
        for number in range(100):
            cache.put(f"more{number}", "x" * 32_000)
        converge(check)


def use_saved_tokens(model: Model) -> None:
    sample.use_saved_tokens(model)
    rest = [(member, score) for member, score in ranked(model) if [-score, member] > FACTS["ranking_last"]]
    with connect(EU) as db:
        assert list(keyspace(db, "shop").ranking("sold").top(1000, after=FACTS["ranking_page"])) == rest


def change_old_records(address: str, model: Model) -> None:
    sample.change_old_records(address, model)
    with connect(address) as db:
        with pytest.raises(quorate.ConflictError):
            keyspace(db, "strong").lock("held", ttl=60)
        keyspace(db, "shop").ranking("sold").add("m1", 500)
        model["shop", "sold"][b"m1"]["value"] += 500
        keyspace(db, "products").expire("sku201", None)
        model["products", None][b"sku201"]["expires"] = None
        pinned = [("carts", None, key) for key in model["carts", None] if key.startswith((b"retried", b"twin"))]
        others = [("profiles", None, b"reaped0"), ("products", None, b"sku1000"), ("views", "big", b"00013")]
        for bucket, group, key in [*pinned[::2], *others]:
            keyspace(db, bucket, group).put(key, "new")
            model[bucket, group][key]["value"] = [b"new".hex()]


def undo_drop(model: Model) -> None:
    def check_options(*expected: tuple[str, str, str, int]) -> None:
        with connect(EU) as db:
            found = [bucket for bucket in db.buckets() if bucket.name == "dropped"]
        assert [(each.conflict_rule, each.level, each.compression, each.max_bytes) for each in found] == [*expected]

    check_options()
    run(EU, f"backup restore {BACKUP} --only-missing --bucket dropped")
    converge(lambda: check_options(("last-writer-wins", "quorum", "zstd", 5 << 20)))
    model["dropped", None] = load("expected-increment")["dropped", None]


def changes(db: quorate.Client, bucket: str, token: str) -> Iterator[Any]:
    """The puts and deletes of a feed, until it has caught up."""
    for event in events(db.bucket(bucket).changes(since=token)):
        assert event.kind != "reset", bucket
        if event.kind == "caught_up":
            return
        if event.kind in ("put", "delete"):
            yield event


def events(stream: Any) -> Iterator[Any]:
    """Iterates over a watch or a feed, and fails if the caller still waits for an event at the timeout."""
    timer = Timer(WAIT_SECONDS, stream.close)
    timer.daemon = True
    timer.start()
    try:
        with stream:
            yield from stream
    finally:
        timer.cancel()
    pytest.fail("the stream did not deliver all changes")


def ranked(model: Model) -> list[tuple[str, int]]:
    rows = model["shop", "sold"]
    return sorted(((key.decode(), rows[key]["value"]) for key in live(rows)), key=lambda entry: (-entry[1], entry[0]))


def includes(found: Any, expected: Any) -> bool:
    """Compares JSON values, and ignores the fields that later releases add."""
    if isinstance(expected, dict):
        return all(name in found and includes(found[name], value) for name, value in expected.items())
    if isinstance(expected, list):
        return len(found) == len(expected) and all(map(includes, found, expected, strict=True))
    return bool(found == expected)


def text(value: bytes | None) -> str | None:
    return None if value is None else value.decode()
