"""Nodes that run out of file descriptors as they start, or out of memory for large records."""

import asyncio
import signal
import socket
import time
from contextlib import ExitStack, suppress

import capnp
import pytest
from cluster import SCHEMA, WAIT_SECONDS, Cluster, binary

node_schema = capnp.load(str(SCHEMA / "node.capnp"))

ALL = {"level": "all"}
PUT = {"put": {"key": b"large", "value": bytes(1_000_000), "consistency": ALL}}
HEAD = {"get": {"key": b"large", "withoutValues": True, "consistency": ALL}}


def execute(node, operations, budget_ms=0):
    """Sends one call, without retries. Returns the kind of each result, or its error."""

    async def call():
        connection = capnp.TwoPartyClient(await capnp.AsyncIoStream.create_connection("127.0.0.1", node.port))
        hello = await connection.bootstrap().cast_as(node_schema.Node).hello({"protocolMin": 1, "protocolMax": 1})
        response = await hello.reply.kv.execute({"header": {"budgetMs": budget_ms}, "operations": operations})
        return [each.error.to_dict() if each.which() == "error" else each.which() for each in response.reply.results]

    return asyncio.run(capnp.run(asyncio.wait_for(call(), WAIT_SECONDS)))


def attempts():
    deadline = time.monotonic() + WAIT_SECONDS
    while time.monotonic() < deadline:
        yield
    pytest.fail("no attempt succeeded")


def restart(node, descriptors):
    node.program = node.data.with_name("limited")
    node.program.write_text(f'#!/bin/bash\nulimit -n {descriptors}\nexec "{binary()}" "$@"\n')
    node.program.chmod(0o755)
    node.start()


def test_a_start_with_too_few_descriptors_names_the_cause_and_keeps_the_data():
    with Cluster(1) as cluster:
        (node,) = cluster.nodes
        assert execute(node, [PUT]) == ["stored"]
        for descriptors in range(6, 40):
            restart(node, descriptors)
            # The systemd unit restarts the node after these exit codes.
            assert node.process.wait(WAIT_SECONDS) in (1, 10), node.log()
            assert "too many open files" in node.wait_for_exit().lower()
        restart(node, 1_000)
        node.wait()
        assert execute(node, [HEAD]) == ["found"]
        assert "panicked" not in node.log()
        assert "Check the `listen` setting" not in node.log()


def test_a_node_survives_connections_that_take_all_descriptors_while_it_starts():
    with Cluster(1) as cluster:
        (node,) = cluster.nodes
        restart(node, 100)
        with ExitStack() as stack:
            held = []
            for _ in attempts():
                assert node.is_running(), node.log()
                with suppress(ConnectionError):
                    held.append(stack.enter_context(socket.create_connection(("127.0.0.1", node.port))))
                if len(held) >= 100 and "could not be accepted" in node.log():
                    break
                time.sleep(0 if 0 < len(held) < 100 else 0.005)
        node.wait()
        assert execute(node, [PUT]) == ["stored"]
        assert "ERROR" not in node.log()


def test_a_call_that_waits_too_long_for_memory_returns_what_it_finished_and_skips_the_rest():
    # A quarter of this limit is for records, and holds 16 large ones.
    with Cluster(2, {"admission.bytes_max": 64 << 20}) as cluster:
        node, peer = cluster.nodes
        # On a busy machine, the reads can time out and free their memory before the wait ends.
        for number, _ in enumerate(attempts()):
            if execute(node, [PUT]) != ["stored"]:
                continue
            before, after = ({"key": f"{name}{number}".encode(), "consistency": {"level": "one"}} for name in "ab")
            peer.process.send_signal(signal.SIGSTOP)
            results = execute(node, [{"get": before}, *[HEAD] * 20, {"put": after}], budget_ms=1_000)
            peer.process.send_signal(signal.SIGCONT)
            skipped = [result for result in results if "waited too long" in str(result)]
            if len(skipped) == 5:
                break
        assert (results[0], results[17:]) == ("notFound", skipped)
        assert {(error["code"], error["maybeApplied"]) for error in skipped} == {("quorumTimeout", False)}
        assert execute(node, [{"get": after}]) == ["notFound"]
        assert any(execute(node, [HEAD] * 40) == ["found"] * 40 for _ in attempts()), "the memory is free again"
