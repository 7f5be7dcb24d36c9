"""The files for monitoring against what they are made for: nodes with TLS and users, under a little load, and a real Prometheus that scrapes
them every second with the example's configuration and the alerts.

    QUORATE_BINARY=target/debug/quorate python3 -m pytest -q tests/e2e/monitoring

The alerts are those that are shipped, except that they fire after a second. Their causes are made one after the other.

Tests that need `prometheus`, `promtool` or a C compiler are skipped without them."""

from __future__ import annotations

import json
import math
import os
import re
import shutil
import socket
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

import pytest
from cluster import ROOT, Cluster, binary, free_port, slow_disk

PROMETHEUS = ROOT / "deploy/prometheus"
ALERTS = (PROMETHEUS / "alerts.yml").read_text()
DASHBOARD = (ROOT / "deploy/grafana/quorate.json").read_text()
PAGE = (ROOT / "docs/reference/metrics.md").read_text()

# One more than a key has owners: only a node that is no owner keeps hints.
NODES = ("n1", "n2", "n3", "n4")

# More than anything here takes on a busy machine.
WAIT_SECONDS = 120
# Testing the alert rules takes many CPU seconds, on cores that other jobs share.
RUN_SECONDS = 400

# Panels that are empty in a healthy cluster.
NEED_A_CAUSE = {
    "Alerts": "no alert fires before a node is down",
}

# Few, so that a test can open more.
CONNECTIONS_MAX = 100

# Alerts whose cause no test makes.
WITHOUT_A_CAUSE = {
    "QuorateBackupOld": "it takes 36 hours; tests/e2e/backup checks its metric",
    "QuorateBackupDamaged": "it needs backups; tests/e2e/backup checks its metric",
    "QuorateNodeMissing": "it needs service discovery; QuorateNodesCutOff uses the same metrics",
    "QuorateUpgradeUnfinished": "it needs a ring of an older version; tests/compat checks its metric",
    "QuorateAutopilotBlocked": "the autopilot is off here; tests/e2e/ring/autopilot.rs checks its metric",
    "QuorateReapingWaiting": "several causes of other alerts make it fire; tests/e2e/cli/reaping.rs checks its metric",
    "QuorateRegionUnreachable": "it needs regions; tests/e2e/regions checks its metric",
    "QuorateRegionLagging": "it needs regions; tests/e2e/regions checks its metric",
    "QuorateRegionSyncOld": "it needs regions; tests/e2e/regions checks its metric",
    "QuorateClockOffset": "it needs a wrong clock; tests/e2e/faults/test_clocks.py checks its metric",
    "QuorateScrubOld": "it takes hours; tests/e2e/faults/test_scrub.py checks its metrics",
    "QuoratePanics": "it needs a bug, and none is known",
}

# These judge the machine that runs the test.
ABOUT_SPEED = {"QuorateOperationsSlow", "QuorateDiskSlow"}


def program(name: str, package: str = "prometheus") -> str:
    found = shutil.which(name)
    if not found:
        pytest.skip(f"{name} is not installed (Debian: apt-get install {package})")
    return found


def run(*command: str, **environment: str) -> subprocess.CompletedProcess[str]:
    environment = os.environ | environment
    return subprocess.run(command, check=False, env=environment, capture_output=True, text=True, timeout=RUN_SECONDS)


def quorate(*arguments: str, **environment: str) -> str:
    if "QUORATE_ENDPOINTS" in environment and "--timeout" not in arguments:
        arguments = (*arguments, "--timeout", "30s")
    done = run(binary(), *arguments, **environment)
    assert done.returncode == 0, f"quorate {' '.join(arguments)}: {done.stdout}{done.stderr}"
    return done.stdout


def promtool(*arguments: str) -> None:
    done = run(program("promtool"), *arguments)
    assert done.returncode == 0, done.stdout + done.stderr


def wait_for(what: str, check: Callable[[], Any]) -> Any:
    """Repeats a check until it returns something, and returns that."""
    deadline = time.monotonic() + WAIT_SECONDS
    while time.monotonic() < deadline:
        if found := check():
            return found
        time.sleep(0.2)
    raise AssertionError(f"not within {WAIT_SECONDS} s: {what}")


