"""Which jobs there are, in the stages in which they run: checks, builds, packages, tests."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from . import tools
from .job import REPORT, ROOT, Format, Job, Lane

# The Rust packages whose tests start no node, open no connection and don't wait for the disk.
PURE = (
    "control",
    "dynamo",
    "schema",
    "schema/reports",
    "server/admin",
    "server/import",
    "tests/sim",
    "tests/support/history",
)

# The crates that `tests/run -p` optimizes lightly. Unoptimized, their tests would take longer than their builds.
COMPUTING = ("quorate-dynamo", "quorate-history", "quorate-sim", "quorate-store")

# The Rust packages whose tests are about the disk.
STORAGE = ("server/journal", "server/store")

# The rows of the proof in the default tier. The others are large, or repeat a fault of these rows or of tests/e2e.
DEFAULT_ROWS = ("power", "corruptions", "harms", "fallbacks", "forwards", "rolling-restart")

# The folders with pytest files.
PYTEST_FOLDERS = (
    "bench",
    "sdk-python/tests",
    "tests/adapters",
    "tests/clients",
    "tests/compat",
    "tests/e2e",
    "tests/kubernetes",
    "tests/models",
    "tests/proof/soak",
    "tests/repo/lint",
    "tests/support/runner",
)

# Those that have only long tests.
LONG_FOLDERS = ("tests/kubernetes/", "tests/models/", "tests/proof/soak/")

# Pytest files that download a framework's test suite when they are imported, so a marker can't make them long.
UPSTREAM_SUITES = "tests/adapters/test_*_suite.py"

# The long tests in these pytest files run many nodes each. Six files at once would make nodes miss their deadlines.
MANY_NODES = ("tests/e2e/regions/", "tests/e2e/ring/test_large.py", "tests/proof/soak/test_soak.py")

# npm projects that test the Node package from outside, with dependencies of their own.
NODE_PROJECTS = ("tests/adapters/node", "examples/shop/typescript")

# It compares what the tests of all clients have recorded, so it runs after them.
PARITY = "tests/clients::parity::the_table_of_clients_is_what_they_are"

# It runs rustdoc, which needs Cargo's lock.
SITE = "tests/e2e/docs/test_site.py"

PACKAGES = "tests/packages"

KUBERNETES = "tests/kubernetes/test_lifecycle.py"

# These run alone, after all others. The memory that the row "hostile" bounds grows when the node gets too little CPU.
# The benchmark needs an operation of each peer within a short window, which etcd can miss on a disk that others use.
# The packages take a full optimized build, and installing them has a time limit.
# The Kubernetes test allows no failed operation, and its control plane and pods need a core or two.
# The row "refresh-storm" needs both cores for a thousand clients, none of which may see a failure.
ALONE_ROWS = ("tests/proof row hostile", "tests/proof row refresh-storm")
# A restarted node has eight seconds to sync and take part in an audit before it is killed again.
OUTAGES = "tests/e2e::cli::reaping::disk_use_levels_off_with_a_node_away_a_third_of_the_time"
# Sixty nodes have to keep up with reaping.
FLEET = "tests/proof/soak/test_fleet.py"
ALONE = (*ALONE_ROWS, FLEET, OUTAGES, "bench/peers, every row once", KUBERNETES, PACKAGES, PARITY)

OWN_WRAPPER = str(ROOT / "tests/support/rustc")
WRAPPER = {
    "RUSTC_WRAPPER": OWN_WRAPPER,
    # It passes calls on to the user's wrapper, which must not be itself.
    "QUORATE_RUSTC_WRAPPER": os.environ.get("RUSTC_WRAPPER", "").replace(OWN_WRAPPER, ""),
}

CARGO_TEST = ("cargo", "test", "--workspace", "--locked", "--no-fail-fast")


@dataclass(frozen=True)
class Crate:
    name: str
    # Whether its tests need the `quorate` binary.
    starts_nodes: bool
    # The names of all packages in the workspace.
    workspace: Sequence[str]


class Plan:
    def __init__(self, target: Path, scratch: Path, *, is_all: bool) -> None:
        """`scratch` is the run's temporary folder, which may be in memory."""
        self._in_scratch = {"TMPDIR": str(scratch)}
        self._target = target
        self._is_all = is_all
        self._messages = scratch / "cargo.json"
        self._python = target / "python/bin/python"
        self._no_python = tools.lacks_python()
        self._no_node = tools.lacks_node()

    def environment(self) -> dict[str, str]:
        """The variables through which tests find what was built."""
        variables = {
            "QUORATE_BINARY": str(self._target / "debug/quorate"),
            # The addon's macros write its types here while it is compiled.
            "NAPI_TYPE_DEF_TMP_FOLDER": str(self._target / "napi-types"),
            "PATH": f"{os.environ['PATH']}{os.pathsep}{self._target / 'tools/bin'}",
            # The plugins of installed tools would add seconds to each start of pytest.
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            "PYTHON": os.environ.get("PYTHON", sys.executable),
        }
        if not self._no_python:
            variables["QUORATE_PYTHON"] = str(self._python)
        if not self._no_node:
            variables["QUORATE_NODE_PACKAGE"] = str(ROOT / "sdk-node")
        return variables

    def checks(self) -> Iterator[Job]:
        """Formatters, linters and type checkers. They take seconds and need no build."""
        lint = "tests/repo/lint/run"
        for check in subprocess.check_output([ROOT / lint, "--list"], text=True).split():
            yield Job(f"lint: {check}", [lint, check])
        yield Job("lint: rustfmt", ["cargo", "fmt", "--all", "--check"], missing=tools.lacks_rustfmt())

    def builds(self) -> Iterator[Job]:
        """One Cargo build makes everything, the SDKs' native modules too: maturin and napi would each compile half of
        the crates again, with other features. Downloads run beside it."""
        types = self._target / "napi-types"
        if not any(types.glob("*")):
            types.mkdir(parents=True, exist_ok=True)
            (ROOT / "sdk-node/native/lib.rs").touch()
        targets = "--lib --bins --tests --example quickstart --example conflicts --example bulk"
        script = f'exec cargo build --workspace {targets} --locked --message-format=json-render-diagnostics > "$0"'
        yield Job("build: Rust", ["sh", "-c", script, self._messages], format=Format.STEP, environment=WRAPPER)
        if not self._no_python:
            yield Job("build: Python tools", ["tests/support/build-python", "--tools"], format=Format.STEP)
        if not self._no_node:
            yield Job("build: Node tools", ["tests/support/build-node", "--tools"], format=Format.STEP)
        if self._is_all:
            yield Job("build: capnpc-rust", ["schema/install-plugin", self._target / "tools"], format=Format.STEP)
            releases: list[str | Path] = ["tests/compat/build-releases", self._target / "releases"]
            yield Job("build: earlier releases", releases, format=Format.STEP)

    def packages(self) -> Iterator[Job]:
        if not self._no_python:
            yield Job("build: Python package", ["tests/support/build-python", "--built"], format=Format.STEP)
        if not self._no_node:
            yield Job("build: Node package", ["tests/support/build-node", "--built"], format=Format.STEP)

    def tests(self) -> Iterator[Job]:
        """Every test of both tiers. Without recorded durations they start in this order, the slow kinds first."""
        yield from self._proof_rows()
        for job in (*self._pytest_files(), *self._node_files()):
            yield replace(job, environment=self._in_scratch)
        yield from self._compilations()
        yield from self._rust_tests()

    def _proof_rows(self) -> Iterator[Job]:
        program = self._target / "debug/quorate-proof"
        times = float(os.environ["QUORATE_PROOF"])
        size = ["--seconds", str(max(5, round(20 * times))), "--calls", str(round(100_000 * times))]
        for row in subprocess.check_output([program, "--list"], text=True).split():
            # These two rows measure an optimised simulator. The simulator's own tests check the same.
            if row not in ("simulation", "bugs"):
                command: list[str | Path] = [program, "--only", row, "--keep", self._target / "proof", *size]
                # At full size they use a real disk.
                place = {} if self._is_all else self._in_scratch
                yield Job(f"tests/proof row {row}", command, environment=place, is_long=row not in DEFAULT_ROWS)

    def _pytest_files(self) -> Iterator[Job]:
        tier = [] if self._is_all else ["-m", "not long"]
        for file in sorted(file for folder in PYTEST_FOLDERS for file in (ROOT / folder).rglob("test_*.py")):
            name = str(file.relative_to(ROOT))
            if "node_modules" not in file.parts:
                options = ["-q", "-p", "no:cacheprovider", f"--junitxml={REPORT}", *tier]
                command: list[str | Path] = [self._python, "-m", "pytest", *options, file]
                folder = ROOT / name.split("/")[0]
                form = Format.JUNIT if self._is_all else Format.JUNIT_DESELECTING
                is_long = file.match(UPSTREAM_SUITES) or name.startswith(LONG_FOLDERS)
                lane = Lane.CARGO if self._is_all and name == SITE else Lane.CLUSTER
                job = Job(name, command, lane, form, folder, is_long=is_long, missing=self._no_python)
                yield replace(job, slots=2) if self._is_all and name.startswith(MANY_NODES) else job

    def _node_files(self) -> Iterator[Job]:
        test = ["node", "--test", "--test-timeout=300000", "--test-reporter=spec", "--test-reporter-destination=stdout"]
        test += ["--test-reporter=junit", f"--test-reporter-destination={REPORT}"]
        node = Job("", test, format=Format.JUNIT, folder=ROOT / "sdk-node", missing=self._no_node)
        for file in sorted((ROOT / "sdk-node/test").glob("*.test.*ts")):
            built = f"test-dist/{file.name.removesuffix('ts')}js"
            yield replace(node, name=str(file.relative_to(ROOT)), command=[*test, built])
        console = ["sh", "-c", 'npm ci --silent --no-audit --no-fund && exec "$@"', "sh", *test]
        yield replace(node, name="tests/e2e/console", command=console, folder=ROOT / "tests/e2e/console")
        # test_shop.py also installs the shop's packages, so the two take turns.
        project = ["flock", ".", "sh", "-c", "npm ci --silent --no-audit --no-fund && npm test"]
        for name in NODE_PROJECTS:
            yield Job(name, project, folder=ROOT / name, is_long=True, missing=self._no_node)
        generated = ["git", "diff", "--exit-code", "--", "sdk-node/native.js", "sdk-node/native.d.ts"]
        yield Job("sdk-node: generated files are up to date", generated, missing=self._no_node)
        yield Job("install: npm package", ["tests/clients/install", "--package", "npm"], missing=self._no_node)

    def _clippy(self, packages: str) -> Job:
        clippy = ["cargo", "clippy", packages, "--all-targets", "--locked", "--", "-D", "warnings"]
        return Job("lint: clippy", clippy, Lane.CARGO, environment=WRAPPER, missing=tools.lacks_clippy())

    def _compilations(self) -> Iterator[Job]:
        """Jobs that run the compiler. Those that generate code for the workspace a second time are long."""
        yield self._clippy("--workspace")
        # Without micromamba it compiles cargo-deny first.
        yield Job("lint: cargo-deny", ["tests/repo/deny"], Lane.CARGO, is_long=True)
        yield Job("doc tests", [*CARGO_TEST, "--doc"], Lane.CARGO, Format.LIBTEST)
        # For the whole workspace, although two packages have failpoints: for those alone, their dependencies would be
        # compiled again with fewer features.
        failpoints = [*CARGO_TEST, "--features", "quorate-sim/bugs", "--test", "failpoints"]
        yield Job("failpoints", failpoints, Lane.CARGO, Format.LIBTEST, is_long=True)
        for way, missing in (("pip", self._no_python), ("cargo", None), ("npm", self._no_node)):
            install = ["tests/clients/install", "--url", way]
            yield Job(f"install: {way} from a Git URL", install, Lane.CARGO, is_long=True, missing=missing)
        seconds = str(max(1, round(3 * float(os.environ["QUORATE_PROOF"]))))
        yield Job("tests/fuzz with libFuzzer", ["tests/fuzz/run", "--light", seconds], Lane.CPU, is_long=True)
        # These show that every row of the benchmarks runs. They measure nothing.
        sdk = ["bench/sdk/run", "--quick", "--debug"]
        yield Job("bench/sdk, every row once", sdk, is_long=True, missing=self._no_python or self._no_node)
        # It compiles a workspace of its own first.
        no_valkey = None if shutil.which("micromamba") else "needs micromamba to install Valkey"
        peers = ["bench/peers/run", "--quick", "--debug"]
        yield Job("bench/peers, every row once", peers, Lane.CARGO, is_long=True, missing=no_valkey)
        ycsb = ["bench/peers/ycsb", "--quick", "--debug", "--systems", "quorate", "valkey", "etcd"]
        yield Job("bench/peers, every YCSB case once", ycsb, Lane.CARGO, is_long=True, missing=no_valkey)
        generator = ["cargo", "test", "--locked", "--manifest-path", "bench/peers/Cargo.toml"]
        generator += ["--target-dir", os.environ.get("CARGO_TARGET_DIR", "target")]
        yield Job("bench/peers, unit tests", generator, Lane.CARGO, Format.LIBTEST, is_long=True)
        pytest: list[str | Path] = [self._python, "-m", "pytest", "-q", "-p", "no:cacheprovider"]
        pytest += [f"--junitxml={REPORT}", PACKAGES]
        yield Job(PACKAGES, pytest, Lane.CARGO, Format.JUNIT, is_long=True, missing=self._no_python or self._no_node)

    def _rust_tests(self) -> Iterator[Job]:
        """A job for each test, so that each has its own process, timeout and result."""
        messages = (json.loads(line) for line in self._messages.read_text().splitlines() if line.startswith("{"))
        built = [one for one in messages if one["reason"] == "compiler-artifact" and one["profile"]["test"]]
        if not built:
            raise SystemExit("tests/run: Cargo named no test executable")
        for message in built:
            program, folder, target = message["executable"], Path(message["manifest_path"]).parent, message["target"]
            package = str(folder.relative_to(ROOT))
            is_main = target["kind"] != ["test"] or target["name"] in ("it", folder.name)
            prefix = package if is_main else f"{package}/{target['name']}"
            long = list_tests(program, "--ignored")
            for test in list_tests(program):
                yield Job(
                    f"{prefix}::{test}",
                    [program, test, "--exact", "--include-ignored", "--nocapture"],
                    Lane.CPU if package in PURE else Lane.CLUSTER,
                    Format.LIBTEST,
                    folder,
                    {"CARGO_MANIFEST_DIR": str(folder), **({} if package in STORAGE else self._in_scratch)},
                    is_long=test in long and f"{prefix}::{test}" != PARITY,
                    missing=(self._no_python or self._no_node) if f"{prefix}::{test}" == PARITY else None,
                )


