"""The chart on a real Kubernetes cluster. The ring is changed only through Helm and kubectl."""

import json
import secrets
import subprocess

from cluster import ROOT, binary
from kube import CHART, HERE, wait_until
from release import TIMEOUT, Release, is_ready

BACKUP_VALUES = "backup.enabled=true,backup.suspend=true,backup.claimName=backups,backup.keySecret=key,backup.keep=1"


def test_the_api_server_accepts_every_option_under_the_longest_name(release: Release) -> None:
    # The ServiceMonitor's schema is not part of Kubernetes.
    values = [f"--values={HERE / 'config/every-option.yaml'}", "--set=serviceMonitor.enabled=false"]
    manifests = release.kubernetes.run("helm", "template", "a" * 37, CHART, release.scope, *values)
    options = ["--dry-run=server", "--validate=strict", "--warnings-as-errors"]
    assert "cronjob.batch/" in release.kubectl("create", "--filename=-", *options, stdin=manifests)


def test_no_operation_fails_while_a_cluster_with_tls_and_users_changes(release: Release) -> None:
    release.add_certificates()
    release.install("tlsSecret=tls,admissionPolicy=true")
    assert release.members() == nodes("0", "1", "2")
    release.add_operator()
    with release.workload():
        founders = release.addresses()
        release.upgrade("replicas=5")
        assert release.members() == nodes("0", "1", "2", "3", "4")
        assert founders < release.addresses(), "scaling restarted a pod"

        replace_volume(release, "quorate-0", bystander="quorate-1")
        release.wait_for_pods(5)
        assert release.members() == nodes("0.2", "1", "2", "3", "4")

        before = release.addresses()
        release.kubectl("rollout", "restart", "statefulset/quorate")
        release.kubectl("rollout", "status", "statefulset/quorate", TIMEOUT)
        release.wait_for_pods(5)
        assert not before & release.addresses()

        release.upgrade("replicas=3")
        release.wait_for_pods(3)
        assert release.members() == nodes("0.2", "1", "2")
    release.verify()
    check_backups(release)
    check_restore(release)


def test_a_rollback_scales_down_and_the_old_volume_can_return(release: Release) -> None:
    release.install("insecure=true")
    with release.workload():
        release.upgrade("replicas=4")
        release.helm("rollback", "quorate", "1")
        release.wait_for_pods(3)
        assert release.members() == nodes("0", "1", "2")
        release.upgrade("replicas=4")
        assert len(release.members()) == 4

    # All addresses change at once, so no node can tell the others where their peers are.
    before = release.addresses()
    release.replace_pods()
    release.wait_for_pods(4)
    assert not before & release.addresses()
    release.verify()


def test_no_pod_is_restarted_while_another_is_down(release: Release) -> None:
    # The policy has to work after an earlier one was removed.
    release.install("insecure=true,admissionPolicy=true")
    release.uninstall()
    release.install("insecure=true,admissionPolicy=true")
    before = release.addresses()
    release.quorate("node", "drain", "quorate-0")
    wait_until("the pod is not ready", lambda: not is_ready(release.pods()[0]))
    upgrade = ["helm", release.scope, "upgrade", "quorate", str(CHART), "--reuse-values"]
    assert "while quorate-0 is not ready" in release.kubernetes.attempt(*upgrade, "--set=podLabels.a=b").stderr
    release.kubernetes.run(*upgrade, "--set=backup.keep=3")

    release.kubernetes.run(*upgrade, "--set=podLabels.a=b,restartWhileDegraded=true")
    wait_until("the rollout is held", lambda: "until all others are ready" in release.kubectl("get", "events"))
    assert release.addresses() == before
    release.kubectl("delete", "pod", "quorate-0")
    release.kubectl("rollout", "status", "statefulset/quorate", TIMEOUT)
    release.wait_for_pods(3)
    assert not before & release.addresses()


def test_applied_manifests_move_the_data_before_a_pod_stops(release: Release) -> None:
    def apply(replicas: int) -> None:
        values = [f"--values={HERE / 'config/values.yaml'}", f"--set=insecure=true,replicas={replicas}"]
        manifests = release.kubernetes.run("helm", "template", "quorate", CHART, release.scope, *values)
        release.kubectl("apply", "--filename=-", stdin=manifests)
        release.wait_for_pods(replicas)

    apply(4)
    release.kubectl("wait", "--for=condition=Complete", "job", "--selector=app.kubernetes.io/component=init", TIMEOUT)
    with release.workload():
        release.kubectl("scale", "statefulset/quorate", "--replicas=3")
        wait_until("the removal is held", lambda: "until its node has left" in release.kubectl("get", "events"))
        assert [is_ready(pod) for pod in release.pods()] == [True] * 4
        apply(3)
        assert release.members() == nodes("0", "1", "2")
    release.verify()


