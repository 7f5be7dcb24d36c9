"""Tests how `bench/figures` saves, resumes and publishes, with stand-ins for the server and the benchmarks."""

import json
import re
import runpy
import sys
from pathlib import Path

import pytest

FIGURES = runpy.run_path(str(Path(__file__).with_name("figures")))["main"].__globals__
pages = FIGURES["figure_pages"]

# Histogram buckets.
ONE_MS, TWO_MS, ONE_SECOND = 1780, 1908, 3054

SCALE = {
    "origin": {"build": "quorate (aaaa)", "machine": "2 CPUs"},
    "command": "simulate 10",
    "output": "".join(f"| {number} | 1234567 | 0.0036 % |\n\n" for number in range(5)),
}


def server(path, version):
    path.write_text(f"#!/bin/sh\necho 'quorate {version}'\n")
    path.chmod(0o755)
    return str(path)


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Runs the command, and returns the outputs that it publishes. Each section prints something new every time."""
    published = []
    monkeypatch.setenv("QUORATE_BINARY", server(tmp_path / "quorate", "0.3.0 (aaaa)"))
    monkeypatch.setitem(FIGURES, "RESULTS", tmp_path / "results")
    monkeypatch.setitem(FIGURES, "SECTIONS", {"one": "date +%s%N", "two": "date +%s%N"})
    monkeypatch.setattr("programs.IN_MEMORY", ())
    monkeypatch.setattr(pages, "write", lambda results, _: published.append(results))

    def run(*arguments):
        monkeypatch.setattr(sys, "argv", ["figures", *arguments])
        FIGURES["main"]()
        return {name: result["output"] for name, result in published.pop().items()}

    return run


def test_only_named_or_changed_sections_are_measured_again(run):
    first = run()
    assert run() == run("--write") == first
    second = run("two")
    assert second["one"] == first["one"] and second["two"] != first["two"]
    FIGURES["SECTIONS"]["one"] = "echo changed"
    assert run() == second | {"one": "changed\n"}


def test_a_failed_section_stops_publication_but_not_the_other_sections(run):
    FIGURES["SECTIONS"]["one"] = "false"
    with pytest.raises(SystemExit, match="failed: one"):
        run()
    assert list(FIGURES["saved"]()) == ["two"]
    with pytest.raises(SystemExit, match="1"):
        run("--write")


def test_the_comparison_with_cassandra_and_the_other_sections_do_not_wait_for_each_other(run, monkeypatch):
    alone = []
    monkeypatch.setattr(pages, "write_memory", lambda result, _: alone.append(result["output"]))
    monkeypatch.setattr(pages, "body", lambda *_: "")
    FIGURES["SECTIONS"]["memory"] = "echo measured"
    with pytest.raises(SystemExit, match="0"):
        run("memory")
    assert alone == ["measured\n"]
    (FIGURES["RESULTS"] / "memory.json").unlink()
    written = []
    monkeypatch.setattr(pages, "write", lambda results, _: written.extend(results))
    with pytest.raises(SystemExit, match="0"):
        run("one", "two")
    assert sorted(written) == ["one", "two"] and len(alone) == 1


@pytest.mark.parametrize(
    ("version", "reason"), [("0.3.0 (bbbb)", "commit aaaa"), ("0.3.0 (aaaa) ", "SHA-256"), ("0.3.0", "debug build")]
)
def test_another_build_is_refused(run, tmp_path, version, reason):
    run()
    server(tmp_path / "quorate", version)
    with pytest.raises(SystemExit, match=reason):
        run("two")


def test_a_result_from_another_machine_is_refused(run, tmp_path):
    run()
    file = tmp_path / "results/two.json"
    file.write_text(file.read_text().replace('"host": "', '"host": "other-'))
    for arguments in ([], ["--write"]):
        with pytest.raises(SystemExit, match="host other-"):
            run(*arguments)


@pytest.mark.parametrize("command", ["bench/peers/ycsb --help", "quorate-scale 10 10"])
def test_compiled_programs_must_have_the_commit_of_the_server(run, capsys, command):
    FIGURES["SECTIONS"]["one"] = command
    with pytest.raises(SystemExit, match="failed: one"):
        run()
    assert "differs from aaaa" in capsys.readouterr().err


def test_the_build_is_named_by_its_version(run):
    FIGURES["SECTIONS"]["one"] = "echo $QUORATE_BINARY"
    assert run()["one"] == "quorate 0.3.0 (aaaa)\n"


def test_only_the_text_between_markers_is_replaced():
    page = "before\n<!-- figures: a -->\n\nold\n\n<!-- end -->\nafter\n"
    assert pages.fill(page * 2, {"a": r"new \1"}) == page.replace("old", r"new \1") * 2
    with pytest.raises(SystemExit, match="has no end"):
        pages.fill("<!-- figures: a -->\nprose\n" + page, {"a": "new"})


def test_every_table_of_the_scaling_report_is_generated_and_labelled():
    name = "tests/sim/scale/README.md"
    assert name in pages.PAGES and "scale" in FIGURES["SECTIONS"]
    page = pages.fill((Path(__file__).parents[1] / name).read_text(), pages.scale(SCALE))
    assert "simulate 10\n```\n\n* Build: quorate (aaaa)\n* Machine: 2 CPUs\n" in page
    rows = re.findall(r"^\|.*\| \d.*", page, re.MULTILINE)
    assert rows == [f"| {number} | 1,234,567 | 0.0036 % |" for number in range(5)]
    assert ".svg" not in page
    with pytest.raises(ValueError, match="shorter"):
        pages.scale(SCALE | {"output": "| one table |\n"})


def test_a_verdict_needs_every_round():
    assert pages.verdict([0.8, 0.9, 0.95]).startswith("**slower**, 0.90")
    assert pages.verdict([0.8, 1.4, 2.1]).startswith("mixed, 1.40")


def section(ycsb, systems, omitted=None):
    def of_systems(found):
        return {system: found[system] for system in systems.split()}

    cases = {case: of_systems(found) for case, found in ycsb.data["cases"].items() if case != omitted}
    data = ycsb.data | {"systems": of_systems(ycsb.data["systems"]), "cases": cases}
    return {"origin": {"build": "", "machine": ""}, "command": "", "output": json.dumps(data)}


def test_the_headline_and_the_chart_show_losses_and_the_worst_node(tmp_path):
    ycsb = pages.Results(None)
    ycsb.data["machine"] = {"cpus": 2}
    faults = [f"{kind} A {node}" for kind in ("kill", "freeze") for node in "123"]
    for system, rate in {"quorate": 100, "valkey": 400, "etcd": 90, "cassandra": 50}.items():
        ycsb.data["systems"][system] = {"version": "v=1.2"}
        for case in (*pages.THROUGHPUT, "latency A", *faults):
            bucket = {("quorate", "freeze A 2"): TWO_MS, ("etcd", "kill A 1"): ONE_SECOND}.get((system, case), ONE_MS)
            tally = {"operations": rate, "elapsed_ns": 1e9, "in_flight": 64, "rate": 3200, "invalid": 0}
            tally |= {"buckets": [[bucket, 32_000]], "errors": 7 * (bucket == TWO_MS)}
            ycsb.add(case, system, 0, tally | {"write_buckets": [], "write_errors": 0})
    blocks = "headline", "memory"
    for name in (*pages.PAGES, pages.CHART):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("".join(f"<!-- figures: {it} -->\n<!-- end -->\n" for it in blocks))
    result, memory = section(ycsb, "quorate valkey etcd"), section(ycsb, "quorate cassandra", omitted="throughput E")
    results = {"ycsb": result, "failures": result, "slow-flushes": result, "scale": SCALE}
    # Neither may undo the other.
    pages.write_memory(memory, tmp_path)
    pages.write(results, tmp_path)
    written = (tmp_path / pages.RESULTS_PAGE).read_text()
    pages.write_memory(memory, tmp_path)

    readme, chart = ((tmp_path / name).read_text() for name in ("README.md", pages.CHART))
    assert "| Valkey 1.2 | **slower**, 0.25" in readme and "| etcd 1.2 | **faster**, 1.11" in readme
    assert (tmp_path / pages.RESULTS_PAGE).read_text() == written
    assert "Other store: Cassandra 1.2" in written and "| 2.00 (2.00) |" in written and "**slower**" in written
    assert "2.0 ms on Quorate (7 operations failed), 1.0 ms on Valkey and 1,000 ms on etcd" in readme
    assert chart.count(">2.0*<") == chart.count(">1,000<") == 1
    assert chart.index("killed, worst") < chart.index(">1,000<") < chart.index("frozen, best")
    assert "Cassandra" not in chart
