"""The runner counts honestly: failures stay failures, skips are not passes, and nothing outlives its job."""

import os
import resource
import sys
import time
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from runner import tools
from runner.job import REPORT, ROOT, Format, Job, Lane, Outcome
from runner.main import main, memory_folder
from runner.plan import PARITY, Plan
from runner.pool import Pool
from runner.quick import QuickPlan, listed
from runner.report import Report, durations, load
from runner.selection import Part, find_crate, select

SLOTS = {Lane.CLUSTER: 2, Lane.CPU: 1, Lane.CARGO: 1}


def run(folder, *jobs, timeout=120):
    return list(Pool(folder, SLOTS, timeout).run(jobs))


def shell(script, format=Format.EXIT_CODE, **options):
    return Job("job", ["sh", "-c", script], format=format, **options)


def outcomes(finished):
    return [result.outcome.value for one in finished for result in one.results]


def is_running(pid):
    try:
        return bool(Path(f"/proc/{pid}/cmdline").read_bytes())
    except FileNotFoundError, ProcessLookupError:
        return False


def wait_until_gone(pid):
    deadline = time.monotonic() + 120
    while is_running(pid):
        assert time.monotonic() < deadline, f"{pid} is still running"
        time.sleep(0.01)


@pytest.mark.parametrize(
    ("script", "format", "expected"),
    [
        ("true", Format.EXIT_CODE, ["passed"]),
        ("true", Format.STEP, []),
        ("false", Format.STEP, ["failed"]),
        ("kill -9 $$", Format.EXIT_CODE, ["failed"]),
        ("echo 'SKIPPED: no tool'", Format.EXIT_CODE, ["skipped"]),
        ("echo 'SKIPPED: no tool'; false", Format.EXIT_CODE, ["failed"]),
        ("echo 'test result: ok. 1 passed; 0 failed'", Format.LIBTEST, ["passed"]),
        ("echo 'test result: ok. 1 passed; 0 failed'; false", Format.LIBTEST, ["failed"]),
        ("echo 'test result: ok. 0 passed; 0 failed; 9 filtered out'", Format.LIBTEST, ["failed"]),
        ("echo 'it printed test result: ok. 1 passed'", Format.LIBTEST, ["failed"]),
        (r"printf '\377\376\ntest result: ok. 1 passed;\n'", Format.LIBTEST, ["passed"]),
        ("true", Format.JUNIT, ["failed"]),
        (f"echo '<a/>' > {REPORT}", Format.JUNIT, ["failed"]),
        (f"echo '<a/>' > {REPORT}; exit 5", Format.JUNIT, ["failed"]),
        (f"echo '<a/>' > {REPORT}; exit 5", Format.JUNIT_DESELECTING, []),
        (f"echo '<a><testcase/>' > {REPORT}", Format.JUNIT, ["failed"]),
        (f"echo '<a><testcase/></a>' > {REPORT}; false", Format.JUNIT, ["passed", "failed"]),
    ],
)
def test_only_what_ran_and_succeeded_is_passed(tmp_path, script, format, expected):
    assert outcomes(run(tmp_path, shell(script, format))) == expected


def test_pytest_results_are_counted_one_by_one(tmp_path):
    file = tmp_path / "test_sample.py"
    file.write_text("import pytest\ndef test_a(): pass\ndef test_b(): pytest.skip('no tool')\ndef test_c(): assert 0\n")
    command = [sys.executable, "-m", "pytest", f"--junitxml={REPORT}", file]
    [finished] = run(tmp_path, Job("sample", command, format=Format.JUNIT, folder=tmp_path))
    assert [(result.test, result.outcome.value, result.reason) for result in finished.results] == [
        ("sample::test_a", "passed", ""),
        ("sample::test_b", "skipped", "no tool"),
        ("sample::test_c", "failed", ""),
    ]


def test_a_job_that_would_pass_on_a_second_try_fails_and_says_how_to_reproduce_it(tmp_path):
    flaky = Job("it's flaky", ["sh", "-c", "echo >> runs; test $(wc -l < runs) -gt 1"], folder=tmp_path)
    report = Report("tests/run --all")
    for finished in run(tmp_path, flaky, shell("true"), shell("false", missing="no browser"), Job("gone", ["/gone"])):
        report.add(finished)
    assert (tmp_path / "runs").read_text() == "\n"
    summary = report.summary("")
    assert summary.splitlines()[-1] == "1 passed, 2 failed, 1 skipped"
    assert "skipped: job: no browser" in summary
    assert """reproduce: tests/run --all 'it'"'"'s flaky'""" in summary


