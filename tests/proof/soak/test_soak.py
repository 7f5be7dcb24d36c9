"""All features at once: two regions upgrade, serve through faults, and are restored from their last backup.

The faults last for QUORATE_SOAK_SECONDS, and until each kind has occurred. Every node, and each region's clients, have
a network namespace of their own, so this needs root. HTTP clients go through HAProxy, and Redis clients through
`quorate redis` in the primary region.
"""

import json
import os
import random
import re
import shutil
import signal
import subprocess
import time
from collections import Counter, defaultdict
from contextlib import contextmanager, suppress
from dataclasses import replace
from http.client import HTTPException
from itertools import cycle, pairwise
from pathlib import Path
from statistics import median

import pytest
import redis_proxy
from applications import (
    ALL_KINDS,
    HTTP_KINDS,
    KINDS,
    REDIS_KINDS,
    SCALE,
    Application,
    add_indexes,
    create_buckets,
    errors,
    lease,
    load,
    old_release,
    outwait,
    recording,
    repeating,
    stepping,
    upgrade,
    wait_for_handoff,
)
from checker import INDEXED, PAIR, SESSION_TTL_SECONDS, STRONG, TOLERANCE_SECONDS, by_score, check
from cluster import Cluster, FakeClock, binary, skewed_clock
from distant_sites import BridgedSites, SiteNode
from haproxy import HAProxy
from region_clusters import Region, Regions, wait_for, wait_for_replication

pytestmark = pytest.mark.long

SECONDS = float(os.environ.get("QUORATE_SOAK_SECONDS", 180 * SCALE))
# A shorter run ends before buffers and logs have filled, and takes its backups more often.
IS_FULL = SECONDS >= 900
BACKUP_SECONDS = 60 if IS_FULL else 10
# How long a backup waits for nodes before it fails, and a feed before it resets. Every fault is shorter.
PATIENCE_SECONDS = 60
NODES = {"eu": ["eu1", "eu2", "eu3", "eu4"], "us": ["us1", "us2", "us3"]}
# Small buffers fill early, so that later growth is a leak. `max_bytes` keeps the journals small, which would otherwise
# grow to hold the busiest two minutes so far.
SETTINGS = {"workers": 2, "shards": 2, "cache_bytes": 2 << 20, "watch_bytes": 1 << 20, "max_bytes": 256 << 20}
# As on a node with little memory. With huge pages, resident memory is ten times the live heap, and drifts by more than
# a leak would add.
ALLOCATOR = {"MIMALLOC_ALLOW_THP": "0", "MIMALLOC_PURGE_DELAY": "10"}
CLOCK_FAULTS = ("step clock", "restart with wrong clock")
FAULTS = (*CLOCK_FAULTS, "kill", "freeze", "cut off node", "cut off node with clients", "cut off region", "replace")
FAULTS += ("rebuild indexes",)
YEAR = 365 * 86_400
OFFSETS = (60, -60, 3_600, -3_600, YEAR, -YEAR)
# The errors that faults explain.
EXPECTED = (
    "timeout",
    "quorum_timeout",
    "unavailable",
    "connection",
    "connection_lost",
    "overloaded",
    "index_building",
    "request_timeout",
    "TRYAGAIN",
    "UNAVAILABLE",
    "INDOUBT",
)
# From the second to the last quarter of a run, a resource may grow by this factor, plus an allocation step.
GROWTH_MAX, STEPS = 1.15, {"memory": 4 << 20, "descriptors": 8, "disk": 2 << 20}
# These are only printed, to explain any growth.
GAUGES = ("store_records", "store_used_bytes", "feed_log_bytes", "hint_bytes", "cache_bytes", "ranking_bytes")
GAUGES += ("region_queue_bytes", "reap_audit_age_seconds")


class Proxy(HAProxy):
    """The manual's configuration, adjusted for a busy machine."""

    def __init__(self, servers, ca):
        super().__init__(servers, ca=ca)
        # Fewer TLS handshakes. Slower health checks also let more writes reach a stalled node.
        self._configuration += "    http-reuse always\n"
        self._configuration = re.sub(r"inter \S+", "inter 3s", self._configuration)


