"""Installs etcd, Cassandra and its Java below the Cargo target directory, on first use."""

import os
import shutil
from pathlib import Path

from environment import ROOT, TOOLS, BuildError, conda, mark, step, up_to_date


def etcd() -> None:
    """Puts etcd on the PATH, unless it is there already: conda-forge's is older than most."""
    if not shutil.which("etcd"):
        os.environ["PATH"] += f"{os.pathsep}{conda('etcd', '3.4', 'etcd').parent}"


def java() -> Path:
    """Cassandra 5 does not start on a newer one."""
    return conda("openjdk", "17", "java")


def cassandra() -> Path:
    """Returns a folder with Cassandra's jars from Maven Central in lib/."""
    folder, project = TOOLS / "cassandra", ROOT / "bench/peers/cassandra.xml"
    if not up_to_date(folder, project):
        if not shutil.which("mvn"):
            raise BuildError("Cassandra needs Maven: apt-get install maven")
        shutil.rmtree(folder, ignore_errors=True)
        copy = ["dependency:copy-dependencies", f"-DoutputDirectory={folder}/lib"]
        step("Cassandra", ["mvn", "--quiet", "--batch-mode", "--file", str(project), *copy])
        mark(folder, project)
    return folder
