"""Lists and rankings of this client during an upgrade from a real build of release 0.2.0."""

import subprocess
from functools import partial
from pathlib import Path

import pytest
from cluster import Cluster, binary
from group_model import GROUP, NUMBERS, RANKING, Model, has_built_index, member, sort_key
from upgrades import Operator

import quorate

pytestmark = pytest.mark.long


@pytest.fixture
def release():
    releases = Path(binary()).resolve().parents[1] / "releases"
    subprocess.run([Path(__file__).with_name("build-releases"), releases], check=True)
    return releases / "bab6b04b/quorate"


def test_lists_and_rankings_match_a_model_through_a_rollback_and_finalization(release):
    with (
        Cluster(3, program=release) as cluster,
        quorate.connect(cluster.endpoints, level="all", timeout=60, attempt_timeout=20, connect_timeout=30) as db,
    ):
        model, operator, ranking = Model(), Operator(cluster), db.ranking(RANKING)
        model.add(db, NUMBERS)
        saved = db.group(GROUP).list(limit=100)
        for call in (partial(ranking.top, 1), partial(ranking.rank, member(1)), ranking.count, ranking.clear):
            with pytest.raises(quorate.QuorateError) as raised:
                call()
            assert raised.value.code == "unsupported"
        assert ranking.score(member(1)) == model.scores[member(1)]
        model.check_lists(db)

        n1, n2, n3 = cluster.nodes
        for step, (node, program) in enumerate([(n1, None), (n2, None), (n3, None), (n1, release), (n1, None)]):
            operator.restart(node, program)
            model.remove(db, range(step, 100, 7))
            model.add(db, range(280 + step, 400, 7), -2)
            if any(each.program for each in cluster.nodes):
                model.check_lists(db)
                with pytest.raises(quorate.QuorateError) as raised:
                    ranking.top(1)
                assert raised.value.code == "unsupported"
            else:
                model.check(db)
        # The old release would not keep an index current.
        assert not any(has_built_index(node.data, sort_key(101)) for node in cluster.nodes)

        operator.run("upgrade", "finalize")
        model.wait_for_indexes(db, cluster.nodes)
        model.check(db)
        rest = [item.key for item in db.group(GROUP).list(limit=1000, after=saved.next).items]
        assert rest == sorted(key for key in model.values if key > saved.items[-1].key)
