"""The pytest fixtures `quorate_cluster` and `quorate_db`. pytest finds them once this package is installed.

The cluster is configured in pytest's own file, for example in `pyproject.toml`::

    [tool.pytest.ini_options]
    quorate_nodes = "3"
    quorate_buckets = ["names=strong"]

For anything else, override `quorate_cluster` with a fixture that yields your own `LocalCluster`.
"""

# pytest is not a dependency of this package.
# mypy: disable-error-code="import-not-found, untyped-decorator"

from __future__ import annotations

from collections.abc import Iterator

import pytest

from quorate import Client
from quorate.testing import LocalCluster

__all__ = ["pytest_addoption", "quorate_cluster", "quorate_db"]

_CLEANUP_SECONDS = 60
"""The timeout of each step of the cleanup, which must also pass on a busy machine just after a restart."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Declares the settings."""
    parser.addini("quorate_nodes", "number of nodes of the quorate_cluster fixture", default="3")
    parser.addini("quorate_buckets", "buckets of the quorate_cluster fixture, one NAME=RULE per line", type="linelist")


@pytest.fixture(scope="session")
def quorate_cluster(pytestconfig: pytest.Config) -> Iterator[LocalCluster]:
    """A local cluster that all tests share. It starts when the first test needs it."""
    lines: list[str] = pytestconfig.getini("quorate_buckets")
    buckets = {name.strip(): rule.strip() for name, _, rule in (line.partition("=") for line in lines)}
    with LocalCluster(int(pytestconfig.getini("quorate_nodes")), buckets=buckets) as cluster:
        yield cluster


@pytest.fixture
def quorate_db(quorate_cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """A client of `quorate_cluster`, which starts the test with all nodes running and no keys.

    Buckets keep their properties. During the test, `QUORATE_URL` names the cluster.
    """
    quorate_cluster._recover()  # pyright: ignore[reportPrivateUsage]
    with quorate_cluster.client(timeout=_CLEANUP_SECONDS, level="all") as cleaner:
        for name in {item.bucket for item in cleaner.scan_all()}:
            cleaner.empty_bucket(name)
    monkeypatch.setenv("QUORATE_URL", quorate_cluster.url)
    with quorate_cluster.client() as client:
        yield client
