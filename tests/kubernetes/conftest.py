"""Installs Helm and Kubernetes, and gives each test a namespace in one shared cluster."""

import fcntl
import hashlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import ROOT, binary
from images import write_image
from kube import CGROUPS, Kubernetes, boot, parent_cgroups
from release import Release

from runner.tools import KUBERNETES, missing_packages

CONDA_PACKAGES = ("kubernetes-helm=4.2", "kubernetes-server=1.34", "kubernetes-client=1.34", "etcd", "coredns")

# Volumes are not reused, so this must cover the claims of all tests.
VOLUMES = 32


@pytest.fixture(scope="session")
def tools() -> Path:
    """The directory with the programs of CONDA_PACKAGES."""
    digest = hashlib.sha256(" ".join(CONDA_PACKAGES).encode()).hexdigest()[:8]
    prefix = (ROOT / os.environ.get("CARGO_TARGET_DIR", "target")).resolve() / f"tools/kubernetes-{digest}"
    prefix.parent.mkdir(parents=True, exist_ok=True)
    with prefix.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (prefix / "installed").exists():
            if not shutil.which("micromamba"):
                pytest.skip("needs micromamba to install Helm and Kubernetes")
            shutil.rmtree(prefix, ignore_errors=True)
            options = ["--quiet", "--yes", f"--prefix={prefix}", "--channel=conda-forge"]
            subprocess.run(["micromamba", "create", *options, *CONDA_PACKAGES], check=True)
            (prefix / "installed").touch()
    return prefix / "bin"


@pytest.fixture(scope="session")
def kubernetes(tools: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kubernetes]:
    require_host()
    folder = tmp_path_factory.mktemp("kubernetes")
    # The chart's default image tag must be the program's version.
    version = subprocess.check_output([ROOT / "tests/repo/version"], text=True).strip()
    write_image(folder / "quorate.image.tar", f"localhost/quorate:{version}", binary())
    write_image(folder / "pause.image.tar", "localhost/pause:1", "/usr/bin/catatonit", "-P")
    with boot(folder, tools) as cluster:
        cluster.add_volumes(VOLUMES)
        yield cluster


@pytest.fixture
def release(kubernetes: Kubernetes) -> Iterator[Release]:
    release = Release(kubernetes)
    yield release
    # pytest shows this only if the test failed.
    print(release.diagnostics())
    release.kubectl("delete", "namespace", release.namespace, "--wait=false")


def require_host() -> None:
    if missing := missing_packages(KUBERNETES):
        pytest.skip(f"needs the packages {', '.join(missing)}")
    if subprocess.run(["unshare", "--net", "--mount", "--cgroup", "true"], check=False).returncode != 0:
        pytest.skip("needs root, to create namespaces")
    parents = parent_cgroups()
    if not parents or not all(os.access(parent, os.W_OK) for parent in parents):
        pytest.skip("needs writable cgroups")
    if (CGROUPS / "cgroup.controllers").exists():
        delegated = (parents[0] / "cgroup.subtree_control").read_text().split()
        if lacking := {"cpu", "cpuset", "memory", "pids"}.difference(delegated):
            pytest.skip(f"needs the cgroup controllers {sorted(lacking)}: use `systemd-run --scope -p Delegate=yes`")
