"""Python, Node, HTTP and Redis applications under a paced random load, and the history of their calls on one clock."""

import json
import os
import random
import re
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import asdict
from itertools import count
from pathlib import Path

from checker import (
    COLLECTIONS,
    COUNTERS,
    HTTP_TIMEOUT_SECONDS,
    INDEXED,
    LAST_WRITER_WINS,
    LOCK_TTL_SECONDS,
    PAIR,
    REGISTERS,
    SEQUENCES,
    SESSION_TTL_SECONDS,
    STRONG,
    TOLERANCE_SECONDS,
    Call,
)
from cluster import ROOT, WAIT_SECONDS, Node, binary
from region_clusters import Region, wait_for

HERE = Path(__file__).parent
SCALE = float(os.environ.get("QUORATE_PROOF", "0.1"))
KINDS = REGISTERS + COLLECTIONS + COUNTERS + SEQUENCES
# These need cluster version 5, and `add_indexes`.
ALL_KINDS = (*KINDS, *INDEXED, PAIR)
HTTP_KINDS = (*REGISTERS, *INDEXED, PAIR, "set", "map", "counter", "ticket")
REDIS_KINDS = ("strong", "ticket", PAIR)
# Timeouts for loads in which no call may fail, even on a busy machine.
PATIENT = "timeout=60s&attempt_timeout=10s&connect_timeout=30s"

# Each worker makes a burst of calls on one key at every tick. All share the ticks, so that their calls overlap.
WORKERS, BURST, TICK_SECONDS = 4, 3, 0.5
COLD_KEYS = 12

_ids = count(1)


class Application:
    """A client process in a region. `release` is a folder of `tests/compat/build-releases`.

    The language `http` needs a region with a `proxy`, and `redis` one with a `redis_proxy`.
    """

    def __init__(
        self, region: Region, language: str, query: str = PATIENT, release: Path | None = None, token: str = ""
    ) -> None:
        self.region, self.language, self.name = region.name, language, f"{region.name} {language}"
        variables = os.environ | region.environment(query) | ({"QUORATE_TOKEN": token} if token else {})
        package = os.environ.get("QUORATE_NODE_PACKAGE", ROOT / "sdk-node")
        if release:
            variables["PYTHONPATH"], package = str(release / "python"), release / "node"
        node = ["node", "--max-semi-space-size=1", "--expose-gc", HERE / "client.mjs", package]
        command = {"python": [sys.executable, HERE / "client.py"], "node": node}
        if language == "http":
            command["http"] = [sys.executable, HERE / "http_client.py", region.proxy.address]
        if language == "redis":
            command["redis"] = [sys.executable, HERE / "redis_client.py", str(region.redis_proxy.port)]
        with region.network():
            self.process = subprocess.Popen(
                command[language], env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE
            )
        self._pending: dict[int, Future] = {}
        threading.Thread(target=self._receive, daemon=True).start()

    def __enter__(self) -> Application:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.stdin.close()
        assert self.process.wait(WAIT_SECONDS) == 0, f"{self.name} failed"

    def call(self, kind: str, key: str, op: str, level: str = "quorum", *, is_final: bool = False) -> Call:
        number, level = next(_ids), "quorum" if kind in STRONG else level
        value = number if op in ("put", "update", "add") else None
        request = {"id": number, "kind": kind, "key": key, "op": op, "level": level, "value": str(value)}
        request["text"] = f"{value} " + "compressible text " * (200 if kind == "cache" else 20)
        if kind in INDEXED:
            request["text"] = json.dumps({"number": value, "key": key})
            # A secondary region can't query a strong bucket.
            if op == "get" and (kind, self.region) != ("order", "us"):
                request["op"] = "query"
        request["ttl"] = {"session": SESSION_TTL_SECONDS, "lock": LOCK_TTL_SECONDS}.get(kind)
        call = Call(kind, key, op, value, self.region, level, time.monotonic(), is_final=is_final, client=self.name)
        reply = self._ask(request)
        call.ended, call.found = time.monotonic(), tuple(sorted(map(int, reply.get("found", ()))))
        call.standings = tuple(reply.get("standings", ()))
        call.held = tuple(reply.get("held", ()))
        if self.language == "http":
            call.deadline = call.ended + HTTP_TIMEOUT_SECONDS
        if "error" in reply:
            call.error, call.outcome = reply["error"], "doubt" if reply["doubt"] else "failed"
        return call

    def collect_garbage(self) -> None:
        """Until a full collection, which can be many minutes away, Node's garbage looks like a leak."""
        assert "error" not in self._ask({"id": next(_ids), "call": ["gc", [], {}]})

    def read_back(self, history: Sequence[Call]) -> list[Call]:
        """Makes a final read of each key."""
        keys = sorted({(call.kind, call.key) for call in history if call.kind != "lock"})
        with ThreadPoolExecutor(WORKERS) as pool:
            return list(pool.map(lambda key: self.call(*key, "get", "all", is_final=True), keys))

    def _ask(self, request: dict) -> dict:
        future = self._pending[request["id"]] = Future()
        # A request is shorter than PIPE_BUF, so those of different threads do not interleave.
        os.write(self.process.stdin.fileno(), json.dumps(request).encode() + b"\n")
        return future.result(WAIT_SECONDS)

    def _receive(self) -> None:
        for reply in map(json.loads, self.process.stdout):
            self._pending.pop(reply["id"]).set_result(reply)


