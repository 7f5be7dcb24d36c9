"""A real Kubernetes cluster in private namespaces; see `boot`. It never uses the user's kubeconfig."""

import json
import os
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
CHART = HERE.parents[1] / "deploy/helm"
CGROUPS = Path("/sys/fs/cgroup")

# A cgroup competes for CPU like a single thread. The cluster gets the share that its processes would have without one.
PROCESSES = 12

# Only a step that hangs takes this long.
WAIT_SECONDS = 300


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.5)


def environment(folder: Path, tools: Path) -> dict[str, str]:
    return {"PATH": f"{tools}:/usr/sbin:/usr/bin", "HOME": str(folder), "KUBECONFIG": str(folder / "kubeconfig")}


class Kubernetes:
    def __init__(self, folder: Path, tools: Path, pid: int) -> None:
        self.folder = folder
        variables = [f"{name}={value}" for name, value in environment(folder, tools).items()]
        # Runs the command that follows it on the cluster's machine, with its network and DNS.
        self.enter = ["nsenter", f"--target={pid}", "--net", "--mount", "--pid", "--wd", "env", "-i", *variables]

    def attempt(self, *command: str | Path, stdin: str = "") -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [*self.enter, *command], input=stdin, capture_output=True, text=True, timeout=2 * WAIT_SECONDS, check=False
        )

    def run(self, *command: str | Path, stdin: str = "") -> str:
        done = self.attempt(*command, stdin=stdin)
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout

    def create(self, kind: str, name: str, spec: dict[str, Any], *options: str) -> None:
        manifest = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": spec}
        self.run("kubectl", "create", "--filename=-", *options, stdin=json.dumps(manifest))

    def add_volumes(self, count: int) -> None:
        """Adds empty local volumes, owned by root like a new disk."""
        anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
        for number in range(count):
            path = self.folder / f"volume-{number}"
            (path / "lost+found").mkdir(parents=True)
            spec = {
                "accessModes": ["ReadWriteOnce"],
                "capacity": {"storage": "20Gi"},
                "local": {"path": str(path)},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
            }
            self.create("PersistentVolume", path.name, spec)


@contextmanager
def boot(folder: Path, tools: Path) -> Iterator[Kubernetes]:
    """Starts a cluster with the images in `folder`/*.image.tar. Killing its process 1 ends everything in it."""
    with ExitStack() as stack:
        groups = [stack.enter_context(cgroup(parent)) for parent in parent_cgroups()]
        join = 'for group; do echo 0 > "$group/cgroup.procs"; done; exec unshare --cgroup "$0"'
        unshare = ["unshare", "--net", "--uts", "--ipc", "--pid", "--mount-proc", "--kill-child"]
        process = subprocess.Popen(
            ["setpriv", "--pdeathsig=KILL", *unshare, "sh", "-ec", join, HERE / "boot", *groups],
            cwd=folder,
            env=environment(folder, tools),
        )
        stack.callback(process.wait)
        stack.callback(process.kill)
        wait_until("Kubernetes starts", lambda: process.poll() is not None or (folder / "started").exists())
        assert process.poll() is None, f"Kubernetes did not start; its logs are in {folder}"
        yield Kubernetes(folder, tools, int(subprocess.check_output(["pgrep", "--parent", str(process.pid)])))


def parent_cgroups() -> list[Path]:
    """Where to put the cluster's cgroups so that the limits on this process apply to them too."""
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    if (CGROUPS / "cgroup.controllers").exists():
        # In cgroup v2 they must be siblings, because a group that has processes cannot delegate controllers.
        return [CGROUPS / Path(own[""][1:]).parent]
    groups = (CGROUPS / (name.removeprefix("name=") or "unified") / path[1:] for name, path in own.items())
    return [group for group in groups if group.exists()]


@contextmanager
def cgroup(parent: Path) -> Iterator[Path]:
    group = parent / f"quorate-kubernetes-{os.getpid()}"
    group.mkdir()
    try:
        for name in ("cpuset.cpus", "cpuset.mems"):
            if (parent / name).exists() and (group / name).exists():
                (group / name).write_text((parent / name).read_text())
        for name in ("cpu.shares", "cpu.weight"):
            if (group / name).exists():
                (group / name).write_text(str(PROCESSES * int((group / name).read_text())))
        yield group
    finally:
        wait_until("the cluster's processes exit", lambda: remove_cgroup(group))


def remove_cgroup(group: Path) -> bool:
    try:
        for path, _, _ in os.walk(group, topdown=False):
            os.rmdir(path)
    except OSError:
        return False
    return True
