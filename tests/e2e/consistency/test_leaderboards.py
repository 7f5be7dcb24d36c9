"""Rankings compared with a model while they are written and nodes fail, and groups that are trimmed or expire."""

import random
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest
from group_model import are_stored
from region_clusters import wait_for

from quorate.testing import LocalCluster

PATIENT = {"timeout": 120, "attempt_timeout": 10, "connect_timeout": 30}
RULES = {"add": sum, "set": lambda scores: scores[-1], "set_best": max}


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(3, buckets={"strong": "strong"}, settings={"busy_poll": False}) as cluster:
        yield cluster


@pytest.fixture
def db(cluster):
    with cluster.client(level="all", **PATIENT) as db:
        yield db


def in_order(scores):
    return sorted(scores.items(), key=lambda entry: (-entry[1], entry[0]))


@pytest.mark.parametrize("call", RULES)
def test_top_has_every_leader_while_they_overtake_each_other(cluster, db, call):
    leaders, done = [f"leader-{number}" for number in range(10)], threading.Event()
    for member in leaders:
        getattr(db.ranking(call), call)(member, 100_000)
        getattr(db.ranking(call), call)(f"behind-{member}", 1)

    def race(seed):
        draw, lap = random.Random(seed), 0
        with cluster.client(level="quorum", **PATIENT) as own:
            while not done.is_set():
                lap += 1
                for member in draw.sample(leaders, 10):
                    getattr(own.ranking(call), call)(member, 1 if call == "add" else 100_000 + lap + draw.randrange(3))

    with ThreadPoolExecutor() as pool:
        racers = [pool.submit(race, seed) for seed in range(3)]
        try:
            for _ in range(150):
                top = db.ranking(call).top(10, level="quorum")
                assert sorted(dict(top)) == leaders
                assert top == in_order(dict(top))
        finally:
            done.set()
    for racer in racers:
        racer.result()


def test_rankings_match_a_model_through_kills_and_partitions():
    draw, written = random.Random(1), {call: {} for call in RULES}

    def write(level):
        with cluster.client(level=level, **PATIENT) as db:
            for call, scores in written.items():
                for number in draw.sample(range(25), 12):
                    member, score = f"player-{number}", draw.randrange(-5, 10)
                    getattr(db.ranking(call), call)(member, score)
                    scores.setdefault(member, []).append(score)
                if level == "quorum":
                    db.ranking(call).remove(member)
                    del scores[member]

    def check(call, board):
        expected = in_order({member: RULES[call](scores) for member, scores in written[call].items()})
        assert board.top(100) == expected
        # Ranks come from one owner, which that read repairs in the background.
        wait_for(lambda: [board.rank(member) for member, _ in expected] == list(range(1, len(expected) + 1)))
        for place, (member, _) in enumerate(expected):
            first, around = max(0, place - 3), board.around(member, 3)
            assert (around, around.first_rank) == (expected[first : place + 4], first + 1)

    with LocalCluster(3, settings={"busy_poll": False}) as cluster:
        for node in range(3):
            cluster.kill(node)
            write("quorum")
            cluster.restart(node)
        for side in (0, 1):
            cluster.partition([[0], [1, 2]], clients=side)
            write("one")
        cluster.heal()
        with cluster.client(level="all", **PATIENT) as db:
            for call in RULES:
                check(call, db.ranking(call))


def test_lower_scores_at_level_one_never_fill_a_member_with_siblings(db):
    board = db.ranking("lower")
    board.set_best("ann", 1000)
    assert {board.set_best("ann", score, level="one") for score in range(140)} == {1000}


def test_every_write_through_a_handle_expires_at_its_time(db):
    end = datetime.now(UTC).replace(microsecond=0) + timedelta(days=7)
    bucket = db.bucket("weeks", ttl=60)
    board, group = bucket.ranking("week", expires_at=end), bucket.group("week", expires_at=end)
    for call in RULES:
        getattr(board, call)(call, 1)
    group.put("put", "v")
    group.put_many({"put_many": "v"})
    bucket.group("week").put("update", "v")
    group.update("update", lambda _: b"w")
    group.map("map").put("field", 1)
    assert [item.found.expires_at for item in group.list(values=True).items] == [end] * 7

    strong = db.bucket("strong").group("week", expires_at=end)
    strong.increment("increment")
    assert strong.get("increment").expires_at == end


@pytest.mark.parametrize("size", [1_200, pytest.param(10_050, marks=pytest.mark.long)])
def test_trim_reads_only_what_it_deletes(size):
    # A list of a strong bucket gets every item that it transfers, so the client's statistics count them.
    with LocalCluster(1, buckets={"strong": "strong"}) as cluster, cluster.client(**PATIENT) as db:
        group = db.bucket("strong").group("views")
        assert are_stored(group.put_many({f"{number:05}": "v" for number in range(size)}))
        before = db.stats().operations_sent
        assert (group.count(), group.trim(keep_last=size - 3)) == (size, 3)
        assert db.stats().operations_sent - before < 20
        assert group.list(limit=1).items[0].key == b"00003"


def test_trim_does_not_count_items_whose_deletes_an_owner_has_missed():
    with LocalCluster(3, settings={"busy_poll": False}) as cluster, cluster.client(level="quorum", **PATIENT) as db:
        group, keys = db.group("views"), [b"%03d" % number for number in range(100)]
        assert are_stored(group.put_many(dict.fromkeys(keys, "v"), level="all"))
        cluster.kill(0)
        assert are_stored(group.delete_many(keys[60:90]))
        cluster.kill(1)
        cluster.restart(0)
        assert group.trim(keep_last=20) == 50
        assert [item.key for item in group.list().items] == keys[50:60] + keys[90:]
