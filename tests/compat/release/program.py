"""A Python program in the words of the first release, 42c0db0: blocking and asyncio clients, and a cluster for an application's tests.

It must work as it is, so nothing here may be changed to the present names.
"""

import asyncio
import builtins
import inspect
import pickle
import tempfile

import quorate
from quorate.resolvers import last_written, union_of_json_sets, union_of_lines
from quorate.testing import LocalCluster, LocalClusterError, NodeStatus, Status

EXPORTED = """
    Absent AsyncBucket AsyncClient AsyncMerge Bucket Client ClientClosedError ConnectionError Context CorruptError Data Explanation
    ForbiddenError ForkedClientError Found InternalError InvalidRequestError Level Merge Node NodeStats OverloadedError QuorateError
    QuorumTimeoutError Receipt Resolver Ring Scanned Sibling SiblingsError Stats Stored TimeoutError TooLargeError TooManySiblingsError
    UnauthenticatedError UnavailableError __version__ connect connect_async errors resolvers values
"""

METHODS = """
    bucket close delete delete_many exists explain get get_many lookup name ping put put_many ring scan scan_all stats update
"""


def names():
    """Everything that the package exported, and the parameters of each call with their defaults."""
    missing = [name for name in EXPORTED.split() if not hasattr(quorate, name) or name not in quorate.__all__]
    assert not missing, missing
    for client in (quorate.Client, quorate.AsyncClient):
        missing = [name for name in METHODS.split() if not hasattr(client, name)]
        assert not missing, (client, missing)
    for connect in (quorate.connect, quorate.connect_async):
        defaults = {name: parameter.default for name, parameter in inspect.signature(connect).parameters.items()}
        assert (defaults["endpoints"], defaults["timeout"], defaults["attempt_timeout"]) == ("127.0.0.1:7601", 2.0, 0.5)
        assert (defaults["connect_timeout"], defaults["in_flight"], defaults["waiting"]) == (1.0, 1024, 65_536)
    assert issubclass(quorate.TimeoutError, builtins.TimeoutError) and issubclass(quorate.QuorumTimeoutError, builtins.TimeoutError)
    assert issubclass(quorate.ConnectionError, builtins.ConnectionError) and issubclass(quorate.ForbiddenError, PermissionError)
    assert issubclass(quorate.SiblingsError, ValueError) and issubclass(quorate.TooLargeError, ValueError)
    assert last_written([b"1", b"2"]) == b"2" and union_of_json_sets([b'["a"]', b'["b"]']) == b'["a","b"]'
    # Resolvers of an application are tested with siblings that it makes itself.
    sibling = quorate.Sibling(value=b"milk", value_bytes=4, clock=1 << 16, hash="0" * 32)
    assert sibling.written_at.timestamp() == 0.001


