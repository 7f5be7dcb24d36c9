"""A retried addition counts once, however many clients share its key, and the key forgets retries afterward."""

import asyncio
import json
import resource
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, closing
from http.client import HTTPConnection

import pytest
from cluster import WAIT_SECONDS, Node
from region_clusters import Region, Regions, wait_for

import quorate

KINDS = ("counter", "map", "ranking")
# In attempt timeouts. After a brief freeze, a node applies first attempts just as their clients retry elsewhere.
FREEZES = {"brief": 0.7, "borderline": 0.9, "long": 3}
# An `Idempotency-Key` is kept for this long, however many later keys there are.
KEY_SECONDS, LATER_KEYS = 30, 600


class Tally:
    """A counter, a map field or a ranking's member, and the outcomes of the additions to it."""

    def __init__(self, ring: Region, kind: str, key: str) -> None:
        self.ring, self.kind, self.key = ring, kind, key
        self.outcomes: Counter[str] = Counter()
        self.bucket = ring.db.bucket("shop", level="all")
        placement = self.bucket.group(key).explain("tea") if kind == "ranking" else self.bucket.explain(key)
        nodes = {node.name: node for node in ring.nodes}
        self.owners = [nodes[owner.name] for owner in placement.owners]

    async def add(self, client: quorate.AsyncClient) -> None:
        bucket = client.bucket("shop")
        try:
            match self.kind:
                case "counter":
                    await bucket.counter(self.key).add(1)
                case "map":
                    await bucket.map(self.key).increment("tea", 1)
                case "ranking":
                    await bucket.ranking(self.key).add("tea", 1)
            self.outcomes["acknowledged"] += 1
        except quorate.QuorateError as error:
            self.outcomes["in doubt" if error.maybe_applied else error.code] += 1

    def add_from(self, clients: list[quorate.AsyncClient]) -> asyncio.Future:
        """Starts an addition on each client."""
        return asyncio.gather(*map(self.add, clients))

    async def add_through(self, fault: str, clients: list[quorate.AsyncClient]) -> None:
        """Freezes or kills the coordinator while each client has an addition in flight."""
        (coordinator, second, third), seconds = self.owners, attempt_seconds(len(clients))
        if fault == "kill":
            # It can't acknowledge anything without the other owners.
            with second.frozen(), third.frozen():
                additions = self.add_from(clients)
                await asyncio.sleep(0.1)
                coordinator.kill()
            await asyncio.sleep(seconds)
            coordinator.start()
        else:
            with coordinator.frozen():
                additions = self.add_from(clients)
                await asyncio.sleep(FREEZES[fault] * seconds)
        await additions
        # Later additions must not displace what the key remembers of attempts that are still in flight.
        await self.add_from(clients)
        for node in self.owners:
            node.wait_for_peers(2)

    def total(self) -> int:
        match self.kind:
            case "counter":
                return self.bucket.counter(self.key).get()
            case "map":
                return self.bucket.map(self.key).get()["tea"]
            case _:
                return self.bucket.ranking(self.key).score("tea")

    def check(self) -> None:
        total, least = self.total(), self.outcomes["acknowledged"]
        print(f"{self.key}: {total} after {dict(self.outcomes)}")
        assert least <= total <= least + self.outcomes["in doubt"]
        assert self.outcomes.keys() <= {"acknowledged", "in doubt"}
        # Otherwise the bounds would show little.
        assert self.outcomes["in doubt"] < least / 10

    def state_bytes(self) -> int:
        return len(request(self.owners[0], "GET", f"keys/{self.key}?level=all"))


@pytest.fixture(scope="module")
def ring() -> Iterator[Region]:
    # Each client has a connection to each node, and an event loop.
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    with Regions() as world:
        ring = world.start("eu", 3)
        wait_for(lambda: ring.metric("cluster_version") >= 5 * len(ring.nodes))
        yield ring


@asynccontextmanager
async def connected(ring: Region, count: int) -> AsyncIterator[list[quorate.AsyncClient]]:
    async with AsyncExitStack() as stack:
        clients = []
        for _ in range(count):
            client = await quorate.connect_async(
                ring.cluster.endpoints, timeout=60, connect_timeout=60, attempt_timeout=attempt_seconds(count)
            )
            clients.append(await stack.enter_async_context(client))
        yield clients