def test_a_job_past_its_timeout_fails_and_the_others_still_run(tmp_path):
    hang, after = shell("exec sleep 600", lane=Lane.CARGO), shell("true", missing="-", lane=Lane.CARGO)
    finished = run(tmp_path, hang, after, timeout=0.1)
    assert outcomes(finished) == ["failed", "skipped"]
    assert "killed after" in finished[0].results[0].reason


def test_the_timeout_of_a_low_priority_job_starts_after_the_cluster_jobs(tmp_path):
    hang = "exec sleep 600"
    finished = run(tmp_path, shell(hang, lane=Lane.CARGO), *[shell(hang)] * 3, timeout=0.1)
    assert [one.job.lane for one in finished] == [Lane.CLUSTER] * 3 + [Lane.CARGO]


def test_a_job_can_take_several_slots(tmp_path):
    wide = shell("sleep 0.2; touch done", folder=tmp_path, slots=2)
    assert outcomes(run(tmp_path, wide, shell("test -e done", folder=tmp_path))) == ["passed", "passed"]


def test_processes_that_a_job_leaves_behind_are_killed(tmp_path):
    [finished] = run(tmp_path, shell("sleep 600 & echo $!"))
    wait_until_gone(int(finished.output))


def test_an_interrupted_run_kills_its_jobs(tmp_path):
    hang = shell("echo $$ > new; mv new pid; exec sleep 600", folder=tmp_path)
    running = Pool(tmp_path, SLOTS, 120).run([hang, shell("until test -e pid; do sleep 0.01; done", folder=tmp_path)])
    next(running)
    running.close()
    wait_until_gone(int((tmp_path / "pid").read_text()))


def test_a_lane_runs_as_many_jobs_at_once_as_it_has_slots(tmp_path):
    alone = shell("mkdir lock && sleep 0.05 && rmdir lock", lane=Lane.CARGO, folder=tmp_path)
    meet = [shell(f"touch {a}; until test -e {b}; do sleep 0.01; done", folder=tmp_path) for a, b in ("xy", "yx")]
    assert outcomes(run(tmp_path, alone, alone, alone, *meet)) == ["passed"] * 5


def test_durations_are_kept_and_a_damaged_record_is_ignored(tmp_path):
    file = tmp_path / "ci.json"
    file.write_text('{"job": ')
    assert durations(file) == {}
    report = Report("tests/run")
    report.add(*run(tmp_path, shell("sleep 0.1")))
    report.save(file, "first")
    Report("tests/run").save(file, "second")
    assert load(file)["job"]["commit"] == "first"
    assert durations(file)["job"] >= 0.1
    assert report.results(Outcome.PASSED)


def test_the_table_of_clients_is_selected_with_the_scenarios_that_it_needs():
    jobs = [Job(name, []) for name in (PARITY, "sdk-python/tests/test_scenarios.py", "other")]
    assert select(jobs, [PARITY]) == jobs[:2]
    assert select(jobs, ["other"]) == jobs[2:]


def test_the_quick_tier_has_exactly_the_listed_jobs():
    jobs = [Job("a::one", []), Job("a::long", [], is_long=True), Job("b", ["pytest"], format=Format.JUNIT_DESELECTING)]
    single, matched = listed(["b -k 'x or y' QUORATE_PROOF=2", "a::*"], jobs)
    assert (single.command, single.environment) == (["pytest", "-k", "x or y"], {"QUORATE_PROOF": "2"})
    assert single.format is Format.JUNIT, "selecting no test is a failure"
    assert matched == jobs[0]
    with pytest.raises(SystemExit, match="a::renamed, which matches no job"):
        list(listed(["a::renamed"], jobs))


def test_the_two_steps_of_the_gate_run_each_job_once(monkeypatch, capsys, tmp_path):
    monkeypatch.setenv("CARGO_TARGET_DIR", str(tmp_path))
    monkeypatch.setattr("signal.signal", lambda *_: None)
    jobs = [Job(name, []) for name in ("dynamo::merges", "sdk-node/test/scenarios.test.ts", "other")]
    for stage, planned in (("checks", []), ("builds", []), ("packages", []), ("tests", jobs)):
        monkeypatch.setattr(Plan, stage, lambda _, planned=planned: planned)
    printed = []
    for step in ("only", "skip"):
        with patch.dict(os.environ):
            assert main(["--ci", "--list", f"--quick={step}"]) == 0
        printed.append(capsys.readouterr().out.split())
    assert printed == [["dynamo::merges"], ["other", "sdk-node/test/scenarios.test.ts"]]


