"""`quorate region`: output, exit codes, confirmation and waiting. Replication itself is tested elsewhere."""

import json
import re
import subprocess
import time
from collections.abc import Iterator
from typing import Any
from urllib.request import ProxyHandler, build_opener

import pytest
from cluster import ROOT, WAIT_SECONDS, Cluster, binary, free_port

Regions = tuple[Cluster, Cluster, Cluster]


def command(cluster: Cluster, line: str) -> list[str]:
    return [binary(), *line.split(), "--endpoints", cluster.endpoints, "--timeout", "30s"]


def run(cluster: Cluster, line: str, code: int = 0) -> str:
    """Returns standard output, followed by standard error if the command fails."""
    done = subprocess.run(
        command(cluster, line), input="", capture_output=True, text=True, timeout=WAIT_SECONDS, check=False
    )
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + (done.stderr if code else "")


def get(cluster: Cluster, path: str) -> str:
    with build_opener(ProxyHandler({})).open(cluster.nodes[0].url + path, timeout=WAIT_SECONDS) as response:
        return response.read().decode()


def names(report: dict[str, Any]) -> list[str]:
    return [region["name"] for region in report["regions"]]


@pytest.fixture
def regions(request: pytest.FixtureRequest) -> Iterator[Regions]:
    with Cluster(1) as eu, Cluster(1) as us, Cluster(getattr(request, "param", 1)) as ap:
        run(eu, f"region add us {us.endpoints} --this-region eu")
        run(us, f"region add ap quorate://{ap.endpoints}")
        yield eu, us, ap


def test_a_region_is_added_promoted_and_removed() -> None:
    with Cluster(1) as eu, Cluster(1) as us:
        assert "no regions" in run(eu, "region status")
        assert "\nquorate_region_" not in get(eu, "/metrics")
        run(eu, "kv put cart milk")
        assert "--this-region" in run(eu, f"region add us {us.endpoints}", 8)
        assert "must be empty" in run(us, f"region add eu {eu.endpoints} --this-region us", 8)
        assert "invalid endpoint" in run(eu, "region add us 127.0.0.1:port --this-region eu", 2)
        run(eu, f"region add us 127.0.0.1:{free_port()} --this-region eu", 6)
        for _ in range(2):
            assert "us is active" in run(eu, f"region add us {us.endpoints} --this-region eu")
            assert run(us, "kv get cart").strip() == "milk"
        report = json.loads(get(us, "/v1/regions"))
        assert (report["this_region"], report["primary"], names(report)) == ("us", "eu", ["eu", "us"])

        assert "promote another" in run(eu, "region remove us eu --yes", 8)
        assert '"uss"' in run(eu, "region remove us uss --yes", 8)
        assert "--yes" in run(eu, "region remove us", 2)
        for _ in range(2):
            assert run(eu, "region promote US") == "the primary is us\n"
        assert "removed eu" in run(eu, "region remove eu --yes")
        assert "was removed" in run(eu, "region status", 6)
        assert "us is the only region" in run(us, "region status")


@pytest.mark.long
def test_the_metrics_of_the_alerts_and_the_dashboard_show_a_lost_region(regions: Regions) -> None:
    eu, us, _ = regions
    us.nodes[0].kill()
    run(eu, "kv put cart milk")
    deadline = time.monotonic() + WAIT_SECONDS
    while True:
        found = re.findall(r'^quorate_region_(\w+)\{region="us"\} (\S+)', get(eu, "/metrics"), re.MULTILINE)
        series = {name: float(value) for name, value in found}
        if series.get("up") == 0 and min(series["queue_age_seconds"], series["sync_age_seconds"]) > 1:
            break
        assert time.monotonic() < deadline, series
        time.sleep(0.1)
    for file in ("prometheus/alerts.yml", "grafana/quorate.json"):
        assert set(re.findall(r"quorate_region_(\w+)", (ROOT / "deploy" / file).read_text())) <= series.keys()


@pytest.mark.long
def test_several_regions_are_removed_through_one_of_them(regions: Regions) -> None:
    eu, us, _ = regions
    assert "one at a time" in run(us, "region remove us ap --yes --no-wait", 2)
    run(us, "region remove us,ap AP --yes")
    assert names(json.loads(run(eu, "region status --output json"))) == ["eu"]


@pytest.mark.long
def test_a_lost_primary_is_reported_and_replaced(regions: Regions) -> None:
    eu, us, _ = regions
    assert "still responds" in run(us, "region remove eu --allow-data-loss --yes", 8)
    eu.nodes[0].kill()
    assert "unreachable" in run(us, "region status", 6)
    assert "us will become the primary" in run(us, "region remove eu --allow-data-loss", 2)
    report = json.loads(run(us, "region remove eu --allow-data-loss --yes --output json"))
    assert (report["primary"], report["change"], names(report)) == ("us", None, ["us", "ap"])


@pytest.mark.long
@pytest.mark.parametrize("is_canceled", [False, True])
@pytest.mark.parametrize("regions", [2], indirect=True)
def test_waiting_survives_a_restart_and_reports_the_outcome(regions: Regions, *, is_canceled: bool) -> None:
    eu, us, ap = regions
    # The removal waits until a majority in every remaining region has the key.
    ap.nodes[0].kill()
    run(us, "kv put key v")
    assert "next: quorate region status" in run(eu, "region remove us --yes --no-wait")
    assert "the change continues" in run(eu, "region remove us --yes --wait-timeout 100ms", 6)
    line = "region remove us --yes --wait-timeout 100s"
    with subprocess.Popen(command(eu, line), stderr=subprocess.PIPE, text=True) as waiting:
        assert waiting.stderr
        assert waiting.stderr.readline().startswith("us is ")
        eu.nodes[0].start()
        eu.nodes[0].wait()
        if is_canceled:
            run(eu, f"region add us {us.endpoints}")
        else:
            ap.nodes[0].start()
        _, errors = waiting.communicate()
    assert (waiting.returncode, "canceled" in errors) == (8 if is_canceled else 0, is_canceled), errors