class SecureRegion(Region):
    """A region with TLS whose clients and nodes are at separate sites."""

    def __init__(self, name, world, certs, program):
        self.sites, cluster = world.sites, Cluster(0)
        cluster.nodes += [SiteNode(each, cluster.folder, program, self.sites, each, tls=True) for each in NODES[name]]
        shutil.copytree(certs, cluster.folder, dirs_exist_ok=True)
        members = [{"name": node.name, "address": node.address} for node in cluster.nodes]
        for node in cluster.nodes:
            cluster.certify(node, "--valid=4y", **backdating(cluster.folder))
            node.clock = FakeClock(cluster.folder)
            node.settings |= SETTINGS | {"cluster.members": members}
        super().__init__(name, world.enter_context(cluster), world)
        self.credentials["tls_ca"] = str(certs / "ca.crt")
        with self.network():
            self.proxy = world.enter_context(Proxy([node.http_address for node in self.nodes], certs / "ca.crt"))

    def network(self):
        return self.sites.inside(self.name)

    def start_redis_proxy(self, world, token):
        token_file = self.cluster.folder / "proxy.token"
        token_file.write_text(token)
        options = [f"--database={number}={bucket}" for number, bucket in enumerate(STRONG)]
        options += [f"--tls-ca={self.credentials['tls_ca']}", f"--token-file={token_file}"]
        endpoints = ",".join(node.address for node in self.nodes)
        with self.network():
            self.redis_proxy = world.enter_context(redis_proxy.Proxy(endpoints, *options, timeout="4s"))
        self.redis_proxy.name = f"{self.name} Redis proxy"


class WrongClock:
    """Makes one node's clock wrong at a time. It stays wrong through other faults, until another takes its turn."""

    def __init__(self):
        self.region = self.node = None
        self.offsets = {fault: cycle(random.sample(OFFSETS, len(OFFSETS))) for fault in CLOCK_FAULTS}

    def inject(self, fault, region):
        # The last node is never restarted, which would hide its leaks.
        node = random.choice(region.nodes if fault == "step clock" else region.nodes[:-1])
        if self.node not in (None, node):
            self.correct()
        self.region, self.node, offset = region, node, next(self.offsets[fault])
        announce(fault, node, offset)
        if fault == "step clock":
            node.clock.offset = offset
        else:
            node.kill()
            node.clock.offset = offset
            node.start()
            node.wait()

    def correct(self):
        announce("correct clock", self.node, 0)
        self.node.clock.offset = 0
        # Until its peers have sampled it again, they would see two wrong clocks.
        for node in self.region.nodes:
            node.wait_for_peers(len(self.region.nodes) - 1, self.region.credentials["token"])
        time.sleep(5)


class Mirror:
    """A copy of the bucket `plain`, kept by a consumer that resumes its feed from a token."""

    def __init__(self, region):
        self.region, self.token, self.values = region, None, {}
        # For each reset, the seconds since the previous one or since the start of the last visit that caught up.
        self.resets, self.current_at = [], time.monotonic()

    def catch_up(self):
        began = time.monotonic()
        with self.region.network(), self.region.db.bucket("plain").changes(since=self.token) as feed:
            for event in feed:
                self.token = feed.token
                if event.kind == "caught_up":
                    self.current_at = max(self.current_at, began)
                    return
                if event.kind == "reset":
                    self.values.clear()
                    self.resets.append(round(time.monotonic() - self.current_at))
                    self.current_at = time.monotonic()
                elif event.kind != "synced":
                    values = event.found.values if event.found else ()
                    self.values[event.key.decode()] = tuple(sorted(int(value.split()[0]) for value in values))

    def answers(self, reads):
        self.catch_up()
        print(f"{self.region.name} feed: {len(self.resets)} resets, after {self.resets} s")
        # A feed begins with a reset. Disks are lost one at a time, so another needs a long wait or an expired token.
        assert self.resets
        assert all(seconds >= PATIENCE_SECONDS for seconds in self.resets[1:])
        plain = (read for read in reads if read.kind == "plain")
        return [replace(read, client=f"{self.region.name} feed", found=self.values.get(read.key, ())) for read in plain]


