"""No option, bucket or kind of write makes `each_quorum` local."""

from collections.abc import Callable
from http.client import HTTPConnection

import pytest
from region_clusters import Regions
from workloads import STRONG

import quorate

pytestmark = pytest.mark.long

BUCKETS = {**STRONG, "buckets.all.level": "all", "buckets.one.level": "one", "buckets.counted.w": 1}


def test_no_write_is_acknowledged_while_a_region_is_down(world: Regions) -> None:
    eu, us = world.linked(BUCKETS, eu=1, us=1)
    db, handle = eu.connect(level="each_quorum"), eu.db.bucket("default", level="each_quorum")
    writes: list[Callable[[float], object]] = [
        lambda timeout: handle.put("k", "v", w=1, timeout=timeout),
        lambda timeout: handle.update("k", lambda _: b"v", w=1, timeout=timeout),
        lambda timeout: db.delete("k", w=1, timeout=timeout),
        lambda timeout: db.bucket("default", w=1, session=quorate.Session()).put("s", "v", timeout=timeout),
        lambda timeout: db.bucket("all").put("k", "v", timeout=timeout),
        lambda timeout: db.bucket("all").touch("k", 600, timeout=timeout),
        lambda timeout: db.bucket("one").group("g").put("k", "v", timeout=timeout),
        lambda timeout: db.bucket("counted").counter("n").add(1, timeout=timeout),
        lambda timeout: db.bucket("strong").put("k", "v", timeout=timeout),
        lambda timeout: db.bucket("strong").increment("n", timeout=timeout),
        lambda timeout: db.bucket("strong", timeout=timeout).lock("lock", ttl=5).release(),
        # The second call finds only tombstones.
        *[lambda timeout: db.empty_bucket("one", timeout=3 * timeout)] * 2,
    ]
    for write in writes:
        write(30)
    us.kill()
    for write in writes:
        with pytest.raises(quorate.QuorateError):
            write(0.5)
    assert isinstance(handle.put_many({"k": "v"}, w=1, timeout=0.5, return_errors=True)[0], quorate.QuorateError)
    assert "stored" not in eu.run("kv put k v --level each_quorum -w 1 --timeout 1s", code=None)
    for query in ("level=each_quorum&w=1", "w=1&level=each_quorum"):
        http = HTTPConnection(eu.nodes[0].http_address)
        http.request("PUT", f"/v1/buckets/default/keys/k?{query}&timeout=500ms", b"v")
        assert http.getresponse().status >= 500
        http.close()
    assert db.bucket("strong").get_value("n") == b"2", "retries count once, and reads stay local"
    db.put("k", "v", level="quorum")


def test_strong_writes_survive_the_loss_of_the_primary(world: Regions) -> None:
    eu, us = world.linked(STRONG, eu=1, us=1)
    for region in (us, eu):
        region.db.bucket("strong", level="each_quorum").increment("n")
    eu.kill()
    us.run("region remove eu --allow-data-loss --yes")
    assert us.db.bucket("strong").get_value("n") == b"2"