class CratePlan(Plan):
    """The Rust tests of one crate. Our crates are compiled incrementally, beside the artifacts of full runs."""

    def __init__(self, target: Path, scratch: Path, crate: Crate, *, is_all: bool) -> None:
        super().__init__(target, scratch, is_all=is_all)
        self._crate = crate

    def environment(self) -> dict[str, str]:
        # Without these, the few tests that need a package build it themselves.
        unbuilt = ("QUORATE_PYTHON", "QUORATE_NODE_PACKAGE")
        return {name: value for name, value in super().environment().items() if name not in unbuilt}

    def builds(self) -> Iterator[Job]:
        build = ["cargo", "build", "--locked", "--config=profile.dev.incremental=true"]
        for name in self._crate.workspace:
            settings = ("codegen-units=256", f"opt-level={int(name in COMPUTING)}")
            build += [f"--config=profile.dev.package.{name}.{setting}" for setting in settings]
        script = '"$@" --package quorate-server && ' if self._crate.starts_nodes else ""
        script += f'exec "$@" --package {self._crate.name} --tests --message-format=json-render-diagnostics > "$0"'
        yield Job("build: Rust", ["sh", "-c", script, self._messages, *build], format=Format.STEP, environment=WRAPPER)

    def packages(self) -> Iterator[Job]:
        yield from ()

    def tests(self) -> Iterator[Job]:
        yield self._clippy(f"--package={self._crate.name}")
        yield from (job for job in self._rust_tests() if job.name != PARITY)


def list_tests(program: str, *options: str) -> list[str]:
    lines = subprocess.check_output([program, "--list", "--format", "terse", *options], text=True).splitlines()
    return [line.removesuffix(": test") for line in lines if line.endswith(": test")]