def test_all_features_keep_their_guarantees_through_an_upgrade_faults_and_a_restore(tmp_path, monkeypatch):
    for name, value in ALLOCATOR.items():
        monkeypatch.setenv(name, value)
    release, certs, location = old_release(), tmp_path / "certs", tmp_path / "backups"
    subprocess.run(
        [binary(), "certs", "create-ca", "--dir", certs], env=backdating(tmp_path), check=True, capture_output=True
    )
    with Regions() as world:
        world.sites = world.enter_context(BridgedSites([*NODES, *NODES["eu"], *NODES["us"]]))
        eu, us = regions = [SecureRegion(name, world, certs, release / "quorate") for name in NODES]
        history = world.enter_context(recording("soak", regions))
        token = link(eu, us, cluster_version=4)
        with load(history, regions, KINDS, release=release, token=token):
            for region in regions:
                for node in region.nodes:
                    upgrade(region, node)
            wait_for(lambda: [link["up"] for each in eu.status()["regions"] for link in each["links"]] == [True] * 2)
            eu.run("upgrade finalize")
            # The feed of all buckets is for the backups, which would otherwise keep it for hours.
            for options in ("* --feed 3m", "plain --feed 3m --compression zstd", "group --compression zstd"):
                eu.run(f"bucket set {options}")
            eu.run("bucket set cache --max-bytes 128KiB --when-full evict --compression zstd")
        assert not errors(history)
        add_indexes(eu, "--wait")
        eu.start_redis_proxy(world, token)

        mirrors, samples, start = [Mirror(region) for region in regions], defaultdict(list), len(history)
        with backing_up(eu, location):
            with (
                load(history, regions, ALL_KINDS, query="timeout=4s", token=token) as native,
                load(history, regions, HTTP_KINDS, ["http"], token=token) as proxied,
                load(history, [eu], REDIS_KINDS, ["redis"], token=token) as redis,
                stepping(history, [*map(lease, native + redis), *map(outwait, proxied * 2)]),
                repeating([mirror.catch_up for mirror in mirrors], 2),
                repeating([each.collect_garbage for each in native], 20),
                repeating([lambda: sample(samples, regions, [*native, eu.redis_proxy])], 5),
                repeating([lambda each=each: sample_gauges(samples, each) for each in regions], 5),
            ):
                inject_faults(regions)
            succeeded = {(call.client, call.kind) for call in history[start:] if not call.error}
            expected = [(native, ALL_KINDS), (proxied, HTTP_KINDS), (redis, (*REDIS_KINDS, "lock"))]
            assert succeeded == {(each.name, kind) for group, kinds in expected for each in group for kind in kinds}
            assert {call.client for call in history[start:] if call.held} == {each.name for each in native}
            assert {call.client.split()[1] for call in history[start:] if call.standings} == {"python", "node"}
            # Each of the three restored nodes holds more than one of these four, and would evict.
            eu.run("bucket set cache --max-bytes 64MiB")
            final = converge(eu, us, history)
            history += [read for mirror in mirrors for read in mirror.answers(final)]
            # The first of these may have begun before the regions converged.
            for _ in range(2):
                latest = backups(eu, location)
                wait_for(lambda latest=latest: time.sleep(2) or backups(eu, location) != latest)
        assert eu.metric("reap_removed_keys_total") > 0
        assert eu.metric("bucket_evicted_keys_total") + us.metric("bucket_evicted_keys_total") > 0

        restored = Region("restored", world.enter_context(Cluster(3)), world)
        wait_for(lambda: restored.metric("cluster_version") == us.metric("cluster_version"))
        restored.run("backup restore", location)
        restored.credentials["token"] = eu.credentials["token"]
        with restored.connect() as db:
            for kind in INDEXED:
                wait_for_indexes(db.bucket(kind))
        with Application(restored, "node", token=token) as application:
            history += application.read_back(history)
        assert json.loads(restored.run("bucket describe cache --output json"))["when_full"] == "evict"
        for region in (eu, us, restored):
            assert_ranking_agrees(region, final, token)
            assert_index_agrees(region, final, ["indexed"] if region is us else INDEXED)
        for region in regions:
            assert_compresses(region)

        violations, leaks = check(history), growing(samples)
        assert not violations, "\n".join(violations[:20])
        assert not [call for call in errors(history) if call.is_final or not is_expected(call)]
        assert_doctoring_is_detected(history)
        assert not leaks or not IS_FULL


def backdating(folder):
    """The environment in which to create certificates, so that a node whose clock is a year behind accepts them."""
    return {"LD_PRELOAD": skewed_clock(folder, -2 * YEAR)}


def link(eu, us, cluster_version):
    """Configures the regions. Returns the applications' token."""
    wait_for(lambda: all(each.metric("cluster_version") == cluster_version * len(each.nodes) for each in (eu, us)))
    create_buckets(eu)
    eu.add(us)
    for region in (eu, us):
        region.run(f"autopilot set --min-nodes {len(region.nodes)} --join-delay 2s")
    eu.run("settings set reap.after 20s --force")
    eu.run("settings set reap.lock_out_after 10s --force")
    eu.credentials["token"] = us.credentials["token"] = eu.run("auth add root --operator").strip()
    token = eu.run("auth add shop --read * --write *").strip()
    wait_for(lambda: "shop" in us.run("auth list", code=None))
    wait_for_replication(eu)
    return token


