"""Failover between two rings that share a name and a secret, but no data: as if replication lagged for ever."""

import signal
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest
from cluster import WAIT_SECONDS, Cluster, binary

import quorate


@contextmanager
def frozen(ring: Cluster) -> Iterator[None]:
    process = ring.nodes[0].process
    assert process
    process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        process.send_signal(signal.SIGCONT)


def test_a_client_leaves_a_silent_region_and_returns_without_breaking_a_promise() -> None:
    with Cluster(1) as home, Cluster(1) as other, ThreadPoolExecutor() as pool:
        url = f"quorate://{home.endpoints}?timeout=2m&connect_timeout=10s"
        db = quorate.connect(url, failover=[other.endpoints], failover_after=1, failback_after=0.5)
        daring = quorate.connect(f"{url}&failover={other.endpoints}&failover_after=1s&failover_quorum=true")
        session = daring.bucket("default", session=quorate.Session())
        session.put("where", "home", level="quorum")
        watch = db.watch(prefix="watched")
        watch.start()
        token = watch.token

        with frozen(home):
            increment = pool.submit(db.counter("visits").add, 1)
            db.put("during", "the outage")
            assert db.get("during") is not None
            assert db.get("where") is None
            with pytest.raises(quorate.UnavailableError, match="twice") as unconfirmed:
                increment.result()
            assert unconfirmed.value.maybe_applied
            for at_quorum in (lambda: db.get("where", level="quorum"), lambda: list(db.scan(level="quorum"))):
                with pytest.raises(quorate.UnavailableError, match="failover_quorum"):
                    at_quorum()
            assert daring.get("where", level="quorum") is None
            for code, call in (
                ("session_behind", lambda: session.get("where")),
                ("compacted", lambda: next(watch)),
                ("compacted", lambda: db.watch(since=token).start()),
            ):
                with pytest.raises(quorate.QuorateError) as refused:
                    call()
                assert refused.value.code == code

        found, deadline = None, time.monotonic() + WAIT_SECONDS
        while found is None:
            assert time.monotonic() < deadline, "the client has not returned"
            time.sleep(0.05)
            with suppress(quorate.UnavailableError):
                found = db.get("where", level="quorum")
        db.close()
        daring.close()


def test_only_commands_on_keys_fail_over() -> None:
    with Cluster(1) as other:
        url = f"quorate://127.0.0.1:1?failover={other.endpoints}&failover_quorum=on&timeout=1m&connect_timeout=10s"

        def run(*arguments: str) -> subprocess.CompletedProcess[str]:
            command = [binary(), *arguments, "--endpoints", url]
            return subprocess.run(command, capture_output=True, text=True, timeout=WAIT_SECONDS, check=False)

        assert run("kv", "put", "key", "value", "--level", "each_quorum").returncode == 0
        assert "no node could be reached" in run("ring", "show").stderr
