"""Compiles earlier releases' Rust tests and examples, from Git history, against the current `quorate` crate.

They run with the packaged server, or with the current scripted nodes where they inject faults. The crate's unit tests
can't run, because they use its private items.
"""

import re
import shutil
import subprocess
from pathlib import Path

import pytest
from support import ROOT, TARGET, clean_environment, run
from test_suites import RELEASES, STAGE

# Shared with tests/clients/install, as are the profile and the flags, so that dependencies are compiled once.
BUILD = TARGET / "install/build"
# The tests embed this path, and Cargo would not rebuild them if it changed.
SOURCE = TARGET / "install/released"

# Replaces the release's crate, and keeps its tests, examples and documentation comments.
PACKAGE = """
test = [
    { name = "clients", path = "../tests/clients/rust/main.rs" },
    { name = "documents", path = "../tests/repo/documents.rs" },
]

[package]
name = "released"
edition = "2024"

[lib]
path = "comments.rs"
test = false

[dependencies]
bytes.workspace = true
futures-util = { workspace = true, features = ["async-await-macro"] }
quorate.workspace = true
quorate-dynamo.workspace = true
quorate-schema.workspace = true
quorate-snippets.workspace = true
quorate-stage.workspace = true
quorate-tests.workspace = true
serde.workspace = true
serde_json.workspace = true
tempfile.workspace = true
tokio.workspace = true
tracing.workspace = true
"""

# The scripted nodes record operations in an internal type, which the tests of 0.2.0 match against the public one.
ADAPTER = """
pub(crate) struct Seen {
    pub operation: Operation,
    pub call: usize,
}

impl Cluster {
    pub(crate) fn seen(&self) -> Vec<Seen> {
        let convert = |stage::Seen { operation, call, .. }| {
            let (consistency, action) = (operation.consistency.into(), operation.action.into());
            Seen { operation: Operation { address: operation.address, consistency, action }, call }
        };
        self.0.seen().into_iter().map(convert).collect()
    }
}
"""

SUITES = {
    "client": "--test client --test log",
    # Includes the programs in sdk-rust/examples. The parity tests check the sources.
    "scenarios": "--test clients -- --skip parity::",
    "pages": "--test documents rust_in_the_documents",
    "comments": "--doc",
}


@pytest.mark.usefixtures("workspace")
@pytest.mark.parametrize("suite", SUITES)
def test_the_released_rust_code_passes_with_the_current_crate(suite: str) -> None:
    cargo("test", "--no-fail-fast", *SUITES[suite].split())


@pytest.fixture(scope="module", params=RELEASES)
def workspace(request: pytest.FixtureRequest, prefix: Path) -> None:
    shutil.rmtree(SOURCE, ignore_errors=True)
    (SOURCE / "bin").mkdir(parents=True)
    run("git", "archive", "--output", SOURCE / "source.tar", request.param, cwd=ROOT)
    # With today's time on the files, or Cargo would take the other release's tests for up to date.
    run("tar", "-xmf", "source.tar", cwd=SOURCE)
    (SOURCE / "Cargo.toml").write_text(manifest())
    shutil.copy(ROOT / "Cargo.lock", SOURCE)
    (SOURCE / "sdk-rust/Cargo.toml").write_text(PACKAGE)
    if request.param == "bab6b04b":
        with (SOURCE / "sdk-rust/tests/client/support.rs").open("a") as support:
            support.write(ADAPTER)

    code = "".join(file.read_text() for file in sorted(SOURCE.glob("sdk-rust/src/**/*.rs")))
    comments = "".join(f"//!{line}\n" for line in re.findall(r"^ *//[/!](.*)", code, re.MULTILINE))
    assert "```" in comments
    (SOURCE / "sdk-rust/comments.rs").write_text(comments)

    # The tests look for these programs next to the server.
    cargo("build", "--bins", "--examples")
    for program in (prefix / "bin/quorate", BUILD / "debug/quorate-snippet", BUILD / "debug/examples"):
        (SOURCE / "bin" / program.name).symlink_to(program)


def manifest() -> str:
    """The release's workspace, with the current version of every crate except the two that run its tests."""
    old, new = ((root / "Cargo.toml").read_text() for root in (SOURCE, ROOT))
    workspace = old[old.index("[workspace.package]") : old.index("[profile.dev]")]
    workspace = re.sub(r'path = "(?!tests/support"|tests/repo/snippets")', f'path = "{ROOT}/', workspace)
    profile = new[new.index("[profile.dev]") : new.index("[profile.ci]")]
    return f'[workspace]\nresolver = "3"\nmembers = ["sdk-rust"]\n{workspace}{profile}'


def cargo(command: str, *arguments: str) -> None:
    environment = clean_environment() | {
        "CARGO_TARGET_DIR": str(BUILD),
        "RUSTFLAGS": "-Copt-level=0",
        "QUORATE_BINARY": str(SOURCE / "bin/quorate"),
        "QUORATE_STAGE": STAGE,
    }
    subprocess.run(["cargo", command, "--workspace", *arguments], cwd=SOURCE, env=environment, check=True)
