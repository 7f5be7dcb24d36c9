"""What the chart renders and refuses, without a cluster."""

import subprocess
from pathlib import Path

import pytest
from kube import CHART, environment

MINIMAL = "--set=clusterSecret=cluster,insecure=true"
EVERYTHING = f"--values={Path(__file__).parent / 'config/every-option.yaml'}"


class Helm:
    def __init__(self, folder: Path, tools: Path) -> None:
        self._environment = environment(folder, tools)

    def attempt(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = ["helm", *arguments, str(CHART)]
        return subprocess.run(command, env=self._environment, capture_output=True, text=True, check=False)

    def render(self, template: str, *options: str) -> str:
        done = self.attempt("template", "db", MINIMAL, f"--show-only=templates/{template}.yaml", *options)
        assert done.returncode == 0, done.stderr
        return done.stdout


@pytest.fixture
def helm(tmp_path: Path, tools: Path) -> Helm:
    return Helm(tmp_path, tools)


@pytest.mark.parametrize("values", [MINIMAL, EVERYTHING], ids=["minimal", "everything"])
def test_the_chart_passes_lint(helm: Helm, values: str) -> None:
    done = helm.attempt("lint", "--strict", values)
    assert done.returncode == 0, done.stdout


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ("clusterSecret=", "set clusterSecret"),
        ("insecure=false", "set tlsSecret"),
        ("replicas=2", "replicas (2) must be at least replicationFactor (3)"),
        ("autopilot.minNodes=4", "replicas (3) must be at least autopilot.minNodes (4)"),
        ("replicaCount=5", "'replicaCount' not allowed"),
        ("replicationFactor=8,replicas=8", "/replicationFactor"),
        ("storage.size=20GB", "/storage/size"),
        ("autopilot.removeDeadAfter=true", "/autopilot/removeDeadAfter"),
        ("backup.enabled=true", "exactly one of"),
        ("backup.enabled=true,backup.s3Url=s3://a,backup.claimName=b", "exactly one of"),
        ("backup.s3Url=/backups", "/backup/s3Url"),
        ("backup.keep=0", "/backup/keep"),
        ("insecure=false,tlsSecret=tls,redis.databases[0]=0=sessions", "set redis.tlsSecret"),
        ("insecure=false,tlsSecret=tls,serviceMonitor.enabled=true", "set serviceMonitor.tokenSecret"),
    ],
)
def test_bad_values_are_refused_by_name(helm: Helm, values: str, message: str) -> None:
    done = helm.attempt("template", "db", MINIMAL, f"--set={values}")
    assert done.returncode != 0
    assert message in done.stderr


@pytest.mark.parametrize("name", ["a" * 38, "a.b", "1st"])
def test_a_release_name_that_kubernetes_would_reject_is_refused(helm: Helm, name: str) -> None:
    assert "choose another release name" in helm.attempt("template", name, MINIMAL).stderr


def test_a_configuration_change_restarts_the_pods(helm: Helm) -> None:
    assert helm.render("statefulset") != helm.render("statefulset", "--set=config=workers=2")


def test_a_cpu_limit_turns_off_busy_polling(helm: Helm) -> None:
    assert "busy_poll" not in helm.render("statefulset", "--set=resources=null")
    assert "busy_poll=false" in helm.render("statefulset", "--set=resources.limits.cpu=2")


def test_the_redis_proxy_gets_none_of_the_nodes_secrets(helm: Helm) -> None:
    rendered = helm.render("redis", "--set=redis.databases[0]=0=sessions")
    assert "--database=0=sessions" in rendered
    assert "secret" not in rendered.replace("nodes' secrets", "").lower()


@pytest.mark.parametrize("template", ["statefulset", "init-job", "scale-down-job", "backup-cronjob", "redis"])
def test_nothing_is_insecure_unless_the_values_say_so(helm: Helm, template: str) -> None:
    assert "insecure" not in helm.render(template, EVERYTHING, "--set=insecure=false")
    assert "?insecure=true" in helm.render(template, EVERYTHING, "--set=tlsSecret=")


def test_an_unquoted_off_is_accepted(helm: Helm) -> None:
    assert "--remove-dead-after=off" in helm.render("init-job", EVERYTHING)


def test_without_cluster_access_the_scale_down_hook_is_opt_in(helm: Helm) -> None:
    assert "pre-upgrade" not in helm.render("scale-down-job")
    assert "pre-upgrade" in helm.render("scale-down-job", "--set=scaleDown.always=true")
