"""TLS, tokens and rights: who is let in, and what the others are told."""

from __future__ import annotations

import asyncio
import json
import os
import pathlib
import subprocess
import time
from collections.abc import Iterator
from typing import NamedTuple

import pytest

import quorate
from conftest import NODE_SETTINGS, PATIENT
from quorate.testing import LocalCluster, binary


class Guarded(NamedTuple):
    """A node that wants certificates and tokens, and the files of two users."""

    endpoints: str
    folder: pathlib.Path

    @property
    def authority(self) -> pathlib.Path:
        return self.folder / "ca.crt"

    def command(self, *arguments: str, user: str = "") -> str:
        """What the command prints, which has to succeed."""
        environment = {**os.environ, "QUORATE_ENDPOINTS": self.endpoints, "QUORATE_TLS_CA": str(self.authority)}
        if user:
            environment["QUORATE_TOKEN_FILE"] = str(self.folder / user)
        if arguments[0] == "auth":
            arguments = (*arguments, "--timeout", "30s")
        ended = subprocess.run([binary(), *arguments], env=environment, capture_output=True, text=True, timeout=120)
        assert ended.returncode == 0, ended.stderr
        return ended.stdout


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Guarded]:
    folder = tmp_path_factory.mktemp("certificates")
    without_cluster = Guarded("", folder)
    without_cluster.command("certs", "create-ca", "--dir", str(folder))
    without_cluster.command("certs", "create-node", "node", "127.0.0.1", "--dir", str(folder))
    without_cluster.command("certs", "create-client", "reader", "--dir", str(folder))
    settings = {"tls.ca": "ca.crt", "tls.certificate": "node.crt", "tls.key": "node.key"}
    files: dict[str, str | float] = {key: str(folder / file) for key, file in settings.items()}
    # The one who starts the cluster speaks plain TCP.
    with LocalCluster(nodes=1, settings={**NODE_SETTINGS, **files, "tls.optional": True}) as cluster:
        guarded = Guarded(f"quorates://{cluster.endpoints}", folder)
        (folder / "root").write_text(guarded.command("auth", "add", "root", "--operator"))
        (folder / "app").write_text(guarded.command("auth", "add", "app", "--read", "own", "--write", "own", user="root"))
        guarded.command("auth", "add", "reader", "--read", "*", "--no-token", user="root")
        yield guarded


def test_a_token_opens_what_its_user_may_use(guarded: Guarded) -> None:
    with quorate.connect(guarded.endpoints, tls_ca=guarded.authority, token_file=guarded.folder / "app", **PATIENT) as db:
        own = db.bucket("own")
        own.put("key", "value")
        found = own.get("key")
        assert found is not None and found.value == b"value"
        with pytest.raises(quorate.ForbiddenError, match="app"):
            db.bucket("other").put("key", "value")


def test_asyncio_takes_the_token_itself(guarded: Guarded) -> None:
    async def main() -> None:
        token = (guarded.folder / "app").read_text().strip()
        async with await quorate.connect_async(guarded.endpoints, tls_ca=guarded.authority, token=token, **PATIENT) as db:
            await db.bucket("own").put("async", "value")
            assert await db.bucket("own").exists("async")

    asyncio.run(main())


def test_a_certificate_names_its_user(guarded: Guarded) -> None:
    certificate, key = guarded.folder / "reader.crt", guarded.folder / "reader.key"
    with quorate.connect(
        guarded.endpoints, tls_ca=guarded.authority, tls_certificate=certificate, tls_key=key, **PATIENT
    ) as db:
        assert not db.bucket("any").exists("nothing")
        with pytest.raises(quorate.ForbiddenError, match="reader"):
            db.bucket("any").put("key", "value")


def test_strangers_are_told_what_is_missing(guarded: Guarded, tmp_path: pathlib.Path) -> None:
    def read(token: str | None = None) -> None:
        with quorate.connect(guarded.endpoints, tls_ca=guarded.authority, timeout=5, connect_timeout=10, token=token) as db:
            db.get("key")

    with pytest.raises(quorate.UnauthenticatedError, match="neither a token nor a certificate"):
        read()
    with pytest.raises(quorate.UnauthenticatedError, match="token"):
        read("guessed")
    guarded.command("certs", "create-ca", "--dir", str(tmp_path))
    with pytest.raises(quorate.ConnectionError, match="certificate"):
        quorate.connect(guarded.endpoints, tls_ca=tmp_path / "ca.crt", timeout=5, connect_timeout=10)


def test_an_open_client_uses_the_new_token_in_its_file(guarded: Guarded) -> None:
    guarded.command("auth", "add", "changing", "--read", "own", "--write", "own", "--no-token", user="root")
    file = guarded.folder / "changing"
    file.write_text(guarded.command("auth", "token", "changing", user="root"))
    users = json.loads(guarded.command("auth", "list", "--output", "json", user="root"))["users"]
    old = next(user for user in users if user["name"] == "changing")["tokens"][0]["name"]
    # Only the new token may read this bucket, which shows when the client has begun to use it.
    new = guarded.command("auth", "add", "successor", "--read", "next", "--write", "own", user="root")
    with quorate.connect(guarded.endpoints, tls_ca=guarded.authority, token_file=file, **PATIENT) as db:

        def uses_the_new_token() -> bool:
            try:
                db.bucket("next").exists("key")
            except quorate.ForbiddenError:
                return False
            return True

        db.bucket("own").put("before", "value")
        assert not uses_the_new_token()
        file.write_text(new)
        deadline = time.monotonic() + 120
        while not uses_the_new_token():
            assert time.monotonic() < deadline, "the client keeps the old token"
            time.sleep(0.05)
        guarded.command("auth", "remove-token", "changing", old, user="root")
        db.bucket("own").put("after", "value")