def inject_faults(regions):
    deadline, wrong_clock = time.monotonic() + SECONDS, WrongClock()
    while time.monotonic() < deadline:
        for fault in random.sample(FAULTS, len(FAULTS)):
            if fault in CLOCK_FAULTS:
                wrong_clock.inject(fault, random.choice(regions))
            elif fault == "rebuild indexes":
                for kind in INDEXED:
                    regions[0].run(f"index drop number --bucket {kind}")
                add_indexes(regions[0])
            else:
                inject(fault, random.choice(regions))
            time.sleep(random.uniform(1, 12))


def inject(fault, region):
    """Causes a fault and ends it."""
    # The last node is never restarted, which would hide its leaks.
    node = random.choice(region.nodes[:-1] if fault in ("kill", "replace") else region.nodes)
    seconds = random.choice([1, 3, 8, 30 if IS_FULL else 12])
    if fault == "replace":
        # Two replaced nodes may have the only copies of a write, so they block reaping until an operator steps in.
        # A completed audit shows that the previous one has been locked out.
        audits = region.metric("reap_audits_total")
        wait_for(lambda: time.sleep(1) or region.metric("reap_audits_total") > audits)
    announce(fault, node, seconds)
    if fault == "freeze":
        with node.frozen():
            time.sleep(seconds)
    elif fault in ("kill", "replace"):
        node.kill()
        time.sleep(seconds)
        if fault == "replace":
            region.cluster.replace_disk(node)
        node.start()
    else:
        nodes = NODES[region.name] if fault == "cut off region" else [node.name]
        region.sites.cut(*nodes, *([] if fault == "cut off node" else [region.name]))
        time.sleep(seconds)
        region.sites.heal()
    node.wait()


def announce(fault, node, seconds):
    print(f"{time.strftime('%X')} ({time.monotonic():.1f}): {fault}, {node.name}, {seconds} s", flush=True)
    assert node.is_running(), node.log()


def is_expected(call):
    """Besides, a lock can be held or lost, a pair can change after it was read, and tombstones can fill a cache while a
    node is away."""
    code = call.error.partition(":")[0]
    is_lost_race = code == "conflict" and (call.kind == "lock" or (call.kind == PAIR and call.op != "add"))
    return code in EXPECTED or is_lost_race or (call.kind, code) == ("cache", "storage_full")


@contextmanager
def backing_up(region, location):
    command = [binary(), "backup", "create", location]
    # `--every` extends the change log's retention to six hours, so the log would grow throughout a full run.
    loop = f'while :; do "$@" || echo "this backup failed with code $?"; sleep {BACKUP_SECONDS}; done'
    command = ["sh", "-c", loop, "sh", *command] if IS_FULL else [*command, f"--every={BACKUP_SECONDS}s"]
    path, began = region.cluster.folder / "backup.log", time.time()
    with region.network(), path.open("w") as log:
        process = subprocess.Popen(command, env=region.environment(), stdout=log, stderr=log, start_new_session=True)
    try:
        yield
        assert process.poll() is None, "the backups have stopped"
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
    assert_backups_kept_up(backups(region, location), path.read_text(), began)


def assert_backups_kept_up(made, log, began):
    failures, from_log = re.findall("this backup failed.*", log), [each["from_log"] for each in made]
    gap = max(end - start for start, end in pairwise([began, *(each["finished_ms"] / 1000 for each in made)]))
    print(f"{len(made)} backups, {sum(from_log)} from the log, up to {gap:.0f} s apart; {len(failures)} failed")
    # Faults explain only that too few nodes responded, or that a request is in doubt.
    assert set(re.findall(r"failed with code (\d+)", log)) <= {"6", "7"}, log
    assert len(failures) < len(made), log
    assert not re.search("report this bug|can't decode|can't be extended", log), log
    # This allows for two failures in a row, each after its full wait.
    assert gap < 3 * (BACKUP_SECONDS + PATIENCE_SECONDS), log
    # The last few have no load. In a short run, ring changes and outages can make all others walk.
    assert any(from_log[:-4] if IS_FULL else from_log), log


def backups(region, location):
    return json.loads(region.run("backup list --output json", location))["backups"]


