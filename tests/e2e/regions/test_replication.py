"""What replicates between regions, and how."""

import random
from itertools import permutations

import pytest
from region_clusters import Regions, wait_for, wait_for_replication
from workloads import fill, missing, watching

import quorate


def test_concurrent_writes_of_every_kind_merge_after_both_queues_were_lost(world: Regions) -> None:
    eu, us = world.linked({"buckets.latest.conflict_rule": "last-writer-wins"}, eu=1, us=1)
    eu.db.set("tags").add("old", "kept", level="each_quorum")
    eu.db.put_many({"deleted in eu": "v", "deleted in us": "v"}, level="each_quorum")
    for here, away in ((eu, us), (us, eu)):
        away.kill()
        here.revive()
        db = here.connect()
        db.put("cart", here.name)
        db.delete(f"deleted in {here.name}")
        db.bucket("latest").put("cart", here.name)
        db.counter("visits").add(2)
        db.set("tags").remove("old", "kept")
        db.set("tags").add(here.name, *["kept"] * (here is eu))
        db.map("sold").increment("tea", 3)
        db.group("views").put(here.name, "v")
    us.kill()
    eu.revive()
    us.revive()
    wait_for_replication(eu)
    for db in (eu.db, us.db):
        assert sorted(db.get("cart").values) == [b"eu", b"us"]
        assert db.get_many(["deleted in eu", "deleted in us"]) == [None, None]
        assert db.bucket("latest").get("cart").values == (b"us",)
        assert db.counter("visits").get() == 4
        assert sorted(db.set("tags").get()) == ["eu", "kept", "us"]
        assert db.map("sold").top(2) == [("tea", 6)]
        assert [item.key for item in db.group("views").list().items] == [b"eu", b"us"]
    us.db.put("cart", "both", context=eu.db.get("cart").context)
    wait_for(lambda: eu.db.get("cart").values == (b"both",))


def test_each_quorum_fails_while_a_region_is_away_and_applies_once(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=1)
    assert missing(us, fill(eu, 20, level="each_quorum")) == 0
    us.kill()
    with pytest.raises(quorate.QuorateError) as failure:
        # The timeout must not expire before this region has applied the write.
        eu.db.counter("sold").add(1, level="each_quorum", timeout=5)
    assert failure.value.maybe_applied
    eu.db.counter("sold").add(10)
    us.revive()
    wait_for_replication(eu)
    assert us.db.counter("sold").get() == 11


@pytest.mark.long
def test_every_kind_of_write_at_each_quorum_is_visible_at_once(world: Regions) -> None:
    for here, there in permutations(world.apart().linked(eu=3, us=1)):
        near, far = here.db.bucket(here.name, level="each_quorum"), there.db.bucket(here.name)
        near.put("key", "v")
        assert far.get_value("key") == b"v"
        near.update("key", lambda _: b"w")
        assert far.get_value("key") == b"w"
        near.delete("key")
        assert far.get("key") is None
        near.counter("counter").add(1)
        assert far.counter("counter").get() == 1
        near.set("set").add("a")
        assert sorted(far.set("set").get()) == ["a"]
        near.group("group").put("item", "v")
        assert far.group("group").get_value("item") == b"v"


@pytest.mark.long
def test_a_write_at_each_quorum_that_changes_nothing_locally_still_waits(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=1)
    everywhere = eu.db.bucket("default", level="each_quorum")
    everywhere.put("key", "v")
    everywhere.set("set").add("a")
    us.kill()
    eu.db.delete("key")
    eu.db.set("set").remove("a")
    with pytest.raises(quorate.QuorateError):
        everywhere.delete("key", timeout=2)
    with pytest.raises(quorate.QuorateError):
        everywhere.set("set").remove("a", timeout=2)


@pytest.mark.long
def test_a_touch_at_each_quorum_waits_even_if_it_changes_nothing_locally(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=1)
    everywhere = eu.db.bucket("default", level="each_quorum")
    everywhere.put("key", "v", ttl=600)
    first = eu.db.get("key").expires_at
    assert everywhere.touch("key", 6000)
    assert us.db.get("key").expires_at == eu.db.get("key").expires_at > first
    assert not everywhere.touch("absent", 6000)
    us.kill()
    for ttl in (60, 60_000):
        with pytest.raises(quorate.QuorateError):
            everywhere.touch("key", ttl, timeout=2)
    assert everywhere.get_value("key") == b"v"


@pytest.mark.long
def test_expiry_and_touch_travel_by_stream_and_by_sync(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=1)
    for here, there in permutations((eu, us)):
        here.db.put("brief", "v", ttl=1, level="each_quorum")
        here.db.put(here.name, "v", ttl=600, level="each_quorum")
        first = here.db.get(here.name).expires_at
        there.db.touch(here.name, 6000)
        wait_for_replication(eu)
        second = here.db.get(here.name).expires_at
        here.kill()
        there.db.touch(here.name, 60_000)
        there.kill()
        here.revive()
        there.revive()
        wait_for_replication(eu)
        assert first < second < here.db.get(here.name).expires_at == there.db.get(here.name).expires_at
    wait_for(lambda: not eu.db.exists("brief") and not us.db.exists("brief"))