class MonitoredCluster:
    """Nodes with TLS and users, and the Prometheus that scrapes them."""

    def __init__(self, cluster: Cluster) -> None:
        self.folder = cluster.folder
        self.nodes = {node.name: node for node in cluster.nodes}
        self.prometheus: subprocess.Popen[bytes] | None = None
        self.port = free_port()
        self.ports = {node.name: node.port for node in cluster.nodes}
        self.http = {node.name: node.http_port for node in cluster.nodes}
        tls = ssl.create_default_context(cafile=str(self.folder / "ca.crt"))
        self.opener = build_opener(ProxyHandler({}), HTTPSHandler(context=tls))
        self.environment = {"QUORATE_ENDPOINTS": cluster.endpoints, "QUORATE_TLS_CA": str(self.folder / "ca.crt")}

    def add_users(self) -> None:
        self.environment["QUORATE_TOKEN"] = quorate("auth", "add", "root", "--operator", **self.environment).strip()
        (self.folder / "token").write_text(quorate("auth", "add", "prometheus", **self.environment))
        wait_for("every node knows the users", lambda: all(map(self.knows_users, NODES)))

    def knows_users(self, name: str) -> bool:
        """Whether a node refuses strangers and accepts the last user that was added."""
        if self.is_answered(f"https://127.0.0.1:{self.http[name]}/metrics"):
            return False
        try:
            self.metrics(name)
        except HTTPError as error:
            if error.code != 401:
                raise
            return False
        return True

    def start_prometheus(self) -> None:
        """Starts it with the example's configuration, including the lines for TLS and users."""
        self.started = time.time()
        text = (PROMETHEUS / "prometheus.yml").read_text()
        text = re.sub(r"^( +)# (?= *[a-z_]+:)", r"\1", text, flags=re.MULTILINE)
        text = text.replace("15s", "1s").replace("/etc/quorate/certs/ca.crt", str(self.folder / "ca.crt"))
        text = text.replace("/etc/prometheus/quorate.token", str(self.folder / "token"))
        for number, port in enumerate(list(self.http.values())[:3], 1):
            assert f"10.0.0.{number}:7680" in text
            text = text.replace(f"10.0.0.{number}:7680", f"127.0.0.1:{port}")
        text += f'      - targets: ["127.0.0.1:{self.http["n4"]}"]\n        labels: {{ instance: n4 }}\n'
        file = self.folder / "prometheus.yml"
        file.write_text(text)
        (self.folder / "alerts.yml").write_text(re.sub(r"\bfor: \d+[mh]", "for: 1s", ALERTS))
        promtool("check", "config", str(file))
        command = [
            program("prometheus"),
            f"--config.file={file}",
            f"--storage.tsdb.path={self.folder / 'prometheus'}",
            f"--web.listen-address=127.0.0.1:{self.port}",
            "--web.enable-admin-api",
        ]
        with (self.folder / "prometheus.log").open("ab") as log:
            self.prometheus = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        wait_for("Prometheus is ready", lambda: self.is_answered(f"http://127.0.0.1:{self.port}/-/ready"))
        wait_for("every node is scraped", lambda: len(self.query("up == 1")) == len(NODES))

    def is_answered(self, url: str) -> bool:
        try:
            self.opener.open(url, timeout=5).close()
        except OSError:
            return False
        return True

    def stop(self) -> None:
        """Ends Prometheus, and prints all logs, which pytest shows if something has failed."""
        if self.prometheus:
            self.prometheus.kill()
            self.prometheus.wait()
        for log in sorted(self.folder.glob("*.log")):
            print(f"--- {log.stem}\n{log.read_text()[-2000:]}")

    def load(self, *arguments: str, keys: int = 200, rate: int = 300) -> None:
        usual = ["--no-limits", "--keys", str(keys), "--rate", str(rate), "--warm-up", "100ms", "--timeout", "20s"]
        quorate("bench", *usual, *arguments, **self.environment)

    def change_ring(self, change: str) -> None:
        """Stages a change of the ring, and commits it."""
        quorate("ring", "stage", *change.split(), **self.environment)
        plan = json.loads(quorate("ring", "plan", "--output", "json", **self.environment))["plan"]
        quorate("ring", "commit", "--epoch", str(plan["epoch"]), "--plan", plan["hash"], **self.environment)

    def metrics(self, name: str) -> str:
        """What a node serves to the user of Prometheus."""
        return self.ask_node(name, "metrics", (self.folder / "token").read_text().strip())

    def batch(self, operations: list[dict[str, str]], **parameters: str) -> str:
        """Sends operations to n1, and returns their results."""
        lines = "\n".join(map(json.dumps, operations))
        return self.ask_node("n1", f"v1/batch?{urlencode(parameters)}", self.environment["QUORATE_TOKEN"], lines.encode())

    def ask_node(self, name: str, path: str, token: str, data: bytes | None = None) -> str:
        request = Request(f"https://127.0.0.1:{self.http[name]}/{path}", data, {"Authorization": f"Bearer {token}"})
        with self.opener.open(request, timeout=WAIT_SECONDS) as answer:
            return str(answer.read(), "utf-8")

    def ask(self, what: str, **parameters: str | float) -> Any:
        """Asks the API of Prometheus."""
        url = f"http://127.0.0.1:{self.port}/api/v1/{what}?{urlencode(parameters)}"
        try:
            with self.opener.open(url, timeout=WAIT_SECONDS) as answer:
                return json.load(answer)["data"]
        except HTTPError as error:
            raise AssertionError(f"{parameters}: {error.read().decode()}") from None

    def forget(self) -> None:
        """Has Prometheus delete what the nodes have told so far, so that an alert that looks back for minutes sees nothing older."""
        parameters = urlencode({"match[]": '{__name__=~"quorate_.*"}', "end": time.time()})
        url = f"http://127.0.0.1:{self.port}/api/v1/admin/tsdb/delete_series?{parameters}"
        self.opener.open(Request(url, method="POST"), timeout=WAIT_SECONDS).close()

    def query(self, expression: str) -> list[Any]:
        return list(self.ask("query", query=expression)["result"])

    def has_data(self, expression: str) -> bool:
        """Whether an expression has had a number since the start."""
        found = self.ask("query_range", query=expression, start=self.started, end=time.time(), step=1)["result"]
        return any(math.isfinite(float(value)) for series in found for _, value in series["values"])

    def fires_for(self, name: str) -> set[str]:
        """The nodes for which an alert fires; "" if it is about the whole cluster."""
        return {alert["labels"].get("instance", "") for alert in self.firing().get(name, [])}

    def firing(self) -> dict[str, list[dict[str, Any]]]:
        """The alerts that fire, by name."""
        firing: dict[str, list[dict[str, Any]]] = {}
        for alert in self.ask("alerts")["alerts"]:
            if alert["state"] == "firing":
                firing.setdefault(alert["labels"]["alertname"], []).append(alert)
        return firing