def attempt_seconds(clients: int) -> float:
    """The default for 200 clients. More need longer, because they share their CPUs with the nodes."""
    return clients / 400


def request(node: Node, method: str, path: str, body: str | None = None, idempotency_key: str = "") -> bytes:
    headers = {"Idempotency-Key": idempotency_key} if idempotency_key else {}
    with closing(HTTPConnection(node.http_address, timeout=WAIT_SECONDS)) as connection:
        connection.request(method, f"/v1/buckets/shop/{path}", body, headers)
        response = connection.getresponse()
        assert response.status in (200, 204), response.read()
        return response.read()


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("count", "faults"),
    [
        pytest.param(200, ["brief", "borderline", "kill"], id="200"),
        pytest.param(1_000, ["brief", "borderline", "kill", "long", "kill"], id="1000", marks=pytest.mark.long),
    ],
)
def test_additions_count_once_through_freezes_and_kills(ring: Region, kind: str, count: int, faults: list[str]) -> None:
    async def run() -> None:
        async with connected(ring, count) as clients:
            # One at a time, so that no client has found the coordinator slow before the first fault.
            for client in clients:
                await tally.add(client)
            for fault in faults:
                await tally.add_through(fault, clients)
                tally.check()
            assert sum([(await client.stats()).retries for client in clients]) > 0

    tally = Tally(ring, kind, f"{kind}{count}")
    asyncio.run(run())
    tally.check()


@pytest.mark.long
def test_the_state_shrinks_once_no_attempt_can_arrive(ring: Region) -> None:
    async def run() -> None:
        async with connected(ring, 200) as clients:
            for client in clients:
                await control.add(client)
                await tally.add(client)
            for _ in range(3):
                await tally.add_through("long", clients)

    def size_after_addition(each: Tally) -> int:
        each.bucket.counter(each.key).add(1)
        each.outcomes["acknowledged"] += 1
        return each.state_bytes()

    def sizes() -> list[int]:
        time.sleep(2)
        ring.run("reap --yes")
        return [size_after_addition(tally), size_after_addition(control)]

    tally, control = Tally(ring, "counter", "paused"), Tally(ring, "counter", "control")
    asyncio.run(run())
    peak = tally.state_bytes()
    # Unlike the control, it keeps a total for each node that has stood in as its coordinator.
    wait_for(sizes, lambda found: found[0] < min(peak, 1.5 * found[1] + 512))
    tally.check()


@pytest.mark.long
def test_the_state_shrinks_beside_a_fallback_and_a_node_that_has_left() -> None:
    async def add_from_many() -> None:
        async with connected(ring, 300) as clients:
            await tally.add_from(clients)

    def size_after_addition() -> int:
        time.sleep(0.2)
        tally.bucket.counter(tally.key).add(1)
        tally.outcomes["acknowledged"] += 1
        return tally.state_bytes()

    with Regions() as world:
        ring = world.start("eu", 5)
        ring.run(f"ring stage leave {ring.nodes[-1].name}")
        plan = json.loads(ring.run("ring plan --output json"))["plan"]
        ring.run(f"ring commit --epoch {plan['epoch']} --plan {plan['hash']} --wait")
        ring.nodes[-1].stop()
        tally = Tally(ring, "counter", "visits")
        asyncio.run(add_from_many())
        peak = tally.state_bytes()
        wait_for(size_after_addition, lambda size: size < 0.7 * peak)
        tally.check()


def test_an_idempotency_key_outlasts_hundreds_of_later_ones(ring: Region) -> None:
    def add(order: int, node: Node = ring.nodes[0]) -> None:
        request(node, "POST", "counters/orders?level=quorum", '{"add":1}', f"order-{order}")

    def add_all(orders: range) -> None:
        with ThreadPoolExecutor(16) as pool:
            list(pool.map(add, orders))

    def require_speed() -> None:
        if time.monotonic() - began >= KEY_SECONDS:
            pytest.skip(f"this machine can't make {LATER_KEYS} requests in {KEY_SECONDS} seconds")

    counter, began = ring.db.bucket("shop", level="all").counter("orders"), time.monotonic()
    add(0)
    add_all(range(1, 1 + LATER_KEYS))
    for node in ring.nodes:
        add(0, node)
    require_speed()
    assert counter.get() == 1 + LATER_KEYS
