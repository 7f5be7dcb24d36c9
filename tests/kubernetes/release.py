"""A release of the chart, in a namespace that enforces the restricted Pod Security Standard."""

import json
import secrets
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from cluster import binary
from kube import CHART, HERE, WAIT_SECONDS, Kubernetes, wait_until

TIMEOUT = f"--timeout={WAIT_SECONDS}s"


class Release:
    def __init__(self, kubernetes: Kubernetes) -> None:
        self.kubernetes = kubernetes
        self.namespace = f"test-{secrets.token_hex(3)}"
        self.scope = f"--namespace={self.namespace}"
        self.folder = kubernetes.folder / self.namespace
        self.host = f"quorate.{self.namespace}.svc.cluster.local"
        self.url = f"quorate://{self.host}?level=quorum"
        self.folder.mkdir()
        self.kubectl("create", "namespace", self.namespace)
        self.kubectl("label", "namespace", self.namespace, "pod-security.kubernetes.io/enforce=restricted")
        (self.folder / "secret").write_text(secrets.token_hex(32) + "\n")
        self.add_secret("cluster", {"secret": (self.folder / "secret").read_text()})

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        return self.kubernetes.run("kubectl", self.scope, *arguments, stdin=stdin)

    def helm(self, *arguments: str) -> None:
        print(time.strftime("%T"), "helm", *arguments, flush=True)
        self.kubernetes.run("helm", self.scope, *arguments, "--wait", "--wait-for-jobs", TIMEOUT)

    def quorate(self, *arguments: str) -> str:
        secret = f"--secret-file={self.folder / 'secret'}"
        return self.kubernetes.run(binary(), *arguments, f"--endpoints={self.url}", secret, "--timeout=30s")

    def exec(self, *arguments: str) -> str:
        return self.kubectl("exec", "quorate-0", "--", "quorate", *arguments, "--timeout=30s")

    def install(self, values: str) -> None:
        self.helm("install", "quorate", str(CHART), f"--values={HERE / 'config/values.yaml'}", f"--set={values}")
        # kube-proxy learns of ready pods slightly later than Helm does.
        connect = ("bash", "-c", f": </dev/tcp/{self.host}/7601")
        wait_until("the Service has endpoints", lambda: self.kubernetes.attempt(*connect).returncode == 0)

    def uninstall(self) -> None:
        """Removes the release and the volumes of its nodes."""
        self.kubernetes.run("helm", "uninstall", "quorate", self.scope)
        self.kubectl("delete", "pvc", "--selector=app.kubernetes.io/component=node")

    def upgrade(self, values: str) -> None:
        self.helm("upgrade", "quorate", str(CHART), "--reuse-values", f"--set={values}")

    def add_secret(self, name: str, data: dict[str, str]) -> None:
        self.kubectl("create", "secret", "generic", name, *(f"--from-literal={key}={data[key]}" for key in data))

    def add_certificates(self) -> None:
        """Creates the Secret `tls` as the guide does."""
        nodes = f"*.quorate-nodes.{self.namespace}.svc.cluster.local"
        self.kubernetes.run(binary(), "certs", "create-ca", "--dir", self.folder)
        self.kubernetes.run(binary(), "certs", "create-node", "tls", nodes, self.host, "--dir", self.folder)
        self.add_secret("tls", {name: (self.folder / name).read_text() for name in ("ca.crt", "tls.crt", "tls.key")})
        self.url += f"&tls_ca={self.folder / 'ca.crt'}"

    def add_operator(self) -> None:
        token = self.exec("auth", "add", "root", "--operator")
        self.add_secret("quorate-operator", {"token": token})
        (self.folder / "token").write_text(token)
        self.url += f"&token_file={self.folder / 'token'}"

    def pods(self) -> list[dict[str, Any]]:
        found = self.kubectl("get", "pods", "--selector=app.kubernetes.io/component=node", "--output=json")
        return list(json.loads(found)["items"])

    def addresses(self) -> set[str]:
        return {pod["status"]["podIP"] for pod in self.pods()}

    def replace_pods(self) -> None:
        """Deletes all pods. Their successors have the same names, so this waits by UID."""
        old = {pod["metadata"]["uid"] for pod in self.pods()}
        self.kubectl("delete", "pods", "--selector=app.kubernetes.io/component=node", "--wait=false")
        wait_until("the old pods are gone", lambda: old.isdisjoint(pod["metadata"]["uid"] for pod in self.pods()))

    def wait_for_pods(self, count: int) -> None:
        wait_until(f"exactly {count} pods are ready", lambda: [is_ready(pod) for pod in self.pods()] == [True] * count)
        assert [pod["status"]["containerStatuses"][0]["restartCount"] for pod in self.pods()] == [0] * count

    def members(self) -> dict[str, str]:
        """Each node's zone, by name."""
        nodes = json.loads(self.quorate("ring", "show", "--output=json"))["nodes"]
        return {node["name"]: node["zone"] for node in nodes if node["partitions"]}

    @contextmanager
    def workload(self) -> Iterator[None]:
        """Clients read and write during the block, and no operation may fail."""
        command = [*self.kubernetes.enter, *self._workload("write")]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            assert process.stdout and process.stdout.readline() == "started\n"
            yield
            print(process.communicate(timeout=WAIT_SECONDS)[0])
            assert process.returncode == 0, "an operation failed"

    def verify(self) -> None:
        """Checks that every write of the workload is still there."""
        print(self.kubernetes.run(*self._workload("verify")))

    def _workload(self, mode: str) -> list[str]:
        return [sys.executable, str(HERE / "workload.py"), mode, self.url, str(self.folder / "acknowledged.json")]

    def diagnostics(self) -> str:
        logs = sorted(self.kubernetes.folder.glob(f"logs/pods/{self.namespace}_*/*/*.log"))
        tails = (f"{log}\n{log.read_text()[-4000:]}" for log in logs)
        warnings = self.kubectl("get", "events", "--field-selector=type=Warning")
        return "\n".join([self.kubectl("get", "pods,pvc", "--output=wide"), warnings, *tails])


def is_ready(pod: dict[str, Any]) -> bool:
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]