@pytest.fixture(scope="module")
def nodes() -> Iterator[MonitoredCluster]:
    """The cluster without Prometheus."""
    settings = {"http.leave_ms": 0, "admission.connections_max": CONNECTIONS_MAX}
    with Cluster(len(NODES), settings, weights={"n3": 10}, tls=True) as started:
        cluster = MonitoredCluster(started)
        try:
            cluster.add_users()
            cluster.load("--reads", "50", "--seconds", "200ms")
            yield cluster
        finally:
            cluster.stop()


@pytest.fixture(scope="module")
def cluster(nodes: MonitoredCluster) -> MonitoredCluster:
    """The same cluster, after Prometheus has seen it under load."""
    nodes.start_prometheus()
    nodes.load("--reads", "50", "--seconds", "3s")
    quorate("kv", "delete", "nothing", **nodes.environment)
    return nodes


def metrics_in(text: str) -> set[str]:
    return set(re.findall(r"\bquorate_\w+", text))


def panels() -> list[tuple[str, str]]:
    """The titles of the dashboard's panels, each with a query, whose variables have values."""
    values = {"$job": "quorate", "$node": ".*", "$__rate_interval": "5s"}
    queries = []
    for panel in json.loads(DASHBOARD)["panels"]:
        for target in panel.get("targets", []):
            query = target["expr"]
            for variable, value in values.items():
                query = query.replace(variable, value)
            # This cluster has no regions; tests/e2e/regions checks their series.
            if "quorate_region_" not in query:
                queries.append((panel["title"], query))
    return queries


