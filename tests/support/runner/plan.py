"""Which jobs there are, in the stages in which they run: checks, builds, packages, tests."""

import enum
import json
import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from builder import toolchains

from . import tools
from .job import REPORT, ROOT, Format, Job, Lane

# The Rust packages whose tests start no node, open no connection and don't wait for the disk.
PURE = (
    "control",
    "dynamo",
    "schema",
    "schema/reports",
    "server/admin/operations",
    "server/admin/import",
    "tests/sim",
    "tests/support/history",
)

# The crates that `tests/run -p` optimizes lightly. Unoptimized, their tests would take longer than their builds.
COMPUTING = ("quorate-dynamo", "quorate-history", "quorate-sim", "quorate-store")

# The Rust packages whose tests are about the disk.
STORAGE = ("server/store/journal", "server/store")

# The rows of the proof in the CI tier. The others are large, or repeat a fault of these rows or of tests/e2e.
CI_ROWS = ("power", "corruptions", "harms", "fallbacks", "forwards", "rolling-restart", "malformed")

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
    "tests/newcomer",
    "tests/proof/soak",
    "tests/repo/lint",
    "tests/support/runner",
)

# Those that have only long tests.
LONG_FOLDERS = ("tests/kubernetes/", "tests/models/", "tests/proof/soak/")

# Pytest files that download a framework's test suite when they are imported, so a marker can't make them long.
UPSTREAM_SUITES = "tests/adapters/test_*_suite.py"

# The long tests in these pytest files run many nodes each. Six files at once would make nodes miss their deadlines.
MANY_NODES = (
    "tests/e2e/faults/test_busy_counters.py",
    "tests/e2e/regions/",
    "tests/e2e/ring/test_large.py",
    "tests/e2e/ring/test_size_benchmark.py",
    "tests/proof/soak/test_soak.py",
)

# npm projects that test the Node package from outside, with dependencies of their own.
NODE_PROJECTS = ("tests/adapters/node", "examples/shop/typescript")

# It compares what the tests of all clients have recorded, so it runs after them.
PARITY = "tests/clients::parity::the_table_of_clients_is_what_they_are"

# These run a second time, with the code that local clusters and their tests use on macOS.
PORTABLE_PREFIX = "portable: "
PORTABLE = (
    "tests/e2e::cli::dev::nodes_are_added_killed_started_and_replaced_from_another_terminal",
    "tests/e2e::cli::dev::the_data_of_a_directory_is_there_in_the_next_run",
    "tests/e2e::cli::dev::a_copy_beside_its_original_gets_ports_of_its_own_and_keeps_them",
    "tests/e2e::cli::testkit::a_partition_separates_nodes_and_clients_until_it_is_healed",
    "tests/e2e::cli::testkit::nothing_is_left_when_it_is_killed_itself",
    "tests/e2e::faults::failures::a_frozen_node_costs_time_but_no_operation",
    "tests/e2e/http/test_feed_route.py",
)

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
# Its long tests compile the unoptimized build.
FIRST_BUILD = "tests/newcomer/test_first_build.py"
ALONE = (*ALONE_ROWS, FLEET, OUTAGES, "bench/peers, every row once", KUBERNETES, PACKAGES, FIRST_BUILD, PARITY)

OWN_WRAPPER = str(ROOT / "tests/support/rustc")
WRAPPER = {
    "RUSTC_WRAPPER": OWN_WRAPPER,
    # It passes calls on to the user's wrapper, which must not be itself.
    "QUORATE_RUSTC_WRAPPER": os.environ.get("RUSTC_WRAPPER", "").replace(OWN_WRAPPER, ""),
}

CARGO_TEST = ("cargo", "test", "--profile=ci", "--workspace", "--locked", "--no-fail-fast")


class Tier(enum.Enum):
    QUICK = "quick"
    CI = "ci"
    ALL = "all"


@dataclass(frozen=True)
class Crate:
    name: str
    # Whether its tests need the `quorate` binary.
    starts_nodes: bool
    # The names of all packages in the workspace.
    workspace: Sequence[str]


