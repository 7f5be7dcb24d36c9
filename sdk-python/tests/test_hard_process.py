"""Calls whose process forks, exits or drops its clients, or whose loop is closed, while they are under way: the parent goes on, calls in
the child fail at once, nothing hangs or crashes, and threads and descriptors are released.
"""

from __future__ import annotations

import subprocess
import sys
import textwrap
from collections.abc import Iterator

import pytest

from conftest import NODE_SETTINGS, PATIENT, scaled
from quorate.testing import LocalCluster

CHILD_SECONDS = 180
"""Far more than any program here takes; one that hangs is killed and fails."""


@pytest.fixture(scope="module")
def nodes() -> Iterator[LocalCluster]:
    """Three nodes for this file, which pauses them."""
    with LocalCluster(nodes=3, settings=NODE_SETTINGS) as cluster:
        yield cluster


COMMON = """
    import asyncio, gc, os, pathlib, signal, sys, threading, time
    import quorate

    endpoints = sys.argv[1]

    def own(what):
        return len(os.listdir(f"/proc/self/{what}"))

    def returns(what, before):
        deadline = time.monotonic() + 120
        while own(what) > before:
            assert time.monotonic() < deadline, f"{own(what)} of {what} are left of {before}"
            time.sleep(0.02)

    def is_busy(stats):
        return stats.in_flight + stats.waiting > 0
"""


def ends_well(program: str, nodes: LocalCluster, *arguments: str) -> str:
    """What a program prints that has to end by itself, with nothing on standard error: no traceback, no "Fatal Python error"."""
    whole = f"PATIENT = {PATIENT!r}\n" + textwrap.dedent(COMMON) + textwrap.dedent(program)
    # Python warns of every fork beside other threads, such as the client's.
    warnings = ["-W", "error::ResourceWarning", "-W", "ignore:This process:DeprecationWarning"]
    command = [sys.executable, *warnings, "-c", whole, nodes.endpoints, *arguments]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=CHILD_SECONDS)
    assert ended.returncode == 0 and not ended.stderr, f"{ended.returncode}: {ended.stdout}\n{ended.stderr}"
    return ended.stdout


def test_a_fork_under_load_hurts_neither_parent_nor_child(nodes: LocalCluster) -> None:
    program = """
        db = quorate.connect(endpoints, **PATIENT)
        db.put("fork", "value")
        stop, made, failed = threading.Event(), [0] * 4, []

        def load(at):
            while not stop.is_set():
                try:
                    db.put(f"fork {at}", str(made[at]))
                    made[at] += 1
                except BaseException as error:
                    failed.append(error)

        threads = [threading.Thread(target=load, args=(at,), daemon=True) for at in range(len(made))]
        for thread in threads:
            thread.start()
        while min(made) <= 5 and not failed:
            time.sleep(0.01)
        children = []
        for number in range(int(sys.argv[2])):
            child = os.fork()
            if child == 0:
                code = 1
                try:
                    for call in (lambda: db.get("fork"), lambda: db.get_many(["fork"] * 10), db.stats, lambda: list(db.scan())):
                        try:
                            call()
                        except quorate.ForkedClientError:
                            continue
                        raise AssertionError("a client from before the fork was not refused")
                    with quorate.connect(endpoints, **PATIENT) as mine:
                        assert mine.get("fork").value == b"value"
                    if number % 2:
                        db.close()
                    code = 0
                finally:
                    # Half of them end normally, with all of the cleanup that Python does at exit.
                    if number % 4 < 2:
                        os._exit(code)
                    stop.set()
                    sys.exit(code)
            children.append(child)
            time.sleep(0.05)
        for child in children:
            deadline = time.monotonic() + 120
            while True:
                ended, status = os.waitpid(child, os.WNOHANG)
                if ended:
                    break
                if time.monotonic() > deadline:
                    os.kill(child, signal.SIGKILL)
                    raise AssertionError("a child hangs")
                time.sleep(0.01)
            assert status == 0, status
        stop.set()
        for thread in threads:
            thread.join()
        assert not failed and min(made) > 0, failed
        db.close()
        print(sum(made))
    """
    assert int(ends_well(program, nodes, str(scaled(20, 4)))) > 20


def test_a_fork_in_the_middle_of_awaited_calls_leaves_both_in_order(nodes: LocalCluster) -> None:
    program = """
        async def main():
            async with await quorate.connect_async(endpoints, **PATIENT) as db:
                await db.put("fork", "value")
                calls = [asyncio.ensure_future(db.get("fork")) for _ in range(1000)]
                await asyncio.sleep(0.001)
                child = os.fork()
                if child == 0:
                    # The loop belongs to the parent, too: the child has no running loop, which asyncio reports first.
                    code = 1
                    try:
                        try:
                            await db.get("fork")
                        except (RuntimeError, quorate.ForkedClientError):
                            pass
                        try:
                            asyncio.run(db.put("fork", "child"))
                        except quorate.ForkedClientError:
                            code = 0
                        except RuntimeError:
                            # asyncio.run starts no loop in the middle of another one's task.
                            code = 0
                    finally:
                        os._exit(code)
                found = await asyncio.gather(*calls)
                assert all(each.value == b"value" for each in found)
                _, status = await asyncio.to_thread(os.waitpid, child, 0)
                assert status == 0, status

        asyncio.run(main())
    """
    ends_well(program, nodes)