def test_prometheus_accepts_the_example_and_the_alerts() -> None:
    promtool("check", "config", str(PROMETHEUS / "prometheus.yml"))
    promtool("check", "rules", "--lint=all", "--lint-fatal", str(PROMETHEUS / "alerts.yml"))


def test_each_alert_fires_for_its_cause_alone() -> None:
    tests = PROMETHEUS / "alerts.test.yml"
    promtool("test", "rules", str(tests))
    tested = set(re.findall(r'alertname="(\w+)"', tests.read_text()))
    assert tested == set(re.findall(r"- alert: (\w+)", ALERTS))


def test_the_page_has_every_metric_and_no_other(nodes: MonitoredCluster) -> None:
    text = nodes.metrics("n1")
    kinds = dict(re.findall(r"^# TYPE (\w+) (\w+)$", text, re.MULTILINE))
    served = {f"{name}_bucket" if kind == "histogram" else name for name, kind in kinds.items()}
    assert set(re.findall(r"^\| `(quorate_\w+)", PAGE, re.MULTILINE)) == served


def test_only_users_may_read_metrics(nodes: MonitoredCluster) -> None:
    with pytest.raises(HTTPError, match="401"):
        nodes.opener.open(f"https://127.0.0.1:{nodes.http['n1']}/metrics", timeout=WAIT_SECONDS)


def test_the_dashboard_and_the_alerts_use_only_metrics_that_are_served(nodes: MonitoredCluster) -> None:
    assert metrics_in(DASHBOARD + ALERTS) <= metrics_in(nodes.metrics("n1"))


@pytest.mark.long
def test_each_query_of_the_dashboard_has_data(cluster: MonitoredCluster) -> None:
    for title, query in panels():
        if title not in NEED_A_CAUSE:
            wait_for(f"{title} has data for {query}", lambda: cluster.has_data(query))
    # An alert that fired for a moment on a busy machine gives its panel data.
    if not cluster.has_data("ALERTS"):
        assert {title for title, query in panels() if not cluster.has_data(query)} == set(NEED_A_CAUSE)


@pytest.mark.long
def test_each_alert_is_loaded_and_evaluated(cluster: MonitoredCluster) -> None:
    def evaluated() -> list[dict[str, Any]] | None:
        rules = [rule for group in cluster.ask("rules")["groups"] for rule in group["rules"]]
        return None if any(rule["health"] == "unknown" for rule in rules) else rules

    rules = wait_for("the alerts are evaluated", evaluated)
    assert [rule["lastError"] for rule in rules if rule["health"] != "ok"] == []
    names = [rule["name"] for rule in rules]
    assert names == re.findall(r"- alert: (\w+)", ALERTS)
    assert names == re.findall(r"^\| `(Quorate\w+)`", PAGE, re.MULTILINE)


def test_commands_of_the_page_and_the_alerts_exist() -> None:
    commands = set(re.findall(r"(?:`|\$ )quorate ([a-z][^`>\n]*)", PAGE + ALERTS))
    assert len(commands) > 10
    for command in sorted(commands):
        words = command.split()
        options = [word for word in words if word.startswith("--")]
        first = words.index(options[0]) if options else len(words)
        text = quorate(*words[:first], "--help")
        assert [option for option in options if f"{option} " not in text and f"{option}\n" not in text] == [], command


