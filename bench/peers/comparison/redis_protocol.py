"""Measures `quorate redis` on three nodes, by turns with the native client on the same bucket, and with a Valkey
primary that has two replicas. Then nodes are killed and frozen while redis-py writes, via the proxy or with Sentinel.

    pip install redis && cargo build --profile dist && bench/peers/redis-protocol
"""

import statistics
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import clusters
import environment
import harness
import redis
import servers
from redis.backoff import NoBackoff
from redis.retry import Retry
from servers import HOST

IN_FLIGHT, KEYS, VALUE_BYTES = 64, 10_000, 100

# A client of Sentinel notices a frozen primary only by a timeout, so a short one favors Valkey.
SENTINEL_TIMEOUT_S = 0.2
FAULT_S = 6


def redis_rate(port: int, operation: str, requests: int) -> float:
    options = {"-h": HOST, "-p": port, "-t": operation, "-c": IN_FLIGHT, "-r": KEYS, "-d": VALUE_BYTES, "-n": requests}
    words = [str(word) for option in options.items() for word in option]
    table = harness.output([str(environment.valkey("valkey-benchmark")), "--csv", *words])
    return float(table.splitlines()[-1].split(",")[1].strip('"'))


def compare_rates(program: str, ours: clusters.Cluster, port: int, theirs: clusters.Cluster, rounds: int) -> None:
    native = [f"--endpoints={ours.nodes.endpoint}", "--bucket=data", f"--keys={KEYS}", f"--in-flight={IN_FLIGHT}"]
    native += [f"--value-bytes={VALUE_BYTES}", "--seconds=3", "--warm-up=1"]
    for operation, reads, requests in (("set", 0, 40_000), ("get", 100, 100_000)):
        contenders: list[Callable[[], float]] = [
            partial(redis_rate, port, operation, requests),
            partial(harness.rate, program, *native, f"--reads={reads}"),
            partial(redis_rate, theirs.ports[0], operation, requests),
        ]
        proxied, direct, valkey = harness.in_turns(rounds, contenders, lambda measure: measure())
        medians = " / ".join(f"{statistics.median(rates):,.0f}" for rates in (proxied, direct, valkey))
        print(f"{operation}: {medians} ops/s for the proxy, the native client and Valkey", flush=True)
        print(f"  proxy / native {harness.ratio(proxied, direct)}, proxy / Valkey {harness.ratio(proxied, valkey)}")


def longest_pause(client: redis.Redis, fail: Callable[[], None]) -> tuple[float, int]:
    """The longest time between two successful writes in seconds, and the number of errors."""
    for number in range(100):
        client.set(f"key{number}", "value")
    fail()
    began = last = time.monotonic()
    longest, errors = 0.0, 0
    while time.monotonic() < began + FAULT_S:
        try:
            client.set(f"key{time.monotonic_ns() % KEYS}", "value")
            longest, last = max(longest, time.monotonic() - last), time.monotonic()
        except redis.RedisError:
            errors += 1
        time.sleep(0.005)
    return max(longest, time.monotonic() - last), errors


def compare_pauses(ours: clusters.Cluster, port: int, theirs: clusters.Valkey) -> None:
    never = Retry(NoBackoff(), 0)
    for fault in ours.faults:
        results = []
        for node in range(3):
            results.append(longest_pause(redis.Redis(HOST, port, retry=never), partial(getattr(ours, fault), node)))
            ours.recover(node)
        with theirs.monitored():
            sentinels = [(HOST, sentinel) for sentinel in theirs.sentinel_ports]
            client = redis.Sentinel(sentinels, socket_timeout=SENTINEL_TIMEOUT_S, retry=never).master_for("bench")
            primary = theirs.leader()
            their_pause, their_errors = longest_pause(client, partial(getattr(theirs, fault), primary))
            theirs.recover(primary)
        pause, errors = max(it for it, _ in results), sum(it for _, it in results)
        print(f"{fault}: the longest pause is {pause * 1e3:,.0f} ms with {errors} errors, for any of the nodes;")
        print(f"  for Valkey's primary, {their_pause * 1e3:,.0f} ms with {their_errors} errors", flush=True)


def main() -> None:
    options, program = harness.parser(__doc__, rounds=3).parse_args(), harness.dist_binary()
    with ExitStack() as stack:
        folder, other = (Path(stack.enter_context(tempfile.TemporaryDirectory(dir=harness.DISK))) for _ in range(2))
        ours = clusters.Quorate(folder, Path(program), "quorate", 3)
        stack.callback(ours.destroy)
        theirs = clusters.Valkey(other)
        stack.callback(theirs.destroy)
        time.sleep(harness.SETTLE_SECONDS)
        ours.admin("bucket", "create", "data", "--conflict-rule", "strong")
        [port] = servers.free_ports(1)
        command = [
            program,
            "redis",
            f"--listen={HOST}:{port}",
            f"--endpoints={ours.nodes.endpoint}",
            "--database=0=data",
        ]
        proxy = stack.enter_context(servers.spawn(command, folder, folder / "proxy.log"))
        stack.callback(proxy.kill)
        ours.nodes.wait_for(lambda: servers.accepts(port, proxy))
        compare_rates(program, ours, port, theirs, options.rounds)
        compare_pauses(ours, port, theirs)


if __name__ == "__main__":
    main()