def test_the_runner_needs_nothing_that_python_lacks_on_macos(monkeypatch, capsys, tmp_path):
    limits = []
    monkeypatch.delattr(os, "sched_getaffinity")
    monkeypatch.delattr(os, "waitid")
    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, resource.RLIM_INFINITY))
    monkeypatch.setattr(resource, "setrlimit", lambda _, limit: limits.append(limit))
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.setenv("CARGO_TARGET_DIR", str(tmp_path))
    for stage, jobs in (("builds", []), ("packages", []), ("tests", [shell("true")])):
        monkeypatch.setattr(QuickPlan, stage, lambda _, jobs=jobs: jobs)
    with patch.dict(os.environ):
        assert main([]) == 0
    assert limits == [(10_240, resource.RLIM_INFINITY)]
    printed = capsys.readouterr().out
    assert "tests/run --ci" in printed
    assert printed.endswith("1 passed, 0 failed, 0 skipped\n")


def test_a_build_shows_its_progress_while_it_runs(monkeypatch, capsys, tmp_path):
    monkeypatch.setattr("runner.report.PROGRESS_SECONDS", 0)
    build = shell("echo Compiling; until test -e shown; do sleep 0.01; done", Format.STEP, folder=tmp_path)

    def poll(running, waiting):
        Report("").show_progress(running, waiting)
        if "job  Compiling" in capsys.readouterr().err:
            (tmp_path / "shown").touch()

    assert outcomes(Pool(tmp_path, SLOTS, 120).run([build], poll)) == []


def test_each_job_is_in_one_part_and_the_table_of_clients_with_its_scenarios():
    together = [PARITY, *(f"scenarios {at}" for at in range(9))]
    names = [*together, *map(str, range(100))]
    parts = [[job.name for job in Part.parse(f"{at}/4").of(Job(name, []) for name in names)] for at in (1, 2, 3, 4)]
    assert sorted(name for part in parts for name in part) == sorted(names)
    assert all(parts)
    assert any(set(together) <= set(part) for part in parts)


@pytest.mark.parametrize("part", ["0/4", "5/4", "2", "1/0"])
def test_a_bad_part_is_refused(capsys, part):
    with pytest.raises(SystemExit):
        main(["--part", part])
    assert "is not a part" in capsys.readouterr().err


def test_a_crate_is_found_by_name_or_folder():
    folders = {"quorate-node": "server/node", "quorate-server": "server/cli"}
    packages = [
        {"name": name, "manifest_path": ROOT / folder / "Cargo.toml", "dependencies": []}
        for name, folder in folders.items()
    ]
    assert {find_crate(name, packages).name for name in ("node", "quorate_node", "server/node/")} == {"quorate-node"}
    assert find_crate("other", packages) is None


def test_tools_that_cannot_be_installed_fail_with_the_command_that_installs_them(monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    tools.install({"sh": "dash"})
    with pytest.raises(tools.InstallError, match=r"sudo apt-get install --yes --no-install-recommends absent$"):
        tools.install({"sh": "dash", "no-such-program": "absent"})


@pytest.mark.parametrize(("version", "is_enough"), [("1.19.8", False), ("1.27.0", True), ("1.100.1", True)])
def test_a_toolchain_that_is_too_old_counts_as_missing(monkeypatch, tmp_path, version, is_enough):
    (tmp_path / "go").write_text(f"#!/bin/sh\necho go version go{version} linux/amd64\n")
    (tmp_path / "go").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(tools.InstallError, match="Node 26") as raised:
        tools.require_toolchains()
    assert ("https://go.dev" not in str(raised.value)) == is_enough


@pytest.mark.parametrize(
    ("free", "flags", "chosen", "is_used"),
    [(3 << 30, 0, "", True), (64 << 20, 0, "", False), (3 << 30, os.ST_NOEXEC, "", False), (3 << 30, 0, "/x", False)],
)
def test_data_is_in_memory_only_where_that_is_large_and_allows_programs(monkeypatch, free, flags, chosen, is_used):
    monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(f_bavail=free, f_frsize=1, f_flag=flags))
    monkeypatch.setenv("TMPDIR", chosen)
    assert memory_folder(".") == ("." if is_used else None)
    assert memory_folder("/no/such/folder") is None


@pytest.mark.parametrize("scale", ["0", "-1", "many", "nan"])
def test_a_bad_scale_is_refused(monkeypatch, capsys, scale):
    monkeypatch.setenv("QUORATE_PROOF", scale)
    with pytest.raises(SystemExit):
        main([])
    assert "positive number" in capsys.readouterr().err