@pytest.mark.parametrize("way", ["threads", "cancelled", "sys.exit", "loop left"])
def test_a_process_ends_at_once_with_calls_under_way(nodes: LocalCluster, way: str) -> None:
    program = """
        way, nodes = sys.argv[2], [int(process) for process in sys.argv[3].split()]

        def has_stopped(thread):
            try:
                return "State:\\tT" in (thread / "status").read_text()
            except (FileNotFoundError, ProcessLookupError):
                return True

        def freeze():
            for node in nodes:
                os.kill(node, signal.SIGSTOP)
                # Its threads go on answering until one of them is scheduled to take the signal.
                while not all(map(has_stopped, pathlib.Path(f"/proc/{node}/task").iterdir())):
                    time.sleep(0.01)

        def wait(db):
            try:
                db.get("key", level="quorum")
            except quorate.QuorateError:
                pass

        async def main():
            db = await quorate.connect_async(endpoints, timeout=3600, attempt_timeout=3600, connect_timeout=10)
            freeze()
            calls = [asyncio.ensure_future(db.put("key", "value")) for _ in range(1000)]
            while not is_busy(await db.stats()):
                await asyncio.sleep(0.01)
            if way == "sys.exit":
                sys.exit(0)
            if way == "cancelled":
                for call in calls:
                    call.cancel()

        if way == "threads":
            db = quorate.connect(endpoints, timeout=3600, attempt_timeout=3600, connect_timeout=10)
            freeze()
            for _ in range(50):
                threading.Thread(target=wait, args=(db,), daemon=True).start()
            while not is_busy(db.stats()):
                time.sleep(0.01)
        else:
            asyncio.run(main())
    """
    processes = " ".join(str(node.process) for node in nodes.status().nodes)
    try:
        # The calls have an hour, so a process that waits for them is killed and fails.
        ends_well(program, nodes, way, processes)
    finally:
        for node in range(3):
            nodes.resume(node)


def test_loops_that_are_closed_in_the_middle_leave_nothing(nodes: LocalCluster) -> None:
    program = """
        import logging, warnings
        warnings.simplefilter("ignore")
        logging.disable(logging.CRITICAL)

        def once(db):
            loop = asyncio.new_event_loop()
            calls = [loop.create_task(db.put(f"loop {at}", "value")) for at in range(200)]
            loop.run_until_complete(asyncio.sleep(0.002))
            loop.close()
            return calls

        async def connect():
            return await quorate.connect_async(endpoints, **PATIENT)

        loop = asyncio.new_event_loop()
        db = loop.run_until_complete(connect())
        # Count only when the client has all its connections and is idle.
        loop.run_until_complete(db.ping())
        once(db)
        while is_busy(loop.run_until_complete(db.stats())):
            time.sleep(0.01)
        gc.collect()
        tasks, descriptors = own("task"), own("fd")
        for _ in range(int(sys.argv[2])):
            once(db)
        gc.collect()
        returns("task", tasks)
        returns("fd", descriptors)
        assert loop.run_until_complete(db.put("loop", "goes on")).siblings >= 1
        loop.run_until_complete(db.close())
        loop.close()
        # Coroutines that the closed loops left behind warn that they were never awaited; that is expected.
        sys.stderr = open(os.devnull, "w")
        os._exit(0)
    """
    ends_well(program, nodes, str(scaled(30, 8)))


def test_clients_that_nobody_closes_give_everything_back(nodes: LocalCluster) -> None:
    program = """
        rounds = int(sys.argv[2])

        def wait(count):
            with quorate.connect(endpoints, **PATIENT) as db:
                db.put("key", "value")

        wait(0)
        asyncio.run(asyncio.sleep(0))
        gc.collect()
        tasks, descriptors = own("task"), own("fd")

        async def several():
            for number in range(rounds):
                db = await quorate.connect_async(endpoints, **PATIENT)
                if number % 2:
                    await db.put("key", "value")
                if number % 3 == 0:
                    bucket = db.bucket("cycle", resolver=lambda values, db=db: values[0])

        for number in range(rounds):
            db = quorate.connect(endpoints, **PATIENT)
            if number % 2:
                db.put("key", "value")
            if number % 3 == 0:
                # A cycle, which only the collector finds.
                bucket = db.bucket("cycle", resolver=lambda values, db=db: values[0])
        asyncio.run(several())
        del db, bucket, wait
        gc.collect()
        returns("task", tasks)
        returns("fd", descriptors)
    """
    ends_well(program, nodes, str(scaled(100, 10)))


def test_many_clients_at_once_are_closed_from_many_threads(nodes: LocalCluster) -> None:
    program = """
        with quorate.connect(endpoints, **PATIENT) as db:
            db.put("key", "value")
        tasks, descriptors = own("task"), own("fd")
        clients = [quorate.connect(endpoints, **PATIENT) for _ in range(int(sys.argv[2]))]
        assert own("task") > tasks
        failed = []

        def use_and_close(at):
            db = clients[at % len(clients)]
            for number in range(20):
                try:
                    db.put("key", "value")
                except quorate.ClientClosedError:
                    continue
                except BaseException as error:
                    failed.append(error)
                if number == 10:
                    db.close()

        threads = [threading.Thread(target=use_and_close, args=(at,)) for at in range(2 * len(clients))]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert not failed, failed[0]
        for db in clients:
            try:
                db.get("key")
            except quorate.ClientClosedError:
                continue
            raise AssertionError("a closed client answered")
        del clients, db
        gc.collect()
        returns("task", tasks)
        returns("fd", descriptors)
    """
    ends_well(program, nodes, str(scaled(100, 10)))
