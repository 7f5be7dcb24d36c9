"""Lays out the server, the workers and the clients of one build, and installs the Redis clients under target/."""

import shutil
import sys
import venv
from functools import cached_property
from pathlib import Path

from environment import ROOT, TOOLS, existing, mark, step, target_folder, up_to_date

WORKERS = Path(__file__).with_name("workers")
RUST_WORKER = "quorate-feature-worker"
NPM_CI = ["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"]


def compile_all() -> Path:
    packages = ("quorate-server", "quorate-python", "quorate-napi", RUST_WORKER)
    command = ["cargo", "build", "--profile=dist", "--locked", *(f"--package={name}" for name in packages)]
    step("dist build", command, PYO3_PYTHON=sys.executable, PYO3_BUILD_EXTENSION_MODULE="1")
    step("TypeScript", NPM_CI, ROOT / "sdk-node")
    step("TypeScript", ["npm", "run", "--silent", "build:typescript"], ROOT / "sdk-node")
    return target_folder() / "dist"


def python_with_redis() -> str:
    environment, requirements = TOOLS / "features-python", WORKERS / "requirements.txt"
    python = str(environment / "bin/python")
    if not up_to_date(environment, requirements):
        venv.create(environment, clear=True, with_pip=True)
        step("redis-py", [python, "-m", "pip", "install", "--quiet", "--requirement", str(requirements)])
        mark(environment, requirements)
    return python


class Build:
    """A folder with Cargo's outputs. Each is needed only when an interface uses it."""

    def __init__(self, folder: Path, scratch: Path) -> None:
        self.folder, self._scratch = folder.resolve(), scratch
        self.quorate = existing(self.folder / "quorate")

    def worker(self, language: str) -> list[str]:
        if language == "rust":
            return [str(existing(self.folder / RUST_WORKER))]
        return self._node if language == "node" else self._python

    def _source(self, path: str) -> Path:
        """A native module works only with the Python or JavaScript of its commit, so the folder may have its own."""
        return self.folder / path if (self.folder / path).exists() else existing(ROOT / path)

    @cached_property
    def _python(self) -> list[str]:
        package = self._scratch / "python/quorate"
        shutil.copytree(self._source("sdk-python/python/quorate"), package, ignore=shutil.ignore_patterns("*.so"))
        shutil.copy(existing(self.folder / "lib_native.so"), package / "_native.abi3.so")
        return [python_with_redis(), str(shutil.copy(WORKERS / "python_worker.py", package.parent))]

    @cached_property
    def _node(self) -> list[str]:
        installed, lock = TOOLS / "features-node", WORKERS / "package-lock.json"
        if not up_to_date(installed, lock):
            installed.mkdir(parents=True, exist_ok=True)
            for manifest in WORKERS.glob("package*.json"):
                shutil.copy(manifest, installed)
            step("ioredis", NPM_CI, installed)
            mark(installed, lock)
        folder, source = shutil.copytree(installed, self._scratch / "node"), self._source("sdk-node")
        shutil.copytree(existing(source / "dist"), folder / "node_modules/quorate/dist")
        shutil.copy(source / "package.json", folder / "node_modules/quorate")
        addon = shutil.copy(existing(self.folder / "libquorate_napi.so"), folder / "quorate.node")
        return ["env", f"QUORATE_NATIVE_PATH={addon}", "node", str(shutil.copy(WORKERS / "node_worker.mts", folder))]