@contextmanager
def repeating(steps: Sequence[Callable[[], object]], seconds: float) -> Iterator[None]:
    """Repeats each step in its own thread until the end of a `with` block, which raises their errors."""
    stop = threading.Event()

    def repeat(step: Callable[[], object]) -> None:
        while not stop.wait(seconds - time.monotonic() % seconds):
            step()

    with ThreadPoolExecutor(len(steps)) as pool:
        results = pool.map(repeat, steps)
        try:
            yield
        finally:
            stop.set()
        list(results)


def stepping(history: list[Call], scripts: Iterable[Iterator[Call]]) -> AbstractContextManager[None]:
    """Makes the next call of each script at every tick."""
    return repeating([lambda each=each: history.append(next(each)) for each in scripts], TICK_SECONDS)


@contextmanager
def load(
    history: list[Call],
    regions: Sequence[Region],
    kinds: Sequence[str],
    languages: Sequence[str] = ("python", "node"),
    **options,
) -> Iterator[list]:
    """Runs an application in each language and region, and yields them once each has made calls."""
    with ExitStack() as stack:
        running = [stack.enter_context(Application(at, each, **options)) for at in regions for each in languages]
        start, names = len(history), [region.name for region in regions]
        steps = [lambda each=each: history.extend(_burst(each, kinds, names)) for each in running]
        stack.enter_context(repeating(steps * WORKERS, TICK_SECONDS))
        stack.enter_context(stepping(history, (_retire(each, kinds) for each in running)))
        wait_for(lambda: {call.client for call in history[start:]} >= {each.name for each in running})
        yield running


def _burst(application: Application, kinds: Sequence[str], regions: Sequence[str]) -> Iterator[Call]:
    """A key is written either in one region, where the guarantees are strictest, or in all. It is read in all."""
    if random.random() < 0.4:
        kind, name = kinds[int(time.monotonic() / 2) % len(kinds)], "hot"
    else:
        kind, name = random.choice(kinds), random.randrange(COLD_KEYS)
        if kind in ("session", "cache"):
            # These move on to new keys, so only reaping and eviction keep their buckets from growing.
            name += int(time.monotonic() / 2)
    home = random.choice([application.region, "shared", "shared", *regions])
    for _ in range(BURST):
        if kind == PAIR:
            op = random.choice(["get", "add", "update"])
        elif kind in REGISTERS + INDEXED:
            op = random.choice(["get", "get", "put", "put", "delete", "get" if kind in STRONG else "update"])
        else:
            op = random.choice(["get", "get", "add", "add", "take" if kind in COLLECTIONS else "add"])
        op = "add" if kind == "lock" else op if home in (application.region, "shared") else "get"
        op = random.choice(["get", "rank"]) if (kind, op) == ("ranking", "get") else op
        other = {("plain", "put"): "each_quorum", ("counter", "add"): "available", ("set", "add"): "available"}
        level = other.get((kind, op), "quorum") if random.random() < 0.3 else "quorum"
        call = application.call(kind, f"{home}/{name}", op, level)
        yield call
        if call.error:
            return