def converge(eu, us, history):
    """Waits until sessions have expired and the regions agree, and adds their final reads to the history."""
    time.sleep(SESSION_TTL_SECONDS + TOLERANCE_SECONDS)
    wait_for_handoff(eu)
    wait_for_handoff(us)
    wait_for_replication(eu)
    with Application(eu, "python") as first, Application(us, "node") as second:
        final = first.read_back(history)
        history += final + second.read_back(history)
        # By now, every lock has expired.
        locks = {call.key for call in history if call.kind == "lock"}
        history += [first.call("lock", key, "add", is_final=True) for key in locks]
    return final


def assert_ranking_agrees(region, final, token):
    """A ranking is exact once its owners agree. The final reads have started any repairs that this takes."""
    scores = {read.key: sum(read.found) for read in final if read.kind == "ranking"}
    top = by_score(scores)
    ranks = {member: rank for rank, (member, _) in enumerate(top, 1)}
    for language in ("python", "node"):
        with Application(region, language, token=token) as application:
            for key in (*scores, "absent"):
                wait_for(
                    lambda key=key: application.call("ranking", key, "rank"),
                    lambda call: call.standings == (top, ranks.get(call.key), len(top)),
                )


def wait_for_indexes(bucket):
    wait_for(lambda: [index.is_ready for index in bucket.indexes()] == [True, True])


def assert_index_agrees(region, final, kinds):
    """Once built, the index in which every overwrite moves has exactly the final values."""
    with region.network(), region.connect() as db:
        for kind in kinds:
            bucket = db.bucket(kind)
            wait_for_indexes(bucket)
            entries = sorted((number, read.key) for read in final if read.kind == kind for number in read.found)
            assert entries
            assert [item.key.decode() for item in bucket.index("number").iterate()] == [key for _, key in entries]


def assert_compresses(region):
    """Values shrink at a checkpoint. Tombstones never do, so they lower the ratio, and may be all that a cache has."""

    def ratios():
        reports = {name: region.run(f"bucket describe {name} --output json") for name in ("plain", "group")}
        return {name: json.loads(report)["compression_ratio"] or 1 for name, report in reports.items()}

    print(f"compression in {region.name}:", wait_for(ratios, lambda found: min(found.values()) > 1))


def assert_doctoring_is_detected(history):
    """Writes in doubt excuse some results. They must not excuse the loss or return of every value of a kind."""
    for kind in ALL_KINDS:
        calls = [call for call in history if call.kind == kind and not call.is_final]
        first = {call.key: call.found for call in reversed(calls) if call.found}
        assert check(replace(call, found=first[call.key]) if call.found else call for call in calls), kind
    leases = [call for call in history if call.op == "lease"]
    granted = check(replace(call, outcome="ok") for call in leases)
    assert any(violation.startswith("shared") for violation in granted)


def sample(samples, regions, applications):
    survivors = [region.nodes[-1] for region in regions]
    for each in (*survivors, *applications):
        process = Path(f"/proc/{each.process.pid}")
        samples[each.name, "memory"].append(
            int(re.search(r"RssAnon:\s+(\d+)", (process / "status").read_text())[1]) << 10
        )
        samples[each.name, "descriptors"].append(len(list((process / "fd").iterdir())))
    for node in survivors:
        with suppress(FileNotFoundError):
            folders = Counter()
            for file in node.data.rglob("*"):
                folders[file.parent.relative_to(node.data)] += file.stat().st_blocks * 512
            samples[node.name, "disk"].append(folders.total())
            for folder, size in folders.items():
                samples[node.name, f"disk in {folder}/"].append(size)


def sample_gauges(samples, region):
    node = region.nodes[-1]
    # A freeze can outlast the connection.
    with suppress(OSError, HTTPException):
        metrics = node.fetch("/metrics", region.credentials["token"])
        for name in GAUGES:
            values = re.findall(rf"^quorate_{name}(?:\{{.*\}})? (\S+)", metrics, re.MULTILINE)
            samples[node.name, name].append(sum(map(float, values)))


def growing(samples):
    """Prints the median of each resource in each quarter of the run. Returns those that do not level off."""
    found = []
    for (name, resource), values in sorted(samples.items()):
        if resource not in STEPS and len(values) < 4:
            continue
        quarters = [round(median(values[len(values) * at // 4 : len(values) * (at + 1) // 4])) for at in range(4)]
        print(f"{resource} of {name}: {quarters}")
        if resource in STEPS and quarters[3] > GROWTH_MAX * quarters[1] + STEPS[resource]:
            found.append((name, resource, quarters))
    return found
