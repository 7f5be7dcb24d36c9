"""Strong keys and locks while the primary moves."""

from pathlib import Path

import pytest
from region_clusters import Region, Regions, wait_for, wait_for_replication
from workloads import STRONG, History, Load, fill, missing

import quorate


def fencing_token(region: Region) -> int:
    with region.db.bucket("strong").lock("lock", ttl=600) as lock:
        return lock.token


def test_a_lock_stays_held_across_promotions_and_its_tokens_rise(world: Regions) -> None:
    eu, us = world.linked(STRONG, eu=1, us=1)
    tokens = []
    for old, new in ((eu, us), (us, eu)):
        with old.db.bucket("strong").lock("lock", ttl=600) as lock:
            old.run(f"region promote {new.name}")
            with pytest.raises(quorate.ConflictError):
                new.db.bucket("strong").lock("lock", ttl=600, wait=0)
            lock.renew()
        tokens += [lock.token, fencing_token(new), fencing_token(old)]
    assert tokens == sorted(set(tokens))


@pytest.mark.long
def test_planned_promotions_are_linearizable_and_fail_no_operation(world: Regions, tmp_path: Path) -> None:
    history = History(tmp_path)
    regions = eu, us, ap = world.apart().linked(STRONG, eu=3, us=3, ap=3)
    tickets = []
    buyers = [lambda db=region.db: tickets.append(db.bucket("strong").increment("tickets")) for region in regions]
    with Load(*(history.client(region.db) for region in regions * 2), *buyers) as load:
        for successor in (us, ap, eu):
            load.advance()
            us.run(f"region promote {successor.name}")
            assert successor.status()["primary"] == successor.name
        load.advance()
    history.check()
    assert history.errors == []
    assert sorted(tickets) == list(range(1, len(tickets) + 1))


@pytest.mark.long
def test_nodes_that_missed_a_promotion_do_not_decide(world: Regions, tmp_path: Path) -> None:
    history = History(tmp_path)
    eu, us = world.linked(STRONG, eu=3, us=3)
    with Load(*(history.client(region.db) for region in (eu, us) * 2)) as load:
        for index, successor in enumerate((us, eu)):
            load.advance()
            eu.nodes[index].kill()
            us.nodes[index].kill()
            eu.run(f"region promote {successor.name}")
            load.advance()
            eu.revive()
            us.revive()
            load.advance(10)
    history.check()


@pytest.mark.long
@pytest.mark.parametrize("ending", ["canceled", "completed", "restarted"])
def test_a_promotion_is_cut_in_the_middle(world: Regions, tmp_path: Path, ending: str) -> None:
    history = History(tmp_path)
    eu, us = world.apart(400).linked(STRONG, eu=1, us=1)
    token = fencing_token(us)

    def is_paused() -> bool:
        try:
            eu.db.bucket("strong").get("probe", timeout=0.1)
        except quorate.QuorateError:
            return True
        return False

    with Load(*(history.client(region.connect(timeout=3)) for region in (eu, us))) as load:
        load.advance(1)
        eu.run("region promote us --no-wait")
        wait_for(is_paused)
        with us.cut_off():
            if ending == "canceled":
                eu.run("region promote eu")
            elif ending == "restarted":
                for region in (eu, us):
                    region.kill()
                    region.revive()
            # Even without a cancellation, the primary resumes.
            wait_for(lambda: not is_paused())
            assert token < (token := fencing_token(eu))
        primary = "eu" if ending == "canceled" else "us"
        wait_for(us.status, lambda report: (report["primary"], report["change"]) == (primary, None))
        load.advance(3)
    assert token < fencing_token(us)
    history.check()


@pytest.mark.long
def test_a_dead_primary_is_replaced_and_refused_when_it_returns(world: Regions) -> None:
    eu, us, ap = world.linked(STRONG, eu=1, us=1, ap=1)
    us.kill()
    values = fill(ap, 20, bucket="strong")
    wait_for(lambda: ap.metric("store_records") == 20)
    ap.kill()
    token = fencing_token(eu)
    eu.db.put("unreplicated", "v")
    eu.kill()
    us.revive()
    ap.revive()
    us.run("region remove eu --allow-data-loss --yes")
    assert missing(us, values, "strong") == 0
    assert fencing_token(ap) > token
    ap.db.put("later", "v", level="each_quorum")

    eu.revive()
    wait_for(lambda: eu.status()["this_region"] is None)
    for bucket in ("strong", "default"):
        with pytest.raises(quorate.UnavailableError):
            eu.connect().bucket(bucket).put("key", "v", timeout=2)
    wait_for_replication(us)
    assert us.db.get("unreplicated") is None


@pytest.mark.long
def test_a_secondary_forwards_batches_and_refuses_to_list(world: Regions) -> None:
    eu, us = world.linked(STRONG, eu=1, us=1)
    for keys, size in ((1000, 10), (12, 500_000)):
        assert missing(us, fill(us, keys, size, "strong"), "strong") == 0
    strong = us.db.bucket("strong")
    strong.group("group").put("item", "v", ttl=600)
    assert strong.group("group").touch("item", 6000)
    assert eu.db.bucket("strong").group("group").get_value("item") == b"v"
    for listing in (lambda: list(strong.scan()), strong.group("group").list, strong.watch().start):
        with pytest.raises(quorate.QuorateError, match="primary"):
            listing()


@pytest.mark.long
def test_a_bucket_with_data_becomes_strong(world: Regions) -> None:
    eu, us = world.apart(400).linked(eu=1, us=1)
    eu.kill()
    values = fill(us, 20, bucket="names")
    us.kill()
    us.revive()
    eu.revive()
    eu.run("bucket set names --conflict-rule strong --yes")
    assert missing(us, values, "names") == 0
