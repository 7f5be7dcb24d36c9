"""Garage with its K2V API: every node has a replica of each key, and flushes it before it answers."""

from __future__ import annotations

import json
import secrets
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import report
from cases import Store
from nodes import Nodes, starting
from servers import HOST, START_TIMEOUT_S, ServerError, free_ports

# As the load generator calls it.
BUCKET = "bench"


@dataclass(frozen=True)
class Garage:
    """The program, of version 2."""

    program: Path
    # Compiled ahead of time.
    warm_up_s = 0.0

    def version(self) -> str:
        """Some builds name only their commit."""
        return report.printed([str(self.program), "--version"]).split(" [")[0]

    def start(self, store: Store, count: int, folder: Path) -> Nodes:
        """A cluster with a bucket; its endpoint begins with the key to that."""
        ports = free_ports(2 * count)
        secret = secrets.token_hex(32)
        files = [configure(folder, port, peer, count, secret) for port, peer in zip(ports[:count], ports[count:], strict=True)]
        commands = [["env", "RUST_LOG=warn", str(self.program), "--config", str(file), "server"] for file in files]
        with starting(store, commands, ports[:count], folder) as nodes:
            names = [self.run(file, "node", "id", "--quiet") for file in files]
            self.ask(files[0], "ConnectClusterNodes", names[1:])
            roles = [{"id": name.partition("@")[0], "zone": name[:8], "capacity": 10**10, "tags": []} for name in names]
            self.ask(files[0], "UpdateClusterLayout", {"roles": roles})
            self.ask(files[0], "ApplyClusterLayout", {"version": 1})
            nodes.wait_for(lambda: all(self.ask(file, "GetClusterHealth")["storageNodesUp"] == count for file in files))
            key = self.ask(files[0], "CreateKey", {"name": BUCKET})
            bucket = self.ask(files[0], "CreateBucket", {"globalAlias": BUCKET})
            grant = {"bucketId": bucket["id"], "accessKeyId": key["accessKeyId"], "permissions": {"read": True, "write": True}}
            self.ask(files[0], "AllowBucketKey", grant)
            nodes.rest()
            nodes.endpoint = f"{key['accessKeyId']}:{key['secretAccessKey']}@{nodes.endpoint}"
        return nodes

    def ask(self, configuration: Path, call: str, request: object = None) -> Any:
        """A call of a node's API for administration."""
        return json.loads(self.run(configuration, "json-api", call, json.dumps(request)))

    def run(self, configuration: Path, *arguments: str) -> str:
        command = [str(self.program), "--config", str(configuration), *arguments]
        try:
            return subprocess.run(command, capture_output=True, text=True, check=True, timeout=START_TIMEOUT_S).stdout.strip()
        except subprocess.CalledProcessError as error:
            raise ServerError(f"{' '.join(command)} failed: {error.stderr}") from None
        except subprocess.TimeoutExpired as error:
            raise ServerError(str(error)) from None


def find(named: Path | None) -> Garage | None:
    """The program that is named, or else that on the PATH."""
    program = shutil.which(named.absolute() if named else "garage")
    if program is None and named:
        raise ServerError(f"--garage: {named} is no program")
    return Garage(Path(program).absolute()) if program else None


def configure(folder: Path, port: int, peer_port: int, replicas: int, secret: str) -> Path:
    """Default settings, except for addresses, folders and flushes. Discovery and telemetry are off by default."""
    file = folder / f"{port}.toml"
    file.write_text(
        f'metadata_dir = "{folder}/{port}/metadata"\ndata_dir = "{folder}/{port}/data"\n'
        f"metadata_fsync = true\ndata_fsync = true\nreplication_factor = {replicas}\n"
        f'rpc_bind_addr = "{HOST}:{peer_port}"\nrpc_public_addr = "{HOST}:{peer_port}"\nrpc_secret = "{secret}"\n'
        f'[s3_api]\ns3_region = "garage"\n[k2v_api]\napi_bind_addr = "{HOST}:{port}"\n'
    )
    file.chmod(0o600)
    return file
