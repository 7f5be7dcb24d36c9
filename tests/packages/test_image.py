"""Runs the image with runc, as deploy/compose.yaml describes, on a private network with published ports."""

import json
import os
import subprocess
import tarfile
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from containers import Container, bind, tmpfs
from support import ROOT, clean_environment, conda_tool, only, require, run, until

TOKEN = "root." + "0123456789abcdef" * 2


@dataclass(frozen=True)
class Image:
    tag: str
    config: dict[str, Any]
    root: Path


@pytest.fixture
def image(dist: Path, tmp_path: Path) -> Image:
    require("buildah", "runc", "ip", "haproxy", "curl", root=True)
    with tarfile.open(only(dist, "*.image.tar")) as archive:
        archive.extractall(tmp_path / "archive")
    (manifest,) = json.loads((tmp_path / "archive/manifest.json").read_text())
    root = tmp_path / "rootfs"
    root.mkdir()
    for layer in manifest["Layers"]:
        run("tar", "--numeric-owner", "-xpf", tmp_path / "archive" / layer, "-C", root)
    config = json.loads((tmp_path / "archive" / manifest["Config"]).read_text())["config"]
    return Image(manifest["RepoTags"][0], config, root)


def container(image: Image, service: dict[str, Any], directory: Path) -> Container:
    """Does what a container engine does with an image and a Compose service."""
    command = [*image.config["Entrypoint"], *(service.get("command") or image.config["Cmd"])]
    made = Container(directory, image.root, command)
    user, group = map(int, image.config["User"].split(":"))
    variables = [f"{name}={value}" for name, value in service["environment"].items()]
    made.spec["process"] |= {"user": {"uid": user, "gid": group}, "cwd": image.config["WorkingDir"]}
    made.spec["process"]["env"] = image.config["Env"] + variables
    made.spec["root"]["readonly"] = service["read_only"]
    made.set_capabilities([])
    (volume,) = service["volumes"]
    assert volume["target"] in image.config["Volumes"]
    data = directory.parent / f"volume-{volume['source']}"
    run("cp", "--archive", f"{image.root}{volume['target']}", data)
    made.spec["mounts"] += [bind(data, volume["target"]), *(tmpfs(path, "1777") for path in service["tmpfs"])]
    return made


def compose(secret: str, code: int = 0) -> subprocess.CompletedProcess[str]:
    command = ["--file", str(ROOT / "deploy/compose.yaml"), "config", "--format", "json"]
    environment = clean_environment() | {"QUORATE_CLUSTER_SECRET": secret, "QUORATE_TOKEN": TOKEN}
    return run(conda_tool("docker-compose", "5.5.1"), *command, env=environment, code=code)


@pytest.fixture
def services() -> dict[str, Any]:
    return dict(json.loads(compose("a secret for this test only").stdout)["services"])


