"""The training run for profile-guided optimization. Code that it never reaches is optimized for size."""

import http.client
import os
import secrets
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from .project import BuildError

HOST = "127.0.0.1"
# Generous, because the instrumented server is several times slower.
TIMEOUT_S = 120

LOADS = (
    "--keys 20000 --reads 0 --in-flight 512",
    "--keys 20000 --reads 100 --in-flight 512 --no-preload",
    "--keys 20000 --reads 95 --in-flight 16 --no-preload --level quorum",
    "--keys 20000 --reads 90 --in-flight 1 --no-preload",
    "--keys 2000 --reads 50 --in-flight 64 --bucket large --value-bytes 1000 --distribution zipf",
    "--keys 200 --reads 50 --in-flight 16 --bucket strong",
    "--keys 200 --reads 0 --in-flight 16 --bucket counters --increments",
)


def train(server: Path) -> None:
    # The single node has a small cache, so that reads also reach the tables.
    for nodes, cache_bytes in ((1, 6_000_000), (3, 0)):
        with (
            tempfile.TemporaryDirectory(dir=server.parent) as folder,
            cluster(server, Path(folder), nodes, cache_bytes) as (endpoints, http_port),
        ):
            for command in (
                "bucket create strong --conflict-rule strong",
                *(f"bench {load} --seconds 1s --warm-up 10ms" for load in LOADS),
                "kv dump",
                "backup create backup",
                "backup restore backup --bucket large --as-bucket restored",
                "repair run",
            ):
                arguments = [str(server), *command.split(), "--endpoints", endpoints, "--timeout", "30s"]
                result = subprocess.run(arguments, cwd=folder, env=environment(), capture_output=True, text=True)
                if result.returncode != 0:
                    raise BuildError(f"training failed at `quorate {command}`:\n{result.stderr}")
            use_http(http_port)


def use_http(port: int) -> None:
    with closing(http.client.HTTPConnection(HOST, port, TIMEOUT_S)) as connection:
        for number in range(100):
            key, group = f"keys/{number}", "groups/group/keys"
            requests = [("PUT", key), *[("GET", key)] * 5, ("DELETE", key), ("PUT", f"{group}/{number}")]
            for method, path in [*requests, ("GET", group)]:
                connection.request(method, f"/v1/buckets/http/{path}", bytes(100) if method == "PUT" else None)
                response = connection.getresponse()
                body = response.read()
                if response.status >= 400:
                    raise BuildError(f"training failed at {method} {path}: {body.decode()}")


@contextmanager
def cluster(server: Path, folder: Path, count: int, cache_bytes: int) -> Iterator[tuple[str, int]]:
    """Yields the endpoints and an HTTP port. A node writes its profile only if it exits normally."""
    with ExitStack() as stack:
        ports = [stack.enter_context(socket.create_server((HOST, 0))).getsockname()[1] for _ in range(2 * count)]
    addresses = [f"{HOST}:{port}" for port in ports]
    members = ", ".join(f'{{name="n{n}", address="{addresses[n]}", zone="z{n}", weight=100}}' for n in range(count))
    configuration = folder / "quorate.toml"
    configuration.touch(0o600)
    configuration.write_text(
        f'cache_bytes = {cache_bytes}\nany_filesystem = true\nlog.level = "error"\n'
        f'[cluster]\nsecret = "{secrets.token_hex(32)}"\nreplicas = {count}\nmembers = [{members}]\n'
    )
    nodes = []
    try:
        for n in range(count):
            command = [str(server), "serve", "--config", str(configuration), "--until-stdin-closes", "--name", f"n{n}"]
            command += ["--data", f"n{n}", "--listen", addresses[n], "--http", addresses[count + n]]
            nodes.append(subprocess.Popen(command, cwd=folder, env=environment(), stdin=subprocess.PIPE))
        for node, port in zip(nodes, ports[count:], strict=True):
            wait_until_ready(node, port)
        yield ",".join(addresses[:count]), ports[count]
        for node in nodes:
            node.terminate()
        if any(node.wait(TIMEOUT_S) for node in nodes):
            raise BuildError("a node failed during training")
    finally:
        for node in nodes:
            node.kill()
            node.communicate()


def wait_until_ready(node: subprocess.Popen[bytes], http_port: int) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while node.poll() is None and time.monotonic() < deadline:
        with suppress(ConnectionError), closing(http.client.HTTPConnection(HOST, http_port, TIMEOUT_S)) as connection:
            connection.request("GET", "/health/ready")
            if connection.getresponse().status == http.client.OK:
                return
        time.sleep(0.1)
    raise BuildError("a node did not start for training")


def environment() -> dict[str, str]:
    """Without the user's Quorate settings, which could name a real cluster."""
    return {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}
