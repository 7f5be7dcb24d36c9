"""The functions that create clients."""

from __future__ import annotations

import inspect
from collections.abc import Coroutine, Iterable
from os import PathLike
from typing import Any, Literal, TypedDict, Unpack, overload

from quorate import _native
from quorate._async.client import AsyncClient
from quorate._sync.client import Client
from quorate._types import Duration, Level

__all__ = ["ConnectOptions", "connect", "connect_async", "from_env", "from_env_async"]

_ENDPOINT = "127.0.0.1:7601"

type _Connecting = Coroutine[Any, Any, AsyncClient]


class ConnectOptions(TypedDict, total=False):
    """The keyword arguments of `connect`. They override the URL and the environment, unless they are `None`."""

    level: Level | None
    """The consistency level for buckets that have none configured in the cluster."""
    timeout: Duration | None
    """The timeout for a call, including retries. The default is 2 s."""
    attempt_timeout: Duration | None
    """The timeout for one attempt. The default is 500 ms."""
    connect_timeout: Duration | None
    """The timeout for connecting to a node. The default is 1 s."""
    attempts: int | None
    """The maximum number of attempts per operation. By default, the client retries until the timeout."""
    fail_fast: bool
    """Fails a call immediately, instead of retrying, while no owner of its key can serve it."""
    background: bool
    """Lets nodes delay this client's writes while they serve other clients. Use it for imports and batch jobs."""
    in_flight: int
    """Operations beyond this number are queued. The default is 1,024."""
    waiting: int
    """Operations beyond this number are rejected. The default is 65,536."""
    io_threads: int
    """The number of I/O threads. The default is 1."""
    zone: str | None
    """Reads prefer nodes in this zone."""
    idle_timeout: Duration | None
    """Closes connections that were unused for this long, except one. The default is 60 s."""
    max_nodes: int | None
    """Sends operations to at most this many nodes, which forward them to the owners."""
    failover: str | Iterable[str | Iterable[str]] | None
    """The addresses of other regions to use while this one is unreachable, one entry per region."""
    failover_quorum: bool | None
    """Lets operations at `quorum` or above run in another region, where they may read older values."""
    failover_after: Duration | None
    """How long a region may be silent before the client leaves it. The default is 5 s."""
    failback_after: Duration | None
    """How long its own region must be healthy before the client returns. The default is 60 s."""
    name: str | None
    """Identifies this client in the nodes' logs."""
    tls_ca: str | PathLike[str] | None
    """Enables TLS, trusting the CA certificate in this PEM file."""
    tls_certificate: str | PathLike[str] | None
    """Authenticates as the user named in this client certificate."""
    tls_key: str | PathLike[str] | None
    """The private key of the client certificate."""
    tls_server_name: str | None
    """The name to verify in the nodes' certificates, in place of their host names."""
    token: str | None
    """Authenticates with a user's token."""
    token_file: str | PathLike[str] | None
    """Reads the token from a file, which may change while the client is running."""
    insecure: bool | None
    """Lets the client send its token without TLS to nodes that are not on loopback."""
    traces_endpoint: str | None
    """An OpenTelemetry collector, such as `http://127.0.0.1:4318`. Calls on a bucket with a `traceparent` are exported
    as spans. Closing the client flushes the remaining spans.
    """


def connect(
    endpoints: str | Iterable[str] = _ENDPOINT, *, lazy: bool = False, **options: Unpack[ConnectOptions]
) -> Client:
    """Connects to a cluster. `ConnectOptions` lists the options.

    `endpoints` is a URL, `quorate://[TOKEN@]HOST:PORT,HOST:PORT[/BUCKET][?level=quorum&timeout=500ms]` (`quorates://`
    requires TLS), or `host:port` addresses as a comma-separated string or an iterable. One address is enough, but
    listing several lets the client connect while a node is down.

    With `lazy`, this only checks the settings. The client connects at its first call, and again in each child process
    after `fork`, so it and its buckets can be created at the top of a module.

    >>> db = quorate.connect(endpoints)
    >>> stored = db.put("greeting", "hello")
    >>> db.close()
    """
    return Client(_native.connect({**options, "endpoints": endpoints}, lazy))


def from_env(*, lazy: bool = False, **options: Unpack[ConnectOptions]) -> Client:
    """Like `connect`, for the cluster that the environment names now.

    Like the `quorate` command, it uses `QUORATE_URL`, or else `QUORATE_ENDPOINTS`, or else `127.0.0.1:7601`.
    Credentials that the URL lacks come from `QUORATE_TOKEN_FILE` or `QUORATE_TOKEN`, and the `QUORATE_TLS_*` variables.
    """
    return Client(_native.connect({**options}, lazy))


@overload
def connect_async(
    endpoints: str | Iterable[str] = _ENDPOINT, *, lazy: Literal[False] = False, **options: Unpack[ConnectOptions]
) -> _Connecting: ...
@overload
def connect_async(
    endpoints: str | Iterable[str] = _ENDPOINT, *, lazy: Literal[True], **options: Unpack[ConnectOptions]
) -> AsyncClient: ...
@overload
def connect_async(
    endpoints: str | Iterable[str] = _ENDPOINT, *, lazy: bool, **options: Unpack[ConnectOptions]
) -> _Connecting | AsyncClient: ...
def connect_async(
    endpoints: str | Iterable[str] = _ENDPOINT, *, lazy: bool = False, **options: Unpack[ConnectOptions]
) -> _Connecting | AsyncClient:
    """Like `connect`, for asyncio: `db = await quorate.connect_async(url)`.

    With `lazy`, it returns the client itself and needs neither `await` nor a running event loop.
    """
    return _open({**options, "endpoints": endpoints}, lazy)


@overload
def from_env_async(*, lazy: Literal[False] = False, **options: Unpack[ConnectOptions]) -> _Connecting: ...
@overload
def from_env_async(*, lazy: Literal[True], **options: Unpack[ConnectOptions]) -> AsyncClient: ...
@overload
def from_env_async(*, lazy: bool, **options: Unpack[ConnectOptions]) -> _Connecting | AsyncClient: ...
def from_env_async(*, lazy: bool = False, **options: Unpack[ConnectOptions]) -> _Connecting | AsyncClient:
    """Like `connect_async`, for the cluster that the environment names. See `from_env`."""
    return _open({**options}, lazy)


def _open(options: dict[str, object], lazy: bool) -> _Connecting | AsyncClient:
    return AsyncClient(_native.lazy_async(options)) if lazy else _connected(options)


async def _connected(options: dict[str, object]) -> AsyncClient:
    return AsyncClient(await _native.connect_async(options))


# So that `unittest.mock.patch` and dependency injectors know to await these.
for _function in (connect_async, from_env_async):
    inspect.markcoroutinefunction(_function)