@pytest.mark.long
def test_bucket_properties_settings_and_drops_replicate_from_any_region(world: Regions) -> None:
    regions = eu, us, ap = world.linked(eu=1, us=1, ap=1)
    eu.run("bucket create first --level all")
    us.run("bucket create second --conflict-rule last-writer-wins")
    ap.db.ensure_bucket("third", conflict_rule="strong").put("key", "v")
    assert us.db.bucket("third").get_value("key") == b"v"
    wait_for(lambda: eu.db.buckets() == us.db.buckets() == ap.db.buckets())
    assert {"first", "second", "third"} <= {bucket.name for bucket in eu.db.buckets()}
    ap.run("settings set reap.after 7h")
    wait_for(lambda: all("7h" in region.run("settings") for region in regions))
    values = fill(eu, 50, bucket="second", level="each_quorum")
    ap.run("bucket drop second --yes")
    wait_for(lambda: all(missing(region, values, "second") == 50 for region in regions))
    wait_for(lambda: all(bucket.name != "second" for region in regions for bucket in region.db.buckets()))


@pytest.mark.long
def test_users_and_their_permissions_replicate_over_tls(world: Regions) -> None:
    eu = world.start_with_tls("eu")
    us = world.start_with_tls("us", ca_of=eu)
    eu.credentials["token"] = us.credentials["token"] = eu.run("auth add root --operator").strip()
    eu.run("bucket create strong --conflict-rule strong")
    eu.add(us)
    with pytest.raises(quorate.UnauthenticatedError):
        us.connect(token=None).get("key")
    for here, there in permutations((eu, us)):
        name = f"shop-{here.name}"
        token = here.run(f"auth add {name} --read carts --write carts --read strong").strip()
        wait_for(lambda there=there, name=name: name in there.run("auth list"))
        db = there.connect(token=token)
        db.bucket("carts").put(name, "v", level="each_quorum")
        assert here.connect(token=token).bucket("carts").get_value(name) == b"v"
        assert db.bucket("strong").get("key") is None
        with pytest.raises(quorate.ForbiddenError):
            db.bucket("strong").put("key", "v")
        here.run(f"auth remove {name}")
        wait_for(lambda there=there, name=name: name not in there.run("auth list"))
        with pytest.raises(quorate.UnauthenticatedError):
            db.bucket("carts").get(name)


@pytest.mark.long
@pytest.mark.parametrize("level", ["quorum", "each_quorum"])
def test_a_value_crosses_each_link_once(world: Regions, level: str) -> None:
    regions = eu, us, ap = world.apart().linked(eu=3, us=3, ap=1)
    before = [region.received_bytes() for region in regions]
    values = fill(eu, 100, 50_000, level=level)
    wait_for_replication(eu)
    assert missing(us, values) == missing(ap, values) == 0
    wait_for(lambda: us.metric("store_records") == 300)
    copies = [(region.received_bytes() - start) / 5e6 for region, start in zip(regions, before, strict=True)]
    assert [round(each) for each in copies] == [0, 1, 1], copies


@pytest.mark.long
def test_siblings_of_the_largest_values_replicate(world: Regions) -> None:
    size = 16 << 20
    settings = {"value_bytes_max": size}
    eu, us = world.linked(settings, eu=1, us=1)
    values = [random.randbytes(size) for _ in range(2)]
    for (here, away), value in zip(permutations((eu, us)), values, strict=True):
        away.kill()
        here.revive()
        here.db.put("key", value)
    eu.revive()
    wait_for_replication(eu)
    eu.add(ap := world.start("ap", 1, settings))
    for region in (eu, us, ap):
        assert sorted(map(hash, region.db.get("key").values)) == sorted(map(hash, values))
    strong = us.db.ensure_bucket("strong", conflict_rule="strong")
    strong.put("key", values[0])
    assert hash(strong.get_value("key")) == hash(values[0])


@pytest.mark.long
def test_a_value_above_the_limit_of_another_region_does_not_hold_up_others(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=1)
    eu.kill()
    eu.nodes[0].settings["value_bytes_max"] = 16 << 20
    eu.revive()
    eu.nodes[0].wait_for_log("value_bytes_max differs between regions")
    large, small = fill(eu, 1, 16 << 20), fill(eu, 20)
    wait_for(lambda: missing(us, small) == 0)
    us.kill()
    us.nodes[0].settings["value_bytes_max"] = 16 << 20
    us.revive()
    wait_for_replication(eu)
    assert hash(us.connect().get_value(*large)) == hash(*large.values())


@pytest.mark.long
def test_a_watch_shows_remote_writes_and_its_token_stays_in_its_region(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=3)
    with watching(watch := us.db.watch()) as latest:
        eu.db.put("key", "first")
        wait_for(lambda: latest == {b"key": b"first"})
        eu.db.delete("key")
        wait_for(lambda: latest == {b"key": None})
    with pytest.raises(quorate.UnavailableError) as failure, eu.db.watch(since=watch.token) as foreign:
        next(foreign)
    assert failure.value.code == "compacted"