class Plan:
    def __init__(self, target: Path, scratch: Path, tier: Tier) -> None:
        """`scratch` is the run's temporary folder, which may be in memory."""
        self._in_scratch = {"TMPDIR": str(scratch)}
        self._target = target
        self._is_quick = tier is Tier.QUICK
        self._is_all = tier is Tier.ALL
        self._built = target / ("debug" if self._is_quick else "ci")
        self._messages = scratch / "cargo.json"
        self._python = target / "python/bin/python"
        self._no_python = toolchains.lacks_python()
        self._no_node = toolchains.lacks_node()

    def environment(self) -> dict[str, str]:
        """The variables through which tests find what was built."""
        variables = {
            "QUORATE_BINARY": str(self._built / "quorate"),
            "PATH": f"{os.environ['PATH']}{os.pathsep}{self._target / 'tools/bin'}",
            # The plugins of installed tools would add seconds to each start of pytest.
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            "PYTHON": os.environ.get("PYTHON", sys.executable),
        }
        if not self._is_quick:
            # The addon's macros write its types here while it is compiled.
            variables["NAPI_TYPE_DEF_TMP_FOLDER"] = str(self._target / "napi-types")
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
        build = ["cargo", "build", "--profile=ci", "--workspace", *targets.split()]
        yield replace(self._cargo(build), environment=WRAPPER)
        yield from self._sdks("tools", "--tools")
        if self._is_all:
            releases: list[str | Path] = ["tests/compat/build-releases", self._target / "releases"]
            yield Job("build: earlier releases", releases, format=Format.STEP)

    def packages(self) -> Iterator[Job]:
        yield from self._sdks("package", "--built", self._built)

    def tests(self) -> Iterator[Job]:
        """Every test, long or not. Without recorded durations they start in this order, the slow kinds first."""
        jobs = [*self._proof_rows(), *self._script_tests(), *self._compilations(), *self._rust_tests()]
        yield from jobs
        for name in PORTABLE:
            job = next(job for job in jobs if job.name == name)
            environment = {**job.environment, "_QUORATE_PORTABLE": "1"}
            yield replace(job, name=f"{PORTABLE_PREFIX}{name}", environment=environment)

    def _cargo(self, *commands: Sequence[str]) -> Job:
        """Runs Cargo commands in turn, and keeps their messages, which name the test executables."""
        options = ["--locked", "--message-format=json-render-diagnostics"]
        script = " && ".join(shlex.join([*command, *options]) for command in commands)
        return Job("build: Rust", ["sh", "-c", f'({script}) > "$0"', self._messages], format=Format.STEP)

    def _sdks(self, step: str, *options: str | Path) -> Iterator[Job]:
        if not self._no_python:
            quick = ["--quick"] if self._is_quick else []
            yield Job(f"build: Python {step}", ["tests/support/build-python", *quick, *options], format=Format.STEP)
        if not self._no_node:
            yield Job(f"build: Node {step}", ["tests/support/build-node", *options], format=Format.STEP)

    def _script_tests(self) -> Iterator[Job]:
        for job in (*self._pytest_files(), *self._node_files()):
            yield replace(job, environment=self._in_scratch)

    def _proof_rows(self) -> Iterator[Job]:
        program = self._built / "quorate-proof"
        times = float(os.environ["QUORATE_PROOF"])
        size = ["--seconds", str(max(5, round(20 * times))), "--calls", str(round(100_000 * times))]
        for row in subprocess.check_output([program, "--list"], text=True).split():
            command: list[str | Path] = [program, "--only", row, "--keep", self._target / "proof", *size]
            # At full size they use a real disk.
            place = {} if self._is_all else self._in_scratch
            yield Job(f"tests/proof row {row}", command, environment=place, is_long=row not in CI_ROWS)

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

    def _clippy(self, *selection: str) -> Job:
        clippy = ["cargo", "clippy", "--profile=ci", *selection, "--all-targets", "--locked", "--", "-D", "warnings"]
        return Job("lint: clippy", clippy, Lane.CARGO, environment=WRAPPER, missing=tools.lacks_clippy())

    def _compilations(self) -> Iterator[Job]:
        """Jobs that run the compiler. Those that generate code for the workspace a second time are long."""
        # With the failpoints, which the CI tier would otherwise never compile.
        yield self._clippy("--workspace", "--features=quorate-sim/bugs")
        # Without micromamba it compiles cargo-deny first.
        yield Job("lint: cargo-deny", ["tests/repo/deny"], Lane.CARGO, is_long=True)
        yield Job("doc tests", [*CARGO_TEST, "--doc"], Lane.CARGO, Format.LIBTEST)
        # For the simulator alone, its dependencies would be compiled again with fewer features.
        failpoints = [*CARGO_TEST, "--features", "quorate-sim/bugs", "--test", "failpoints"]
        yield Job("failpoints", failpoints, Lane.CARGO, Format.LIBTEST, is_long=True)
        for way, missing in (("pip", self._no_python), ("cargo", None), ("npm", self._no_node)):
            install = ["tests/clients/install", "--url", way]
            yield Job(f"install: {way} from a Git URL", install, Lane.CARGO, is_long=True, missing=missing)
        seconds = str(max(1, round(3 * float(os.environ["QUORATE_PROOF"]))))
        yield Job("tests/fuzz with libFuzzer", ["tests/fuzz/run", "--light", seconds], Lane.CPU, is_long=True)
        # These show that every row of the benchmarks runs. They measure nothing.
        no_valkey = None if shutil.which("micromamba") else "needs micromamba to install Valkey"
        features: list[str | Path] = ["bench/features", "--quick", "--build", self._built]
        missing = self._no_python or self._no_node or no_valkey
        yield Job("bench/features, every case once", features, is_long=True, missing=missing)
        # It compiles a workspace of its own first.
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

    def __init__(self, target: Path, scratch: Path, crate: Crate, tier: Tier) -> None:
        super().__init__(target, scratch, tier)
        self._crate = crate

    def environment(self) -> dict[str, str]:
        # Without these, the few tests that need a package build it themselves.
        unbuilt = ("QUORATE_PYTHON", "QUORATE_NODE_PACKAGE")
        return {name: value for name, value in super().environment().items() if name not in unbuilt}

    def builds(self) -> Iterator[Job]:
        build = ["cargo", "build", "--profile=ci", "--config=profile.ci.incremental=true"]
        for name in self._crate.workspace:
            settings = ("codegen-units=256", f"opt-level={int(name in COMPUTING)}")
            build += [f"--config=profile.ci.package.{name}.{setting}" for setting in settings]
        server = [[*build, "--bin=quorate"]] if self._crate.starts_nodes else []
        yield replace(self._cargo(*server, [*build, f"--package={self._crate.name}", "--tests"]), environment=WRAPPER)

    def packages(self) -> Iterator[Job]:
        yield from ()

    def tests(self) -> Iterator[Job]:
        yield self._clippy(f"--package={self._crate.name}")
        yield from (job for job in self._rust_tests() if job.name != PARITY)


def list_tests(program: str, *options: str) -> list[str]:
    lines = subprocess.check_output([program, "--list", "--format", "terse", *options], text=True).splitlines()
    return [line.removesuffix(": test") for line in lines if line.endswith(": test")]
