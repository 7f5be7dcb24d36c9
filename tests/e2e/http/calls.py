"""Single HTTP requests and commands, for the tests of this folder."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from email.message import Message
from http.client import HTTPConnection

from cluster import Node, binary

TIMEOUT_SECONDS = 120


@dataclass
class Response:
    status: int
    headers: Message
    body: bytes


def ask(
    node: Node,
    method: str,
    path: str,
    body: bytes | None = None,
    headers: Mapping[str, str] | None = None,
    source: str = "127.0.0.1",
) -> Response:
    connection = HTTPConnection(node.http_address, timeout=TIMEOUT_SECONDS, source_address=(source, 0))
    try:
        connection.request(method, path, body, dict(headers or {}))
        response = connection.getresponse()
        return Response(response.status, response.headers, response.read())
    finally:
        connection.close()


def bearer(token: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"}


def command(node: Node, *arguments: str, token: str = "") -> str:
    environment = {**os.environ, "QUORATE_URL": f"quorate://{node.address}?timeout=30s", "QUORATE_TOKEN": token}
    ended = subprocess.run(
        [binary(), *arguments], env=environment, capture_output=True, text=True, timeout=TIMEOUT_SECONDS
    )
    assert ended.returncode == 0, ended.stderr
    return ended.stdout.strip()


def wait_until(holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not holds():
        assert time.monotonic() < deadline
        time.sleep(0.02)