@pytest.mark.long
def test_no_alert_fires_in_a_healthy_cluster(cluster: MonitoredCluster) -> None:
    # On a busy machine one may fire for a moment, because each waits for a second only.
    wait_for(f"no alert fires (at first: {cluster.firing()})", lambda: not cluster.firing().keys() - ABOUT_SPEED)


Cause = Callable[[MonitoredCluster], None]
CAUSES: list[tuple[Cause, dict[str, set[str]]]] = []


def causes(**alerts: set[str]) -> Callable[[Cause], Cause]:
    """Marks what makes the cause of these alerts, each with the nodes for which it then fires; "" is the whole cluster."""

    def add(make: Cause) -> Cause:
        CAUSES.append((make, alerts))
        return make

    return add


@causes(QuorateCertificateExpires={"n1"}, QuorateCertificateExpiresSoon={"n2"})
def certificates_expire(cluster: MonitoredCluster) -> None:
    for name, valid in (("n1", "14d"), ("n2", "3d")):
        quorate("certs", "create-node", name, "127.0.0.1", "--dir", str(cluster.folder), "--renew", "--valid", valid)


@causes(QuorateCaExpires=set(NODES))
def the_ca_expires(cluster: MonitoredCluster) -> None:
    # The same CA with an earlier end, so that all its certificates stay valid.
    ca, key, shortened = (cluster.folder / name for name in ("ca.crt", "ca.key", "shortened.crt"))
    options = ["-in", str(ca), "-signkey", str(key), "-days", "40", "-out", str(shortened)]
    done = run(program("openssl", "openssl"), "x509", *options)
    assert done.returncode == 0, done.stderr
    shortened.replace(ca)


@causes(QuorateOverloaded={"n1"})
def clients_open_too_many_connections(cluster: MonitoredCluster) -> None:
    with ExitStack() as connections:
        for _ in range(CONNECTIONS_MAX + 300):
            connection = socket.create_connection(("127.0.0.1", cluster.ports["n1"]), WAIT_SECONDS)
            connections.enter_context(connection)
        refused = re.compile(r"^quorate_connections_refused_total (\d+)", re.MULTILINE)
        # Connections that end before the node has accepted them are none too many.
        wait_for("n1 has refused most of them", lambda: int(refused.search(cluster.metrics("n1"))[1]) >= 250)


@causes(QuorateNodeDrained={"n4"})
def a_node_is_drained(cluster: MonitoredCluster) -> None:
    quorate("node", "drain", "n4", **cluster.environment)


@causes(QuorateDiskSlow={"n4"}, QuorateOperationsSlow={""})
def a_disk_is_slow(cluster: MonitoredCluster) -> None:
    # However long it took until here.
    cluster.forget()
    cluster.load("--reads", "0", "--seconds", "1500ms")
    program("cc", "gcc")
    cluster.nodes["n4"].start(LD_PRELOAD=slow_disk(cluster.folder))
    cluster.nodes["n4"].wait()
    # Writes at `all` fail until the nodes have reconnected.
    up = re.compile(r"^quorate_peer_up{.*} 1\b", re.MULTILINE)
    wait_for("all nodes are connected", lambda: all(len(up.findall(cluster.metrics(n))) == len(NODES) - 1 for n in NODES))
    cluster.load("--reads", "0", "--level", "all", "--seconds", "3s", "--no-preload", rate=30)


