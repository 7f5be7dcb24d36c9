"""The command line of `tests/run`, and the order of a run."""

import argparse
import json
import math
import os
import resource
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

from . import tools
from .job import ROOT, Job, Lane, Outcome
from .plan import ALONE, PORTABLE_PREFIX, CratePlan, Plan, Tier
from .pool import Finished, Pool
from .quick import QuickPlan, is_listed_whole
from .report import Report, commit, durations
from .selection import Part, find_crate, select

# The scale of sizes and repetitions in the quick and CI tiers. `--all` runs at 1.
DEFAULT_SCALE = 0.1

# Cluster tests mostly wait, so several share a core.
CLUSTER_JOBS_PER_CORE = 3

# Several times what concurrent tests keep in their temporary folders.
MEMORY_BYTES_MIN = 3 << 30

# Tests detect their own hangs sooner. This ends what they miss, and leaves room for a cold build on a slow machine.
JOB_TIMEOUT_SECONDS = 1800

# The long tier builds the earlier releases beside the workspace, and then the optimized packages.
LONG_JOB_TIMEOUT_SECONDS = 3600

# macOS reports no hard limit on open files, but may refuse a soft limit above its OPEN_MAX.
OPEN_MAX = 10_240

OTHER_TIERS = "This was the quick tier. tests/run --ci runs the full suite, optimized, and --all adds the long tests."


def main(arguments: Sequence[str]) -> int:
    options = parse(arguments)
    # A thousand connections need more descriptors than most shells allow by default.
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (OPEN_MAX if limit == resource.RLIM_INFINITY else limit, limit))
    # An exception lets the pool kill its jobs.
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda number, _frame: sys.exit(128 + number))
    # Debian has mkfs, tc and haproxy there, but puts these folders only on root's PATH.
    os.environ["PATH"] = os.pathsep.join([os.environ["PATH"], "/usr/sbin", "/sbin"])
    try:
        if options.all and not options.list:
            tools.require_toolchains()
            tools.install(tools.ALL)
        else:
            tools.check_toolchains()
        with tempfile.TemporaryDirectory(prefix="quorate-", dir=memory_folder()) as scratch:
            return run(options, Path(scratch))
    except tools.InstallError as error:
        print(f"tests/run: {error}", file=sys.stderr)
        return 1


def memory_folder(folder: str = "/dev/shm") -> str | None:
    """A large tmpfs for the nodes' data, unless the user has chosen TMPDIR. On a shared disk, concurrent tests delay
    each other's flushes until nodes report a slow disk and route around it."""
    if os.environ.get("TMPDIR") or not os.access(folder, os.W_OK):
        return None
    found = os.statvfs(folder)
    return folder if found.f_bavail * found.f_frsize >= MEMORY_BYTES_MIN and not found.f_flag & os.ST_NOEXEC else None


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="tests/run",
        description="Builds and runs the tests: by default the quick tier, which reuses the build of `cargo run`.",
        epilog=f"QUORATE_PROOF scales sizes and repetitions: {DEFAULT_SCALE} by default, 1 with --all.",
    )
    parser.add_argument("words", nargs="*", metavar="WORD", help="run only the jobs whose name contains one of these")
    parser.add_argument("--ci", action="store_true", help="test every feature, on an optimized build")
    parser.add_argument("--all", action="store_true", help="add the long tests; implies --ci, --install and --lint")
    parser.add_argument("--lint", action="store_true", help="add the formatters, linters and type checkers")
    parser.add_argument("-p", "--package", metavar="CRATE", help="build and test only this crate, incrementally")
    parser.add_argument("--part", type=Part.parse, default=Part(), metavar="K/N", help="run one of N shares of jobs")
    parser.add_argument("--quick", choices=("only", "skip"), help="with --ci: run or omit the jobs of the quick tier")
    parser.add_argument("--install", action="store_true", help="install missing system packages, or fail")
    parser.add_argument("--list", action="store_true", help="build, and print the names of the jobs")
    options = parser.parse_intermixed_args(arguments)
    if options.quick and not options.ci:
        parser.error("--quick needs --ci")
    try:
        options.scale = float(os.environ.get("QUORATE_PROOF") or (1 if options.all else DEFAULT_SCALE))
    except ValueError:
        options.scale = math.nan
    if not 0 < options.scale < math.inf:
        parser.error("QUORATE_PROOF must be a positive number")
    return options


