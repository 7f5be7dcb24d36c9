"""Bounded increments, `expire`, map edits and long TTLs, over HTTP and from the command."""

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest
from calls import ask, command
from cluster import Cluster

import quorate

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def node():
    with Cluster(nodes=3) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def db(node):
    with quorate.connect(node.address, timeout=30, level="quorum") as db:
        yield db


def post(node, path):
    return ask(node, "POST", f"/v1/buckets/{path}&timeout=30s").status


def kv(node, line):
    return command(node, "kv", *line.split(), "--timeout", "30s")


def days_left(found):
    return found.expires_at and round((found.expires_at - datetime.now(UTC)).total_seconds() / 86_400)


def test_concurrent_buyers_take_exactly_the_stock_while_its_ttl_changes(node, db):
    stock = db.ensure_bucket("stock", conflict_rule="strong")
    assert kv(node, "increment tea --bucket stock --by 20 --maximum 20") == "20"
    paths = ["stock/increment/tea?by=-1&minimum=0"] * 40
    paths[::8] = [f"stock/expire/tea?ttl={days}d" for days in range(9, 4, -1)]
    with ThreadPoolExecutor(8) as pool:
        assert sorted(pool.map(lambda path: post(node, path), paths)) == [200] * 20 + [204] * 5 + [409] * 15
    with pytest.raises(AssertionError, match="below the minimum of -1"):
        kv(node, "increment tea --bucket stock --by -2 --minimum -1")
    assert stock.get_value("tea") == b"0"


def test_ttls_above_a_year_are_set_shortened_and_removed(node, db):
    kv(node, "map edit m --put url=a=b --put n=1 --type auto --increment n=2 --remove url --ttl 400d --level quorum")
    assert days_left(db.get("m")) == 400
    assert (post(node, "default/touch/m?ttl=900d"), days_left(db.get("m"))) == (204, 900)
    assert (kv(node, "expire m --ttl 500d"), days_left(db.get("m"))) == ("TTL set", 500)
    with db.watch("m") as watch:
        assert (kv(node, "expire m --never"), days_left(db.get("m"))) == ("TTL removed", None)
        assert any(change.expires_at is None for change in watch)
    assert json.loads(kv(node, "map get m --level quorum")) == {"url": "a=b", "n": 3}
    queries = ["m?never", "none?never", "m?", "m?never&ttl=1", "m?ttl=0"]
    assert [post(node, f"default/expire/{query}") for query in queries] == [204, 404, 400, 400, 400]


@pytest.mark.parametrize(("rule", "shortened"), [("siblings", (409, 2)), ("last-writer-wins", (204, 1))])
def test_expire_shortens_a_ttl_unless_the_key_has_siblings(node, db, rule, shortened):
    group = db.ensure_bucket(rule, conflict_rule=rule).group("g")
    for value in "ab":
        group.put("k", value, ttl=2 * 86_400, context=quorate.Context.EMPTY)
    for query, expected in (("ttl=1d", shortened), ("ttl=3d", (204, 3)), ("never", (204, None))):
        assert (post(node, f"{rule}/groups/g/expire/k?{query}"), days_left(group.get("k"))) == expected


def test_a_client_says_that_it_was_given_the_http_port(node):
    with pytest.raises(quorate.QuorateError, match="speaks HTTP"):
        quorate.connect(node.http_address, connect_timeout=10)
