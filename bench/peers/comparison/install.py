"""Installs the other stores below the Cargo target directory, on first use."""

import os
import shutil
from pathlib import Path

from environment import ROOT, BuildError, mark, step, up_to_date

TOOLS = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target").resolve() / "tools"


def conda(package: str, version: str, program: str) -> Path:
    """Returns a program from conda-forge, or without micromamba the one on the PATH."""
    prefix = TOOLS / f"{package}-{version}"
    if not (prefix / "bin" / program).exists():
        if not shutil.which("micromamba"):
            if found := shutil.which(program):
                return Path(found)
            raise BuildError(f"{program} is missing: install it, or install micromamba so that it can be downloaded")
        step(package, ["micromamba", "create", "-qy", "-p", str(prefix), "-c", "conda-forge", f"{package}={version}"])
    return prefix / "bin" / program


def valkey(program: str) -> Path:
    return conda("valkey-server", "9.1", program)


def garage() -> Path:
    return conda("garage", "2.2", "garage")


def etcd() -> None:
    """Puts etcd on the PATH, unless it is there already: conda-forge's is older than most."""
    if not shutil.which("etcd"):
        os.environ["PATH"] += f"{os.pathsep}{conda('etcd', '3.4', 'etcd').parent}"


def cassandra() -> Path:
    """Returns a folder with Cassandra's jars from Maven Central in lib/."""
    folder, project = TOOLS / "cassandra", ROOT / "bench/peers/cassandra.xml"
    if not up_to_date(folder, project):
        if not shutil.which("mvn"):
            raise BuildError("Cassandra needs Java 17 and Maven: apt-get install openjdk-17-jre-headless maven")
        shutil.rmtree(folder, ignore_errors=True)
        copy = ["dependency:copy-dependencies", f"-DoutputDirectory={folder}/lib"]
        step("Cassandra", ["mvn", "--quiet", "--batch-mode", "--file", str(project), *copy])
        mark(folder, project)
    return folder