def run(options: argparse.Namespace, scratch: Path) -> int:
    tier = Tier.ALL if options.all else Tier.CI if options.ci or options.package else Tier.QUICK
    command = f"tests/run --{tier.value}" if options.all or options.ci else "tests/run"
    command += f" -p {options.package}" if options.package else ""
    report = Report(f"QUORATE_PROOF={options.scale:g} {command}" if os.environ.get("QUORATE_PROOF") else command)
    metadata = ["cargo", "metadata", "--format-version", "1", "--no-deps", "--locked"]
    workspace, revision = json.loads(subprocess.check_output(metadata, cwd=ROOT)), commit()
    target = Path(workspace["target_directory"])
    records = target / "tests" / f"{tier.value}.json"
    if not options.package:
        plan = (QuickPlan if tier is Tier.QUICK else Plan)(target, scratch, tier)
    elif crate := find_crate(options.package, workspace["packages"]):
        plan = CratePlan(target, scratch, crate, tier)
    else:
        names = ", ".join(sorted(package["name"] for package in workspace["packages"]))
        print(f"tests/run: there is no crate {options.package}; use one of {names}", file=sys.stderr)
        return 2
    os.environ.update(plan.environment(), QUORATE_PROOF=f"{options.scale:g}", CARGO_TERM_COLOR="never")
    os.environ["QUORATE_CONFORMANCE"] = str(scratch / "conformance")
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    slots = {Lane.CLUSTER: CLUSTER_JOBS_PER_CORE * cores, Lane.CPU: cores, Lane.CARGO: 1}
    timeout_seconds = LONG_JOB_TIMEOUT_SECONDS if options.all else JOB_TIMEOUT_SECONDS
    pool = Pool(scratch, slots, timeout_seconds * max(1.0, options.scale))

    def stage(jobs: Iterable[Job]) -> list[Finished]:
        finished = []
        with closing(pool.run(list(jobs), report.show_progress)) as running:
            for one in running:
                report.add(one)
                finished.append(one)
        return finished

    def chosen(jobs: Iterable[Job]) -> list[Job]:
        lints = options.lint or options.all or options.words
        part: Part = options.part
        selected = (job for job in select(jobs, options.words) if lints or not job.name.startswith("lint: "))
        return part.of(job for job in selected if options.quick in (None, "only" if is_listed_whole(job) else "skip"))

    checks, builds, packages = chosen(plan.checks()), list(plan.builds()), list(plan.packages())
    print("building", file=sys.stderr, flush=True)
    if options.install and not options.list and tools.missing_packages(tools.CI_TIER):
        # The build needs none of these packages, so it need not wait for them. The linters do.
        with ThreadPoolExecutor(1) as installer:
            installed = installer.submit(tools.install, tools.CI_TIER)
            built = stage(builds)
            installed.result()
        packages_and_checks = [*packages, *checks]
    else:
        built = [one for one in stage(builds if options.list else [*checks, *builds]) if one.job in builds]
        packages_and_checks = packages
    note = "no test ran, because a build failed"
    if not any(one.has_failed for one in built):
        built = [one for one in stage(packages_and_checks) if one.job in packages]
    if not any(one.has_failed for one in built):
        matching = chosen(plan.tests())
        jobs = [job for job in matching if options.all or not job.is_long]
        if options.list:
            print(*sorted(job.name for job in [*checks, *jobs]), sep="\n")
            return 0
        left = len(matching) - len(jobs)
        note = f"tests/run --all adds {left} long jobs, pytest's long tests, and full sizes" if left else ""
        if tier is Tier.QUICK:
            note = OTHER_TIERS
        if not jobs and not checks and not any(job.name in options.words for job in [*builds, *packages]):
            print(f"tests/run: no job of this tier matches {' or '.join(options.words)}. {note}", file=sys.stderr)
            return 2
        print(f"running {len(jobs)} jobs", flush=True)
        # The longest first, so that none of them is left to run alone at the end.
        recorded = durations(records)
        jobs.sort(key=lambda job: -recorded.get(job.name, math.inf))
        try:
            # Portable jobs reserve ports in a way that the others do not see.
            portable = [job for job in jobs if job.name.startswith(PORTABLE_PREFIX)]
            stage(job for job in jobs if job.name not in ALONE and job not in portable)
            stage(portable)
            for name in ALONE:
                stage(job for job in jobs if job.name == name)
        finally:
            report.save(records, revision)
    summary = report.summary(note)
    print(summary, flush=True)
    if not (options.words or options.package or options.list):
        name = f"{records.stem}-{options.part.number}-of-{options.part.count}.txt"
        (records.parent / revision).mkdir(parents=True, exist_ok=True)
        # Appended, so that a later pass does not hide a failure.
        with (records.parent / revision / name).open("a") as file:
            print(f"{summary}\nscale {options.scale:g}", file=file)
    return 1 if report.results(Outcome.FAILED) else 0
