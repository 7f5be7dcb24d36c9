"""Backups in a mock of S3 on loopback that has no bulk delete, and throttles, stalls, fills up or retains files."""

import json
import os
import re
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

import pytest
from backups import Command
from cluster import Cluster

pytestmark = pytest.mark.long

LOCATION = "s3://backups"


class Handler(BaseHTTPRequestHandler):
    def answer(self):
        url, objects = urlsplit(self.path), self.server.objects
        name, body = url.path.removeprefix("/backups/"), self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if refusal := self.server.refuse(self):
            return *refusal, {}
        if self.command == "PUT":
            objects[name] = body, time.strftime("%FT%TZ", time.gmtime())
            return 200, b"", {}
        if self.command == "DELETE":
            objects.pop(name, None)
            return 204, b"", {}
        if prefix := dict(parse_qsl(url.query)).get("prefix"):
            rows = "".join(
                f"<Contents><Key>{key}</Key><Size>{len(data)}</Size><LastModified>{at}</LastModified></Contents>"
                for key, (data, at) in sorted(objects.items())
                if key.startswith(prefix)
            )
            return 200, f"<ListBucketResult>{rows}</ListBucketResult>".encode(), {}
        if name not in objects:
            return 404, b"", {}
        data = objects[name][0]
        if part := re.fullmatch(r"bytes=0-(\d+)", self.headers.get("Range", "")):
            return 206, data[: int(part[1]) + 1], {"Content-Range": f"bytes 0-{part[1]}/{len(data)}"}
        return 200, data, {}

    def do_GET(self):
        status, body, headers = self.answer()
        self.send_response(status)
        for name, value in {"Content-Length": len(body), "ETag": '"1"', **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def do_PUT(self):
        self.do_GET()

    def do_DELETE(self):
        self.do_GET()


@pytest.fixture
def s3():
    """Its `refuse` may return a status and a body for a request."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.objects, server.refuse = {}, lambda _: None
        threading.Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


@pytest.fixture
def command(s3):
    with Cluster(1) as cluster:
        endpoint = f"http://127.0.0.1:{s3.server_port}"
        command = Command(cluster, AWS_ENDPOINT_URL=endpoint, AWS_ACCESS_KEY_ID="test", AWS_SECRET_ACCESS_KEY="test")
        command.fill(200)
        yield command


def is_upload(request):
    return request.command == "PUT" and "/segments/" in request.path


def test_a_backup_outlasts_throttling_that_costs_its_lease(s3, command):
    began = []

    def throttle(request):
        if is_upload(request):
            began.append(time.monotonic())
        return began and time.monotonic() < began[0] + 50 and (503, b"SlowDown")

    s3.refuse = throttle
    assert command("backup create", LOCATION)["records"] == 200
    s3.refuse = lambda _: (503, b"SlowDown")
    assert "SlowDown" in command.run("backup verify --storage-timeout 1ms", LOCATION, code=1)


def test_an_upload_may_be_slow(s3, command):
    s3.refuse = lambda request: time.sleep(32 if is_upload(request) else 0)
    assert command("backup create --storage-timeout 1ms", LOCATION)["records"] == 200


def test_object_lock_gets_checksums_and_postpones_pruning(s3, command):
    def lock(request):
        if request.command == "PUT" and "x-amz-checksum-sha256" not in request.headers:
            return 400, b"Content-MD5 OR x-amz-checksum- HTTP header is required"
        return request.command == "DELETE" and "/segments/" not in request.path and (403, b"protected by object lock")

    s3.refuse = lock
    ids = [command("backup create --full", LOCATION)["id"] for _ in range(2)]
    assert command("backup prune --keep 1", LOCATION)["kept"] == ids
    command(f"backup verify --backup {ids[0]}", LOCATION)
    s3.refuse = lambda _: None
    assert command("backup prune --keep 1", LOCATION)["removed"] == ids[:1]


@pytest.mark.parametrize("prefix", ["long-retention", "bookworm", "quota"])
def test_a_denied_delete_fails_whatever_the_location_is_called(s3, command, prefix):
    def deny(request):
        body = f"<Error><Code>AccessDenied</Code><Message>Not authorized on {request.path}</Message></Error>"
        return request.command == "DELETE" and "/locks/" not in request.path and (403, body.encode())

    s3.refuse = deny
    for _ in range(2):
        command("backup create --full", f"{LOCATION}/{prefix}")
    error = command.run("backup prune --keep 1", f"{LOCATION}/{prefix}", code=1)
    assert "AccessDenied" in error and "add space" not in error


def test_a_full_backup_that_fills_the_storage_blocks_neither_pruning_nor_increments(s3, command):
    command("backup create", LOCATION)
    for line in ("backup prune --keep 1", "backup create"):
        before, room = set(s3.objects), iter([None, None])
        s3.refuse = lambda request, room=room: is_upload(request) and next(room, (507, b"full"))
        command.run("backup create --full", LOCATION, code=1)
        command(line, LOCATION)
        assert all(name.startswith("manifests/") for name in set(s3.objects) - before)


@pytest.mark.parametrize("fits_lock", [True, False])
def test_a_schedule_makes_room_in_a_full_location(s3, command, fits_lock):
    for _ in range(4):
        command("backup create --full", LOCATION)
    objects_max = len(s3.objects)

    def refuse(request):
        is_exempt = request.command != "PUT" or (fits_lock and "/locks/" in request.path)
        return not is_exempt and len(s3.objects) >= objects_max and (403, b"QuotaExceeded")

    s3.refuse = refuse
    assert "backup prune" in command.run("backup create", LOCATION, code=1)
    command.run("backup create --every 1s --keep 9", LOCATION, code=1)
    # An unconfirmed retention makes no room either.
    time.sleep(1.1)
    command.run("backup create --keep-within 1s", LOCATION, code=1)
    with Cluster(1) as other:
        stranger = Command(**command.variables | Command(other).variables)
        stranger.run("backup create --keep 1", LOCATION, code=8 if fits_lock else 1)
    assert len(command("backup list", LOCATION)["backups"]) == 4
    with command.start("backup create --every 1s --keep 1", LOCATION) as schedule:
        try:
            assert json.loads(schedule.stdout.readline())["records"] == 200
        finally:
            schedule.terminate()
    assert command("backup verify", LOCATION)["buckets"] == {"default": 200}


def test_idle_increments_download_next_to_nothing(s3, command):
    records = (json.dumps({"key": str(key), "value": os.urandom(2000).hex()}) for key in range(200))
    command.run("kv load -", stdin="\n".join(records))
    for _ in range(3):
        command("backup create", LOCATION)
    read = []
    s3.refuse = lambda request: read.append(request.path) if "/segments/" in request.path else None
    assert all(command("backup create", LOCATION)["from_log"] for _ in range(5))
    # A file's turn may fall into these seconds.
    assert len(read) <= 1
