"""Installs the Debian package in a container that runs systemd on a copy-on-write view of this machine's system."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from containers import Container, bind, tmpfs
from support import ROOT, only, require, run, until

CONFIGURATION = "/etc/quorate/quorate.toml"

# Enough for dpkg, and for systemd to set up the service's sandbox.
CAPABILITIES = "CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD SETGID SETPCAP SETUID SYS_ADMIN SYS_CHROOT"


class System:
    def __init__(self, container: Container) -> None:
        self._container = container

    def shell(self, script: str, code: int | None = 0) -> str:
        return self._container.execute("sh", "-ec", script, code=code).stdout.strip()

    def service(self, field: str, unit: str = "quorate") -> str:
        return self.shell(f"systemctl show {unit} --value --property {field}")


@pytest.fixture
def package(dist: Path) -> Path:
    require("dpkg-deb")
    return only(dist, "*.deb")


@pytest.fixture
def system(package: Path, tmp_path: Path) -> Iterator[System]:
    require("runc", "systemd-analyze", "adduser", root=True)
    if not Path("/bin").is_symlink() or Path("/usr/bin/quorate").exists():
        pytest.skip("requires a system with a merged /usr and without Quorate")
    root = tmp_path / "root"
    root.mkdir()
    for link in (path for path in Path("/").iterdir() if path.is_symlink()):
        (root / link.name).symlink_to(link.readlink())
    container = Container(tmp_path / "bundle", root, ["/lib/systemd/systemd", "--unit=basic.target"])
    container.set_capabilities(CAPABILITIES.split())
    spec = container.spec
    spec["root"]["readonly"] = False
    spec["process"]["env"].append("container=runc")
    spec["linux"]["namespaces"] = [{"type": kind} for kind in ("cgroup", "ipc", "mount", "network", "pid", "uts")]
    next(mount for mount in spec["mounts"] if mount["type"] == "cgroup")["options"].remove("ro")
    # The store refuses an overlay, so /var is a plain directory.
    (tmp_path / "var/cache").mkdir(parents=True)
    spec["mounts"] += [bind(tmp_path / "var", "/var"), bind(package, "/quorate.deb", "ro")]
    for lower in ("/etc", "/usr", "/var/lib/dpkg"):
        upper, work = (tmp_path / f"{Path(lower).name}-{part}" for part in ("upper", "work"))
        upper.mkdir()
        work.mkdir()
        options = [f"lowerdir={lower}", f"upperdir={upper}", f"workdir={work}"]
        spec["mounts"].append({"destination": lower, "type": "overlay", "source": "overlay", "options": options})
    # This machine's own services and mounts must not start in the container.
    spec["mounts"] += [tmpfs("/etc/systemd/system"), tmpfs("/run"), tmpfs("/tmp", "1777")]
    (tmp_path / "etc-upper/fstab").touch()
    # An overlay whiteout, which hides any configuration that this machine has.
    run("mknod", tmp_path / "etc-upper/quorate", "c", "0", "0")
    try:
        container.start()
        system = System(container)
        until("systemd has booted", lambda: system.shell("systemctl is-active basic.target", code=None) == "active")
        # Container base images use this file to keep packages from starting and stopping services.
        system.shell("rm -f /usr/sbin/policy-rc.d; dpkg --no-triggers --install /quorate.deb")
        yield system
    finally:
        print(container.execute("journalctl", "--no-pager", "--lines=40", "--unit=quorate*", code=None).stdout)
        container.remove()


def test_the_service_runs_and_keeps_its_data_through_upgrade_and_purge(system: System) -> None:
    assert system.service("ActiveState") == "inactive"
    assert system.shell("stat -c '%U:%G %a %s' /etc/quorate/secret") == "root:quorate 640 64"
    assert system.shell("systemd-analyze verify --man=no quorate.service 2>&1") == ""

    # Type=notify: the node is listening when this returns.
    system.shell("systemctl enable --now quorate; quorate kv put greeting hello --timeout 30s")
    process = system.service("MainPID")
    assert system.shell(f"stat -c %U /proc/{process}") == "quorate"
    assert re.search(r"^Seccomp:\s+2$", system.shell(f"cat /proc/{process}/status"), re.MULTILINE)

    secret = system.shell("cat /etc/quorate/secret")
    system.shell(f"echo '# edited' >> {CONFIGURATION}")
    system.shell("dpkg-deb --raw-extract /quorate.deb /tmp/next; sed -i '/^Version/s/$/+1/' /tmp/next/DEBIAN/control")
    system.shell("dpkg-deb -Znone --build /tmp/next /tmp/next.deb; dpkg --no-triggers --install /tmp/next.deb")
    assert system.service("MainPID") == process
    assert system.shell(f"tail -n 1 {CONFIGURATION}; cat /etc/quorate/secret") == f"# edited\n{secret}"

    system.shell("systemctl stop quorate")
    assert (system.service("Result"), system.service("ExecMainStatus")) == ("success", "0")
    assert system.shell("systemctl start quorate; quorate kv get greeting --timeout 30s") == "hello"

    process = system.service("MainPID")
    system.shell(f"dpkg --no-triggers --remove quorate; test ! -e /proc/{process}; test -e {CONFIGURATION}")
    system.shell(f"dpkg --no-triggers --purge quorate; test ! -e {CONFIGURATION}")
    system.shell("dpkg --no-triggers --install /quorate.deb")
    assert system.shell("cat /etc/quorate/secret") == secret
    assert system.shell("systemctl start quorate; quorate kv get greeting --timeout 30s") == "hello"


def test_purging_an_unused_package_leaves_no_files(system: System) -> None:
    system.shell("dpkg --no-triggers --purge quorate; test ! -e /etc/quorate; test ! -e /var/lib/quorate")


def test_the_sandbox_permits_everything_that_the_node_does(system: System) -> None:
    # Without an error number, a forbidden system call kills the node instead of failing silently.
    drop_in = "[Service]\nSystemCallErrorNumber=\nRestart=no\nEnvironment=QUORATE_HTTP_LISTEN=127.0.0.1:7680"
    system.shell(f"cd /etc/systemd/system; mkdir quorate.service.d; echo '{drop_in}' > quorate.service.d/test.conf")
    system.shell("systemctl daemon-reload; systemctl start quorate")
    # A second node, so that the first one also gossips and transfers data.
    join = "--name n2 --listen 127.0.0.1:7602 --data /var/n2 --join 127.0.0.1:7601"
    system.shell(f"systemd-run quorate serve {join} --set cluster.secret_file=/etc/quorate/secret")
    system.shell("for key in $(seq 50); do head -c 500000 /dev/urandom | quorate kv put $key - --timeout 30s; done")
    until("n2 has asked to join", lambda: "ring commit" in system.shell("quorate ring plan", code=None))
    commit = re.search(r"quorate ring commit [\w -]+", system.shell("quorate ring plan"))
    assert commit is not None
    system.shell(f"{commit[0].replace('--wait', '')} --wait")
    system.shell("quorate repair run --scrub --wait; quorate kv delete 1 --timeout 30s; quorate status --counters")
    system.shell("systemctl kill --signal=KILL quorate")
    until("the node has exited", lambda: system.service("ActiveState") == "failed")
    assert system.service("ExecMainStatus") == "9"
    system.shell("systemctl start quorate; systemctl stop quorate")
    assert system.service("Result") == "success"


def test_a_node_that_waits_for_its_peers_is_not_ready_and_can_be_stopped(system: System) -> None:
    system.shell("echo QUORATE_JOIN_THROUGH=127.0.0.1:7602 > /etc/default/quorate; systemctl start --no-block quorate")
    until("the node reports its state", lambda: "waiting" in system.service("StatusText"))
    until("the node has tried its peer", lambda: "127.0.0.1:7602" in system.shell("journalctl --unit quorate"))
    assert system.service("ActiveState") == "activating"
    system.shell("systemctl stop quorate")
    assert system.service("Result") == "success"


def test_an_invalid_configuration_does_not_cause_a_restart_loop(system: System) -> None:
    system.shell(f"echo 'no_such_setting = 1' >> {CONFIGURATION}")
    system.shell("systemctl start quorate", code=1)
    assert (system.service("ActiveState"), system.service("ExecMainStatus")) == ("failed", "2")


def test_the_redis_proxy_runs_as_the_guide_says_without_access_to_the_node(system: System) -> None:
    require("redis-cli")
    unit, settings = "quorate-redis", 'REDIS_OPTIONS="--database 0=sessions"\nQUORATE_ENDPOINTS=127.0.0.1:7601'
    assert system.shell(f"systemd-analyze verify --man=no {unit}.service 2>&1") == ""
    # Without an error number, a forbidden system call kills the proxy instead of failing silently.
    drop_in = "[Service]\nSystemCallErrorNumber="
    system.shell(f"cd /etc/systemd/system; mkdir {unit}.service.d; echo '{drop_in}' > {unit}.service.d/test.conf")
    system.shell(f"echo '{settings}' > /etc/default/{unit}; systemctl daemon-reload")
    system.shell("systemctl start quorate; quorate bucket create sessions --conflict-rule strong --timeout 30s")
    system.shell(f"systemctl enable --now {unit}")
    until("the proxy listens", lambda: system.shell("redis-cli ping", code=None) == "PONG")
    assert system.shell("redis-cli eval \"return redis.call('set', KEYS[1], 'hello')\" 1 greeting") == "OK"
    assert system.shell("quorate kv get greeting --bucket sessions") == "hello"

    process = system.service("MainPID", unit)
    user = system.shell(f"stat -c %u /proc/{process}")
    assert user not in ("0", system.shell("id -u quorate"))
    for path in ("/etc/quorate/secret", "/var/lib/quorate"):
        system.shell(f"test -e {path}; setpriv --reuid={user} --regid={user} --clear-groups test ! -r {path}")

    # It may start before the node does, as after a reboot.
    system.shell(f"systemctl stop quorate; systemctl restart {unit}")
    until("the proxy has failed to reach the node", lambda: system.service("NRestarts", unit) != "0")
    system.shell("systemctl start quorate")
    until("the proxy serves", lambda: system.shell("redis-cli get greeting", code=None) == "hello")
    system.shell(f"systemctl stop {unit}")
    assert (system.service("Result", unit), system.service("ExecMainStatus", unit)) == ("success", "0")

    system.shell(f"sed -i s/sessions/absent/ /etc/default/{unit}; systemctl start {unit}")
    until("the proxy has given up", lambda: system.service("ActiveState", unit) == "failed")
    assert system.service("ExecMainStatus", unit) == "2"


@pytest.mark.parametrize("unit", ["quorate.service", "quorate-redis.service"])
def test_systemd_rates_the_service_as_hardened(unit: str) -> None:
    require("systemd-analyze")
    # The threshold is in tenths of the exposure level, which ranges from 0 to 10.
    run("systemd-analyze", "security", "--offline=true", "--threshold=20", ROOT / "deploy/systemd" / unit)


def test_lintian_reports_no_errors(package: Path) -> None:
    require("lintian")
    # The project has no contact address, and the musl build is static on purpose.
    expected = "bogus-mail-host,bogus-mail-host-in-debian-changelog,statically-linked-binary"
    run("lintian", f"--suppress-tags={expected}", package)