class Stack:
    """The services, each in a network namespace, and a bridge in another namespace that stands in for the host."""

    def __init__(self, image: Image, services: dict[str, Any], directory: Path, cleanup: ExitStack) -> None:
        self._services, self._directory, self._cleanup = services, directory, cleanup
        self._health_check = image.config["Healthcheck"]["Test"]
        self._proxy: subprocess.Popen[bytes] | None = None
        host = self._add_namespace("host")
        run("ip", "-n", host, "link", "add", "bridge0", "up", "type", "bridge")
        run("ip", "-n", host, "address", "add", "10.0.0.1/24", "dev", "bridge0")
        self.nodes = {name: container(image, service, directory / name) for name, service in services.items()}
        for name, node in self.nodes.items():
            namespace = self._add_namespace(name)
            run("ip", "-n", host, "link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", namespace)
            run("ip", "-n", host, "link", "set", name, "master", "bridge0", "up")
            run("ip", "-n", namespace, "link", "set", "eth0", "up")
            (network,) = (entry for entry in node.spec["linux"]["namespaces"] if entry["type"] == "network")
            network["path"] = f"/run/netns/{namespace}"
            node.spec["mounts"].append(bind(directory / "hosts", "/etc/hosts", "ro"))
            cleanup.callback(node.remove)
        cleanup.callback(self._stop_proxy)

    def _namespace(self, name: str) -> str:
        return f"quorate-test-{os.getpid()}-{name}"

    def _add_namespace(self, name: str) -> str:
        namespace = self._namespace(name)
        run("ip", "netns", "add", namespace)
        self._cleanup.callback(run, "ip", "netns", "delete", namespace)
        run("ip", "-n", namespace, "link", "set", "lo", "up")
        return namespace

    def up(self, addresses: list[str], *, is_new: bool = False) -> None:
        assigned = dict(zip(self.nodes, addresses, strict=True))
        proxy = "defaults\n mode tcp\n maxconn 64\n timeout connect 5s\n timeout client 5m\n timeout server 5m\n"
        for name, address in assigned.items():
            run("ip", "-n", self._namespace(name), "address", "flush", "dev", "eth0")
            run("ip", "-n", self._namespace(name), "address", "add", f"{address}/24", "dev", "eth0")
            for port in self._services[name]["ports"]:
                proxy += f"listen p{port['published']}\n bind {port['host_ip']}:{port['published']}\n"
                proxy += f" server {name} {address}:{port['target']}\n"
        run("ip", "-n", self._namespace("host"), "neighbor", "flush", "all")
        (self._directory / "haproxy.cfg").write_text(proxy)
        self._stop_proxy()
        self._proxy = subprocess.Popen([*self._on_host(), "haproxy", "-db", "-f", self._directory / "haproxy.cfg"])
        # As with Docker's DNS, a name resolves only once its container has started.
        hosts = ""
        for name, node in self.nodes.items():
            hosts += f"{assigned[name]} {name}\n"
            (self._directory / "hosts").write_text(hosts)
            node.start()
        if is_new:
            self.nodes["n1"].execute("quorate", "init", "--operator-from-token")
        until("all nodes are healthy", lambda: all(map(self.is_healthy, self.nodes)))

    def _stop_proxy(self) -> None:
        if self._proxy is not None:
            self._proxy.kill()
            self._proxy.wait()

    def _on_host(self) -> list[str]:
        return ["ip", "netns", "exec", self._namespace("host")]

    def on_host(self, *command: str | Path) -> str:
        return run(*self._on_host(), *command).stdout

    def is_healthy(self, name: str) -> bool:
        form, *command = self._health_check
        assert form == "CMD", "the image has no shell"
        return self.nodes[name].execute(*command, code=None).returncode == 0


@pytest.fixture
def stack(image: Image, services: dict[str, Any], tmp_path: Path) -> Iterator[Stack]:
    with ExitStack() as cleanup:
        yield Stack(image, services, tmp_path, cleanup)


def test_compose_refuses_to_start_without_a_secret() -> None:
    assert "QUORATE_CLUSTER_SECRET" in compose("", code=1).stderr


def test_the_image_is_minimal_and_needs_tls_or_consent(image: Image, services: dict[str, Any], tmp_path: Path) -> None:
    assert {service["image"] for service in services.values()} == {image.tag}
    assert not image.config["User"].startswith("0:")
    assert [path.name for path in image.root.glob("**/*bin/*")] == ["quorate"]
    node = container(image, services["n1"] | {"environment": {}}, tmp_path / "bare")
    try:
        node.start()
        assert node.wait() == 2
        assert "insecure" in node.log()
    finally:
        node.remove()


def test_the_compose_cluster_serves_the_host_and_survives_restarts(stack: Stack, prefix: Path) -> None:
    def quorate(*arguments: str) -> str:
        endpoints = f"quorate://{TOKEN}@127.0.0.1:7601,127.0.0.1:7602,127.0.0.1:7603"
        return stack.on_host(prefix / "bin/quorate", *arguments, "--endpoints", endpoints, "--timeout", "30s").strip()

    stack.up(["10.0.0.2", "10.0.0.3", "10.0.0.4"], is_new=True)
    quorate("kv", "put", "greeting", "hello", "--level", "all")
    assert stack.nodes["n2"].execute("quorate", "kv", "get", "greeting", "--timeout", "30s").stdout.strip() == "hello"
    stack.on_host("curl", "--fail", "--silent", "http://127.0.0.1:7681/health/ready")
    assert "unauthenticated" in stack.on_host("curl", "--silent", "http://127.0.0.1:7681/v1/status")

    stack.nodes["n1"].stop("KILL")
    assert stack.is_healthy("n2")
    quorate("kv", "put", "during", "outage", "--level", "quorum")
    stack.nodes["n1"].start()
    until("n1 is healthy again", lambda: stack.is_healthy("n1"))

    # `docker compose down` and `up` keep the volumes, but may hand out the addresses in another order.
    assert [node.stop() for node in stack.nodes.values()] == [0, 0, 0]
    stack.up(["10.0.0.4", "10.0.0.2", "10.0.0.3"])
    assert quorate("kv", "get", "greeting", "--level", "all") == "hello"
    assert quorate("kv", "get", "during", "--level", "all") == "outage"

    quorate("node", "drain", "n3")
    assert not stack.is_healthy("n3")