def blocking(endpoints):
    with quorate.connect(
        endpoints.split(","),
        level="quorum",
        timeout=60,
        attempt_timeout=10,
        connect_timeout=10,
        attempts=5,
        in_flight=512,
        waiting=10_000,
        io_threads=1,
        zone="eu-1",
        name="checkout",
    ) as db:
        stored = db.put("greeting", "hello", w=3, timeout=30)
        assert (stored.siblings, stored.receipt.durable, stored.receipt.stand_ins, stored.receipt.replicas) == (1, 3, 0, 3)
        found = db.get("greeting", r=2, n=3)
        assert (found.value, found.values, found.is_conflict, found.siblings[0].value_bytes) == (b"hello", (b"hello",), False, 5)
        assert set(found.receipt.answered) <= {"n1", "n2", "n3"} and found.receipt.need == 2 and not found.receipt.repaired
        db.put("greeting", "good day", context=found.context)
        assert db.exists("greeting", level="one") in (True, False)
        db.delete("greeting", context=db.get("greeting").context)
        absent = db.lookup("greeting")
        assert db.get("greeting") is None and not absent and not absent.context.is_empty

        sessions = db.bucket("sessions", level="quorum", r=2, w=2, timeout=30)
        sessions.put(b"ann", bytearray(b"token"), ttl=1800)
        assert sessions.name == "sessions" and sessions.get(memoryview(b"ann")).value == b"token"

        carts = db.bucket("carts", resolver=union_of_lines)
        carts.put("ann", "milk")
        carts.put("ann", "bread", context=quorate.Context.EMPTY)
        assert carts.get("ann").value == b"bread\nmilk" and sorted(carts.get("ann").values) == [b"bread", b"milk"]
        conflicted = db.bucket("carts").get("ann")
        try:
            conflicted.value
        except quorate.SiblingsError as error:
            assert (error.code, error.retryable) == ("siblings", False)
        else:
            raise AssertionError("there is no single value")
        context = pickle.loads(pickle.dumps(quorate.Context.parse(str(conflicted.context))))
        assert context == conflicted.context and quorate.Context.from_bytes(bytes(context)) == context
        assert carts.put("ann", "bread", context=context).siblings == 1
        carts.update("ann", lambda seen: union_of_lines([*seen, b"jam"]), level="quorum", r=2, w=2, n=3, timeout=30)
        assert carts.get("ann").value == b"bread\njam"

        planets = db.bucket("planets")
        results = planets.put_many({"mars": "red", "venus": "white"}, ttl=60, level="all")
        assert all(isinstance(result, quorate.Stored) for result in results)
        planets.put_many([("earth", "blue"), ("pluto", "grey", quorate.Context.EMPTY)])
        mars, nothing = planets.get_many(["mars", "no such key"])
        assert mars.value == b"red" and nothing is None
        scanned = {each.key: each for each in planets.scan(values=True, level="quorum")}
        assert (len(scanned), scanned[b"mars"].found.value, scanned[b"mars"].siblings) == (4, b"red", 1)
        assert (scanned[b"mars"].bucket, scanned[b"mars"].value_bytes) == ("planets", 3)
        assert {each.bucket for each in db.scan_all()} == {"sessions", "carts", "planets"}
        assert len(planets.delete_many(["mars", "venus"])) == 2

        try:
            db.put("", "a key may not be empty")
        except quorate.InvalidRequestError as error:
            said = (error.code, error.retryable, error.maybe_applied, error.node, error.attempts, error.need, error.got)
            assert said == ("invalid_request", False, False, None, 0, None, None) and error.message and error.elapsed_ms < 10_000
        else:
            raise AssertionError("it is refused")

        explanation = db.explain("greeting")
        assert len(explanation.owners) == 3 and explanation.write_coordinator is not None and len(explanation.id) == 32
        assert (explanation.view, explanation.epoch) == ((1, 1), 1)
        assert sorted(db.ping()) == [node.name for node in db.ring.nodes] == ["n1", "n2", "n3"]
        assert (db.ring.replicas, db.ring.epoch, db.ring.nodes[0].weight, db.ring.nodes[0].leaving) == (3, 1, 100, False)
        stats = db.stats()
        assert stats.succeeded > 10 and stats.operations_sent >= stats.calls > 0 and stats.nodes[0].usable


async def asynchronous(endpoints):
    async with await quorate.connect_async(endpoints, timeout=60) as db:
        await db.put("greeting", "hello")
        many = await asyncio.gather(*(db.get("greeting") for _ in range(100)))
        assert {found.value for found in many} == {b"hello"}

        async def merge(seen):
            return max([*seen, b"a line"], key=len)

        await db.update("longest", merge)
        assert (await db.get("longest")).value == b"a line"
        assert [each.key async for each in db.bucket("planets").scan()]


def cluster_for_tests():
    with tempfile.TemporaryDirectory() as folder:
        with LocalCluster(nodes=3, replicas=3, settings={"deadlines.default_ms": 3000}, directory=folder) as cluster:
            assert cluster.names == ("n1", "n2", "n3") and cluster.endpoints == ",".join(cluster.addresses)
            with cluster.client(level="quorum", timeout=60) as db:
                db.put("cart", "bread")
                cluster.kill(0)
                assert db.get("cart").value == b"bread"
                cluster.restart(0)
                cluster.pause(1)
                status = cluster.status()
                assert isinstance(status, Status) and isinstance(status.nodes[1], NodeStatus) and status.nodes[1].state == "paused"
                cluster.resume(1)
                cluster.partition([[0], [1, 2]], clients=1)
                assert cluster.status().groups == ((0,), (1, 2)) and cluster.status().clients == 1
                cluster.heal()
                cluster.stop(2)
                cluster.restart(2)
                assert cluster.log(2)
                added = cluster.add_node()
                cluster.remove_node(0)
                assert cluster.replace_node(added) == added + 1
                assert db.get("cart").value == b"bread"
            try:
                cluster.kill(0)
            except LocalClusterError as error:
                assert "n1" in str(error)
            else:
                raise AssertionError("it has left")


names()
with LocalCluster(nodes=3) as cluster:
    blocking(cluster.endpoints)
    asyncio.run(asynchronous(cluster.endpoints))
cluster_for_tests()
print("done")