def test_the_redis_proxy_serves_a_cluster_with_tls_and_users(release: Release) -> None:
    release.add_certificates()
    release.install("tlsSecret=tls")
    release.add_operator()
    release.quorate("bucket", "create", "sessions", "--conflict-rule=strong")
    token = release.quorate("auth", "add", "shop", "--read=sessions", "--write=sessions").strip()
    host = f"quorate-redis.{release.namespace}.svc.cluster.local"
    release.kubernetes.run(binary(), "certs", "create-node", "redis", host, "--dir", release.folder)
    release.add_secret("redis", {f"tls.{end}": (release.folder / f"redis.{end}").read_text() for end in ("crt", "key")})
    release.upgrade("redis.databases[0]=0=sessions\\,independent-keys,redis.tlsSecret=redis")

    anonymous = ["redis-cli", "-h", host, "--tls", "--cacert", str(release.folder / "ca.crt")]
    shop = [*anonymous, "--no-auth-warning", "--pass", token]
    wait_until("the Service has endpoints", lambda: release.kubernetes.attempt(*shop, "PING").stdout == "PONG\n")
    assert release.kubernetes.run(*shop, "MSET", "a", "1", "b", "2") == "OK\n"
    assert release.kubernetes.run(*anonymous, "GET", "a").startswith("NOAUTH")
    assert release.quorate("kv", "get", "b", "--bucket=sessions").strip() == "2"

    # The proxies find the nodes at their new addresses.
    release.replace_pods()
    release.wait_for_pods(3)
    for _ in range(10):
        wait_until("a proxy reads", lambda: release.kubernetes.attempt(*shop, "GET", "a").stdout == "1\n")
    proxies = ("get", "pods", "--selector=app.kubernetes.io/component=redis")
    assert release.kubectl(*proxies, "--output=jsonpath={.items[*].status.containerStatuses[0].restartCount}") == "0 0"


def nodes(*suffixes: str) -> dict[str, str]:
    return {f"quorate-{suffix}": "zone-a" for suffix in suffixes}


def replace_volume(release: Release, pod: str, bystander: str) -> None:
    release.kubectl("delete", "pvc", f"data-{pod}", "--wait=false")
    evict(release, pod).check_returncode()
    assert "disruption budget" in evict(release, bystander).stderr


def evict(release: Release, pod: str) -> subprocess.CompletedProcess[str]:
    """Sends the request that `kubectl drain` does."""
    path = f"/api/v1/namespaces/{release.namespace}/pods/{pod}/eviction"
    eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}})
    return release.kubernetes.attempt("kubectl", "create", f"--raw={path}", "--filename=-", stdin=eviction)


def check_backups(release: Release) -> None:
    """The CronJob writes an encrypted backup, and prunes the previous one."""
    key = release.folder / "key"
    key.write_text(secrets.token_hex(32))
    release.add_secret("key", {"key": key.read_text()})
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    release.kubernetes.create("PersistentVolumeClaim", "backups", claim, release.scope)
    release.upgrade(BACKUP_VALUES)
    for job in ("first", "second"):
        release.kubectl("create", "job", job, "--from=cronjob/quorate-backup")
        release.kubectl("wait", "--for=condition=Complete", f"job/{job}", TIMEOUT)

    volume = release.kubectl("get", "pvc/backups", "--output=jsonpath={.spec.volumeName}")
    location = [str(release.kubernetes.folder / volume / "quorate"), f"--key-file={key}"]
    listed = json.loads(release.kubernetes.run(binary(), "backup", "list", *location, "--output=json"))
    assert [backup["encrypted"] for backup in listed["backups"]] == [True]


def check_restore(release: Release) -> None:
    """The guide's commands restore the data and the users into a new installation."""
    release.uninstall()
    release.install(f"tlsSecret=tls,{BACKUP_VALUES}")
    guide = (ROOT / "docs/guides/kubernetes.md").read_text()
    commands = guide.split("### Restoring")[1].split("```")[1].removeprefix("sh")
    release.kubernetes.run("bash", "-ec", commands.replace("-n db", release.scope).replace("--timeout=12h", TIMEOUT))
    release.verify()
    assert "root" in release.exec("auth", "list", "--token-file=/etc/quorate/operator/token")