def _retire(application: Application, kinds: Sequence[str]) -> Iterator[Call]:
    """Deletes each key for good a while after writing it, so that no later write can hide its return."""
    keys = []
    choices = [kind for kind in ("plain", "lww", "strong", *INDEXED) if kind in kinds]
    while True:
        keys.append((random.choice(choices), f"once/{next(_ids)}"))
        yield application.call(*keys[-1], "put")
        yield application.call(*random.choice(keys), "get")
        if len(keys) > COLD_KEYS:
            yield application.call(*keys[-1 - COLD_KEYS], "delete")


def lease(application: Application) -> Iterator[Call]:
    """Competes for locks that are nearly always held, so that every fault finds holders."""
    while True:
        yield application.call("lock", f"lease/{random.randrange(COLD_KEYS)}", "lease")


def outwait(application: Application) -> Iterator[Call]:
    """Overwrites each failed HTTP put once, just after its deadline, so that no later write can hide a late arrival."""
    while True:
        kind, key = random.choice(["plain", "lww", "strong"]), f"late/{next(_ids)}"
        while not (call := application.call(kind, key, "put")).error:
            yield call
        yield call
        time.sleep(max(0, call.deadline + TOLERANCE_SECONDS - time.monotonic()))
        yield application.call(kind, key, "put")


def create_buckets(region: Region) -> None:
    with region.network(), region.connect() as db:
        for kind in LAST_WRITER_WINS + STRONG:
            db.ensure_bucket(kind, conflict_rule="strong" if kind in STRONG else "last-writer-wins")


def add_indexes(region: Region, options: str = "") -> None:
    """Overwrites keep their place in the index `key`, so a query of it is as good as a get. In `number`, they move."""
    for kind in INDEXED:
        for field in ("key", "number"):
            region.run(f"index add {field} {field} --bucket {kind} {options}")


def old_release() -> Path:
    folder = Path(os.environ.get("QUORATE_RELEASES") or Path(binary()).resolve().parents[1] / "releases")
    subprocess.run([ROOT / "tests/compat/build-releases", folder], check=True)
    return folder / "560bcc03"


def upgrade(region: Region, node: Node) -> None:
    region.run(f"node drain {node.name} --wait")
    node.stop()
    node.program = None
    node.start()
    node.wait()
    node.wait_for_peers(len(region.nodes) - 1, region.credentials.get("token"))


def wait_for_handoff(region: Region) -> None:
    hints, token = re.compile(r"^quorate_hints\{.*\} [1-9]", re.MULTILINE), region.credentials.get("token")
    wait_for(lambda: not any(hints.search(node.fetch("/metrics", token)) for node in region.nodes))


def errors(history: Sequence[Call]) -> list[Call]:
    return [call for call in history if call.error]


@contextmanager
def recording(name: str, regions: Sequence[Region]) -> Iterator[list[Call]]:
    """Yields an empty history, which is kept with the nodes' logs if the test fails."""
    history: list[Call] = []
    try:
        yield history
    except BaseException:
        folder = ROOT / "target/proof" / f"{name}-{os.getpid()}"
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "history.jsonl").write_text("".join(json.dumps(asdict(call)) + "\n" for call in history))
        for log in (log for region in regions for log in region.cluster.folder.glob("*.log")):
            (folder / log.name).write_bytes(log.read_bytes())
        print(f"the history and the logs are in {folder}")
        raise
    finally:
        print(f"{len(history)} calls:", dict(Counter(call.error.partition(":")[0] or "ok" for call in history)))
