"""Runs a test in network and mount namespaces of its own, where it may add addresses, drop packets and mount files."""

import functools
import os
import subprocess
import sys
from collections.abc import Callable

import pytest

INSIDE = "_QUORATE_ISOLATED"
UNSHARE = ["unshare", "-rmn", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]


def isolated[**Arguments](test: Callable[Arguments, None]) -> Callable[Arguments, None]:
    """Starts pytest again in the namespaces, for this test alone. Its fixtures run both outside and inside."""

    @functools.wraps(test)
    def run(*arguments: Arguments.args, **named: Arguments.kwargs) -> None:
        if INSIDE in os.environ:
            test(*arguments, **named)
            return
        if sys.platform != "linux" or subprocess.run([*UNSHARE, "true"], capture_output=True, check=False).returncode:
            pytest.skip("no network namespaces for this user")
        name = os.environ["PYTEST_CURRENT_TEST"].removesuffix(" (call)").partition("::")[2]
        again = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"{test.__code__.co_filename}::{name}"]
        assert subprocess.run([*UNSHARE, *again], env=os.environ | {INSIDE: "1"}, check=False).returncode == 0

    return run
