"""`ensure_bucket` succeeds only once every node has confirmed a strong bucket, and from then on needs only some."""

from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection

import pytest
from cluster import WAIT_SECONDS, Node
from region_clusters import Regions

from quorate import QuorateError


def ensure_over_http(node: Node, bucket: str) -> tuple[int, str]:
    with closing(HTTPConnection(node.http_address, timeout=WAIT_SECONDS)) as http:
        http.request("PUT", f"/v1/buckets/{bucket}", '{"conflict_rule":"strong"}')
        response = http.getresponse()
        return response.status, response.read().decode()


def test_it_fails_for_every_caller_until_the_absent_node_has_confirmed() -> None:
    with Regions() as world:
        ring = world.start("eu", 3)
        ring.db.ensure_bucket("earlier", conflict_rule="strong")
        first, second, absent = ring.nodes
        absent.kill()
        for _ in range(2):
            with pytest.raises(QuorateError, match="n3 has not confirmed") as raised:
                ring.connect(timeout=2, attempt_timeout=2).ensure_bucket("names", conflict_rule="strong")
            assert raised.value.maybe_applied

        for node in (first, second):
            node.stop()
            node.start()
        for node in (first, second):
            node.wait_for_peers(1)
        assert "n3 has not confirmed" in ring.run("bucket ensure names --conflict-rule strong --timeout 2s", code=7)
        status, body = ensure_over_http(second, "names")
        assert status >= HTTPStatus.INTERNAL_SERVER_ERROR
        assert "n3 has not confirmed" in body
        ring.connect().ensure_bucket("earlier", conflict_rule="strong")
        ring.connect().ensure_bucket("carts", conflict_rule="lww")

        absent.start()
        absent.wait_for_peers(2)
        ring.connect().ensure_bucket("names", conflict_rule="strong")
        absent.kill()
        ring.connect().ensure_bucket("names", conflict_rule="strong").put("ann", "taken")
        assert ensure_over_http(second, "names")[0] == HTTPStatus.OK
