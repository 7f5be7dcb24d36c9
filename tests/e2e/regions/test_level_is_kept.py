"""`ensure_bucket`, the framework adapters and the HTTP routes either honor `each_quorum` or say that they can't."""

import asyncio
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection

import pytest
from cluster import WAIT_SECONDS, binary
from redis_server import Redis
from region_clusters import Region, Regions
from workloads import STRONG

import quorate
from quorate._adapter import Storage

NODE_PROGRAM = """
const load = require('node:module').createRequire(`${process.env.QUORATE_NODE_PACKAGE}/`);
const db = load('quorate').Client.lazy(process.env.QUORATE_URL);
const options = { bucket: 'cache', conflictRule: 'siblings', strictWrites: true };
const cache = new (load('quorate/keyv').KeyvQuorate)(db, options);
db.ensureBucket('orders', { level: 'each_quorum' })
  .catch((error) => console.error(error.message))
  .then(() => db.ensureBucket('orders', { level: 'quorum' }))
  .then((orders) => (process.argv[1] === 'cache' ? cache.set('k', '{}') : orders.put('node', 'v')))
  .then(() => console.log('stored'), (error) => console.log('failed', error.maybeApplied))
  .finally(() => db.close());
"""


@pytest.fixture(scope="module")
def regions() -> Iterator[list[Region]]:
    with Regions() as world:
        yield world.linked({**STRONG, "buckets.orders.level": "quorum", "buckets.b.level": "available"}, eu=1, us=1)


def status(region: Region, method: str, path: str, body: str = "") -> int:
    with closing(HTTPConnection(region.nodes[0].http_address, timeout=WAIT_SECONDS)) as http:
        http.request(method, f"/v1/buckets/{path}", body)
        return http.getresponse().status


def test_http_touches_and_increments_wait_for_every_region(regions: list[Region]) -> None:
    eu, us = regions
    paths = ["strong/increment/k?by=1"]
    for bucket in ("b", "strong"):
        eu.db.bucket(bucket).put("k", "1", ttl=600)
        paths += [f"{bucket}/touch/k?ttl=2h", f"{bucket}/expire/k?ttl=1h", f"{bucket}/expire/k?never"]
    for path in paths:
        assert status(eu, "POST", f"{path}&level=each_quorum&timeout=30s") in (200, 204), path
        assert status(eu, "POST", f"{path}&level=all") == 400, path
    with us.nodes[0].frozen():
        for path in paths:
            assert status(eu, "POST", f"{path}&level=each_quorum&timeout=500ms") in (408, 503, 504), path
            assert status(eu, "POST", f"{path}&level=quorum&timeout=30s") in (200, 204), path


def test_the_command_and_http_refuse_it_as_the_level_of_a_bucket(regions: list[Region]) -> None:
    assert status(regions[0], "PUT", "new", '{"level":"each_quorum"}') == 400
    assert "can't be a bucket's default" in regions[0].run("bucket create new --level each_quorum", code=2)


def test_python_refuses_it_for_a_bucket_and_its_handles_wait(regions: list[Region]) -> None:
    eu, us = regions

    async def ensure() -> None:
        async with await quorate.connect_async(eu.cluster.endpoints, timeout=30) as db:
            await db.ensure_bucket("orders", level="each_quorum")

    with pytest.raises(quorate.QuorateError, match="each_quorum can't be a bucket's level"):
        asyncio.run(ensure())
    for level in ("each_quorum", "atomic"):
        with pytest.raises(quorate.QuorateError, match=f"{level} can't be a bucket's level"):
            eu.db.ensure_bucket("refused", level=level)
    assert "refused" not in [bucket.name for bucket in eu.db.buckets()]
    ensured = eu.connect(level="each_quorum").ensure_bucket("orders", level="quorum")
    for bucket in (ensured, Storage(eu.connect(level="each_quorum"), "sessions", None, "siblings").bucket):
        bucket.put("python", "v")
        with us.nodes[0].frozen(), pytest.raises(quorate.QuorateError):
            bucket.put("python", "v", timeout=0.5)


def test_node_refuses_it_for_a_bucket_and_its_handles_wait(regions: list[Region]) -> None:
    if "QUORATE_NODE_PACKAGE" not in os.environ:
        pytest.skip("QUORATE_NODE_PACKAGE is not set")
    eu, us = regions

    def run(handle: str, timeout: str) -> str:
        variables = os.environ | eu.environment(f"level=each_quorum&timeout={timeout}")
        command = ["node", "-e", NODE_PROGRAM, handle]
        done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=WAIT_SECONDS, check=False)
        assert "each_quorum can't be a bucket's level" in done.stderr
        return done.stdout

    for handle in ("cache", "ensured"):
        assert run(handle, "30s") == "stored\n"
        with us.nodes[0].frozen():
            assert run(handle, "3s") == "failed true\n"


def test_an_import_prunes_at_the_level_of_its_url(regions: list[Region]) -> None:
    eu, us = regions
    with Redis(shutil.which("redis-server") or pytest.skip("needs redis-server")) as source:
        source("SET", "unrelated", "v")

        def prunes(timeout: str) -> bool:
            eu.db.bucket("imported").put("extra", "v")
            command = [binary(), "kv", "load", source.url, "--bucket", "imported", "--prune", "--prefix", "extra"]
            command += ["--yes", "--wait-timeout", timeout]
            variables = eu.environment(f"level=each_quorum&timeout={timeout}")
            return subprocess.run(command, env=variables, timeout=WAIT_SECONDS, check=False).returncode == 0

        assert prunes("30s")
        with us.nodes[0].frozen():
            assert not prunes("500ms")