@causes(
    QuorateDiskNearlyFull={"n3"},
    QuorateWritesRefused={"n3"},
    QuorateHintsNotDelivered={"n1", "n2", "n4"},
    QuorateMovesStandStill={"n3"},
)
def a_node_gets_more_data_than_it_has_space_for(cluster: MonitoredCluster) -> None:
    cluster.nodes["n4"].start()
    cluster.nodes["n4"].wait()
    large = ["--reads", "0", "--value-bytes", "40000", "--seconds", "100ms"]
    cluster.load(*large, keys=400)
    hints = re.compile(r"^quorate_hints{.*} [1-9]", re.MULTILINE)
    wait_for("n3 has delivered its hints", lambda: not hints.search(cluster.metrics("n3")))
    cluster.nodes["n3"].start("--set", "max_bytes=8MB")
    cluster.nodes["n3"].wait()
    # So far it owned little.
    cluster.change_ring("reweight n3 100")
    wait_for("n3 is full", lambda: cluster.query('quorate_store_refuses_writes{instance="n3"} == 1'))
    cluster.load(*large, "--bucket", "more")
    # The attempts that n3 refused count as failed operations, although their retries succeeded.
    cluster.forget()
    counted = ["increase(quorate_hints_delivered_total[1m])", "increase(quorate_moved_bytes_total[1m])"]
    progress = " or ".join(f"{each} > 0" for each in [*counted, "changes(quorate_moving_partitions[1m])"])

    def stands_still() -> bool:
        # Any progress would keep these alerts away for minutes.
        if cluster.query(progress):
            cluster.forget()
        return {"QuorateHintsNotDelivered", "QuorateMovesStandStill"} <= cluster.firing().keys()

    wait_for("nothing is delivered any more", stands_still)


@causes(QuorateNodesCutOff={"n1", "n2", "n3", "n4"}, QuorateEpochsDiffer={"n4"})
def a_node_has_another_secret(cluster: MonitoredCluster) -> None:
    cluster.nodes["n4"].start("--set", "cluster.secret=that of another cluster")
    cluster.change_ring("bucket carts --level quorum")


@causes(QuorateNodeDown={"n4"})
def a_node_is_down(cluster: MonitoredCluster) -> None:
    cluster.nodes["n4"].kill()


@causes(QuoratePartitionsWithoutQuorum={""}, QuorateOperationsFail={""})
def two_nodes_are_down(cluster: MonitoredCluster) -> None:
    cluster.nodes["n3"].kill()
    wait_for("n1 knows", lambda: cluster.query('quorate_peer_up{instance="n1", peer="n3"} == 0'))
    cluster.batch([{"op": "get", "key": str(number)} for number in range(100)], level="all", timeout="500ms")


@causes(QuorateUnreadableRecords={"n1"})
def a_disk_damages_records_that_only_one_node_has(cluster: MonitoredCluster) -> None:
    cluster.batch([{"op": "put", "key": str(number), "value": "to be damaged"} for number in range(100)])
    cluster.nodes["n1"].stop()
    for file in (cluster.folder / "n1").glob("data/shard-*/data.mdb"):
        file.write_bytes(file.read_bytes().replace(b"to be damaged", b"it is damaged"))
    cluster.nodes["n1"].start()
    cluster.nodes["n1"].wait()
    quorate("repair", "run", "--scrub", "--node", "n1", **cluster.environment)


@causes(QuorateAllNodesDown={""})
def all_nodes_are_down(cluster: MonitoredCluster) -> None:
    for name in NODES:
        cluster.nodes[name].kill()


def test_each_alert_has_a_cause() -> None:
    caused = [alert for _, alerts in CAUSES for alert in alerts]
    assert sorted([*caused, *WITHOUT_A_CAUSE]) == sorted(re.findall(r"- alert: (\w+)", ALERTS))


@pytest.mark.parametrize(("make", "alerts"), CAUSES, ids=[make.__name__ for make, _ in CAUSES])
@pytest.mark.long
def test_alerts_fire_when(cluster: MonitoredCluster, make: Cause, alerts: dict[str, set[str]]) -> None:
    """These are the last tests, in this order: each leaves the cluster as the cause has made it."""
    assert cluster.firing().keys() & alerts.keys() <= ABOUT_SPEED
    make(cluster)
    for name, nodes in alerts.items():
        wait_for(f"{name} fires for {nodes}", lambda: nodes == cluster.fires_for(name))
    firing = [alert for alerts in cluster.firing().values() for alert in alerts]
    annotations = [text for alert in firing for text in alert["annotations"].values()]
    assert [text for text in annotations if "<" in text or "%!" in text] == []
    shown = [query for title, query in panels() if title in NEED_A_CAUSE]
    wait_for("the dashboard shows it", lambda: all(map(cluster.has_data, shown)))
