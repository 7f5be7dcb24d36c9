"""Backups in S3, against SeaweedFS on loopback with signed requests."""

import os
import shutil
import socket
import subprocess
from pathlib import Path

import pytest
from backups import Command, wait_until
from cluster import ROOT, Cluster, free_port

VERSION = "4.18"
CREDENTIALS = {"AWS_ACCESS_KEY_ID": "tests", "AWS_SECRET_ACCESS_KEY": "only-for-tests"}


@pytest.fixture
def s3(tmp_path):
    """The variables for a server with the bucket `backups`."""
    prefix = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"), f"tools/seaweedfs-{VERSION}")
    weed = prefix / "bin/weed"
    if not weed.exists():
        if not shutil.which("micromamba"):
            pytest.skip("needs micromamba to install SeaweedFS")
        install = ["micromamba", "create", "-qy", "-p", prefix, "-c", "conda-forge", f"seaweedfs={VERSION}"]
        subprocess.run(install, check=True)
    ports = {
        f"{part}.port{kind}": free_port() for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")
    }
    options = [f"-{name}={port}" for name, port in ports.items()]
    options += ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-master.volumeSizeLimitMB=64"]
    options += ["-s3", "-s3.port.iceberg=0", "-volume.max=32", "-master.peers=none", f"-dir={tmp_path}"]
    with subprocess.Popen([weed, "server", *options], env=CREDENTIALS, cwd=tmp_path) as server:
        try:
            wait_until(lambda: is_listening(ports["s3.port"]) or server.poll() is not None)
            assert server.poll() is None
            shell = [weed, "shell", f"-master=127.0.0.1:{ports['master.port']}.{ports['master.port.grpc']}"]
            subprocess.run(shell, input=b"s3.bucket.create -name backups\n", env={}, check=True, timeout=120)
            yield CREDENTIALS | {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{ports['s3.port']}"}
        finally:
            server.kill()


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.mark.long
def test_backups_are_created_pruned_and_restored(s3):
    location = "s3://backups/shop/nightly run/"
    with Cluster(1) as old:
        command = Command(old, **s3)
        command.fill(10_000)
        command("backup create", location)
        full = command("backup create --full", location)
        command.fill(100, value_bytes=99)
        assert 0 < command("backup create", location)["bytes_written"] < full["bytes_written"] / 20
        expected = command.dump()
    assert command("backup prune --keep 1", location)["bytes_freed"] > full["bytes_written"] / 2
    assert command("backup list s3://backups/shop/nightly")["backups"] == []
    assert "403" in Command(**s3 | {"AWS_SECRET_ACCESS_KEY": "wrong"}).run("backup list", location, code=1)
    with Cluster(1) as new:
        Command(new, **s3)("backup restore", location)
        assert Command(new).dump() == expected


def test_a_wrong_location_or_missing_credentials_are_explained(tmp_path):
    closed = f"http://127.0.0.1:{free_port()}"
    command = Command(AWS_ENDPOINT_URL=closed, AWS_METADATA_ENDPOINT=closed)
    assert "no S3 credentials" in command.run("backup list S3://backups", code=2)
    assert "password" not in command.run("backup list s3://user:password@backups", code=2)
    assert "expected s3://" in command.run("backup list s3:/backups", code=2)
    assert "add a unit" in command.run("backup prune --keep-within 30", tmp_path, code=2)
    assert "not a supported" in command.run("backup list ftp://backups", code=2)
    assert "HOST:PATH" in command.run("backup list user@localhost:/backups", code=2)
    assert "can't use the folder" in command.run("backup list", tmp_path / "missing", code=1)
