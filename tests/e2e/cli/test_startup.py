"""Nodes and local clusters that start slowly, or whose ports are in use."""

import json
import os
import select
import signal
import socket
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
from cluster import WAIT_SECONDS, binary, free_port

# Stalls a node on both sides of each `listen`, as a busy machine can.
SLOW_LISTEN = """
#define _GNU_SOURCE
#include <dlfcn.h>
#include <string.h>
#include <unistd.h>
static int is_node;
__attribute__((constructor)) static void detect(int count, char **arguments) {
    for (int at = 1; at < count; at++) is_node |= !strcmp(arguments[at], "serve");
}
int listen(int socket, int backlog) {
    int (*real)(int, int) = dlsym(RTLD_NEXT, "listen");
    if (is_node) sleep(1);
    int result = real(socket, backlog);
    if (is_node) usleep(200000);
    return result;
}
"""


def test_a_local_cluster_waits_for_nodes_that_start_slowly(tmp_path: Path) -> None:
    library = str(tmp_path / "slow.so")
    subprocess.run(
        ["cc", "-shared", "-fPIC", "-o", library, "-xc", "-", "-ldl"], input=SLOW_LISTEN.encode(), check=True
    )
    command = [binary(), "testkit", "--nodes=1", "--regions=eu,us"]
    environment = {**os.environ, "LD_PRELOAD": library}
    with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as kit:
        assert kit.stdout
        greeting = json.loads(kit.stdout.readline())
        kit.communicate(timeout=WAIT_SECONDS)
    assert greeting["ready"], greeting


@pytest.mark.parametrize("is_shared", [False, True])
def test_a_node_refuses_a_port_in_use(tmp_path: Path, *, is_shared: bool) -> None:
    port = free_port()
    command = [binary(), "serve", f"--listen=127.0.0.1:{port}", f"--data={tmp_path}"]
    with socket.create_server(("127.0.0.1", port), reuse_port=is_shared):
        done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_SECONDS, check=False)
    assert done.returncode != 0
    assert "Another process is using the address" in done.stderr


@pytest.mark.long
def test_dev_add_waits_until_the_node_has_reached_the_ring(tmp_path: Path) -> None:
    command, log = [binary(), "dev", f"--dir={tmp_path}"], tmp_path / "n2.log"
    with subprocess.Popen([*command, "--nodes=1"], stderr=subprocess.PIPE, text=True) as dev, ExitStack() as cleanup:
        cleanup.callback(dev.terminate)
        assert dev.stderr
        assert any("serving until" in line for line in dev.stderr)
        seed = int(subprocess.check_output(["pgrep", "-P", str(dev.pid)]))
        os.kill(seed, signal.SIGSTOP)
        cleanup.callback(os.kill, seed, signal.SIGCONT)
        with subprocess.Popen([*command, "--add"]) as add:
            while add.poll() is None and not (log.exists() and "WAITING FOR ITS RING" in log.read_text()):
                time.sleep(0.1)
            assert not select.select([dev.stderr], [], [], 2)[0], dev.stderr.readline()
            os.kill(seed, signal.SIGCONT)
            assert add.wait(WAIT_SECONDS) == 0
        assert "n2 is serving" in dev.stderr.readline()
