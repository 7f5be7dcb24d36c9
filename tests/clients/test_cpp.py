"""The client in `cpp`, written against the schema alone for the reference implementation of Cap'n Proto: its own tests against a real cluster,
one node of which they kill. Where a compiler or the library is missing, they are skipped."""
import os
import re
import shutil
import subprocess

import pytest

from cluster import ROOT, Cluster

HERE = os.path.dirname(os.path.abspath(__file__))
COMPILER = os.environ.get("CXX", "c++")


def lines(text):
    return [line.strip() for line in text.strip().splitlines()]


def test_the_page_shows_code_that_is_in_the_client():
    page = (ROOT / "docs/guides/other-languages.md").read_text()
    shown = re.findall(r"<!-- from (\S+) -->\n```cpp\n(.*?)```", page, re.DOTALL)
    assert shown, "the page shows nothing in C++"
    for source, code in shown:
        whole, part = lines((ROOT / source).read_text()), lines(code)
        assert any(whole[at : at + len(part)] == part for at in range(len(whole))), f"no part of {source} any more:\n{code}"


def missing():
    """What this machine lacks, or None."""
    if not shutil.which("capnp"):
        return "no capnp on this machine (Debian: apt-get install capnproto)"
    if not shutil.which(COMPILER):
        return "no C++ compiler on this machine (Debian: apt-get install g++)"
    probe = [COMPILER, "-std=c++17", "-fsyntax-only", "-x", "c++", "-"]
    if subprocess.run(probe, input=b"#include <capnp/ez-rpc.h>\n", capture_output=True).returncode != 0:
        return "no C++ library of Cap'n Proto on this machine (Debian: apt-get install libcapnp-dev)"
    return None


@pytest.mark.long
def test_a_client_in_cpp_works_with_a_real_cluster(tmp_path):
    if reason := missing():
        pytest.skip(reason)
    built = subprocess.run([f"{HERE}/cpp/build", str(tmp_path)], capture_output=True, text=True)
    assert built.returncode == 0, built.stderr
    with Cluster(nodes=3) as cluster:
        environment = os.environ | {"QUORATE_ENDPOINTS": cluster.endpoints, "QUORATE_KILL": str(cluster.nodes[0].process.pid)}
        ended = subprocess.run([tmp_path / "client_test"], env=environment, capture_output=True, text=True)
        # The program has killed it; this tells the cluster that it did not crash.
        cluster.nodes[0].kill()
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert "ok another node answers when one is killed" in ended.stdout, ended.stdout


@pytest.mark.long
def test_the_schema_compiles_as_it_is(tmp_path):
    if reason := missing():
        pytest.skip(reason)
    files = sorted((ROOT / "schema").glob("*.capnp"))
    assert len(files) == 5
    subprocess.run(["capnp", "compile", f"-oc++:{tmp_path}", f"--src-prefix={ROOT}/schema", *files], check=True)
    whole = "".join(f'#include "{file.name}.h"\n' for file in files) + "Node::Client *node; Member::Reader *member;\n"
    built = subprocess.run([COMPILER, "-std=c++17", "-fsyntax-only", "-x", "c++", "-"], input=whole, cwd=tmp_path, capture_output=True, text=True)
    assert built.returncode == 0, built.stderr
