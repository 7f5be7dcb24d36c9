"""The package itself: generated code is up to date, types are right, examples work, there is one version, and it builds."""

from __future__ import annotations

import doctest
import functools
import importlib.metadata
import inspect
import pathlib
import shutil
import subprocess
import sys
import sysconfig
import tomllib

import pytest

import free_threaded
import quorate
from conftest import PATIENT
from quorate import _connect, codecs, resolvers
from quorate._sync import bucket, client, keyspace
from quorate.testing import LocalCluster

ROOM = pathlib.Path(__file__).resolve().parents[1]

TOOL_SECONDS = 900


def ended_well(*command: str) -> None:
    """Runs a tool in the package's folder; fails with its output."""
    ended = subprocess.run(command, cwd=ROOM, capture_output=True, text=True, timeout=TOOL_SECONDS, check=False)
    assert ended.returncode == 0, f"{' '.join(command)}\n{ended.stdout}\n{ended.stderr}"


def test_the_blocking_client_is_what_the_tool_makes_of_the_other() -> None:
    ended_well(sys.executable, "tools/sync_twin.py", "--check")


def test_both_clients_have_the_same_methods_with_the_same_parameters() -> None:
    for waits, gives in [
        (quorate.Bucket, quorate.AsyncBucket),
        (quorate.Client, quorate.AsyncClient),
        (quorate.Lock, quorate.AsyncLock),
        (quorate.Group, quorate.AsyncGroup),
        (quorate.Index, quorate.AsyncIndex),
    ]:
        names = {name for name in dir(waits) if not name.startswith("_")}
        assert names == {name for name in dir(gives) if not name.startswith("_")} - {"aclose"}
        for name in names - {"bucket_name", "is_held", "key", "name", "ring", "token"}:
            one, other = (inspect.signature(getattr(kind, name)) for kind in (waits, gives))
            assert [str(each).split(":")[0] for each in one.parameters.values()] == [
                str(each).split(":")[0] for each in other.parameters.values()
            ]
    assert inspect.signature(quorate.connect).parameters == inspect.signature(quorate.connect_async).parameters


def test_everything_public_has_documentation() -> None:
    for name in quorate.__all__:
        public = getattr(quorate, name)
        if inspect.isclass(public) or inspect.isroutine(public):
            assert inspect.getdoc(public), name
    for kind in (
        quorate.Client,
        quorate.AsyncClient,
        quorate.Found,
        quorate.Stored,
        quorate.Absent,
        quorate.Scanned,
        quorate.Context,
    ):
        for name in dir(kind):
            if not name.startswith("_") and name not in ("EMPTY", "ABSENT"):
                assert inspect.getdoc(inspect.getattr_static(kind, name)), f"{kind.__name__}.{name}"


def test_the_examples_in_the_documentation_are_true(cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    # Also for the examples that connect by themselves.
    monkeypatch.setattr(quorate, "connect", functools.partial(quorate.connect, **PATIENT))
    with quorate.connect(cluster.endpoints) as db:
        names = {"db": db, "quorate": quorate, "Context": quorate.Context, "endpoints": cluster.endpoints}
        for module in (bucket, client, keyspace, _connect, codecs):
            ended = doctest.testmod(module, extraglobs=names)
            assert ended.attempted > 0 and ended.failed == 0
    ended = doctest.testmod(resolvers)
    assert ended.attempted >= 3 and ended.failed == 0


def test_the_strict_type_checker_has_nothing_to_say() -> None:
    ended_well(sys.executable, "-m", "mypy", "--python-executable", sys.executable)


@pytest.mark.long
def test_the_type_checker_of_editors_has_nothing_to_say(monkeypatch: pytest.MonkeyPatch) -> None:
    if shutil.which("node") is None:
        pytest.skip("pyright needs Node (Debian: apt-get install nodejs)")
    # It must not look for a newer version of itself, and must keep its files with the interpreter that runs it.
    monkeypatch.setenv("PYRIGHT_PYTHON_IGNORE_WARNINGS", "1")
    monkeypatch.setenv("PYRIGHT_PYTHON_CACHE_DIR", str(pathlib.Path(sys.prefix) / "cache"))
    ended_well(sys.executable, "-m", "pyright", "--pythonpath", sys.executable)


def test_the_stub_says_what_the_native_module_has(tmp_path: pathlib.Path) -> None:
    # stubtest does not expand `Unpack` in overloads. mypy checks them against their implementation.
    methods = r"(get_value|put|(get|put|delete)_many)"
    # Nor does it know type parameters and `type` statements, which only the Python modules have.
    syntax = r"__type_params__|Decode|SessionRule|_Connecting|TaggedFeedEvent|Numbers|Node|_Convert|_Schema"
    (tmp_path / "allowed").write_text(rf"quorate\..*(Keyspace\.{methods}|Client\.bucket|\.({syntax}))")
    ended_well(sys.executable, "-m", "mypy.stubtest", "quorate", "--allowlist", str(tmp_path / "allowed"))


def test_the_package_has_the_version_of_the_workspace() -> None:
    manifest = tomllib.loads((ROOM.parent / "Cargo.toml").read_text(encoding="utf-8"))
    version = manifest["workspace"]["package"]["version"]
    assert quorate.__version__ == version == importlib.metadata.version("quorate")
    assert (pathlib.Path(quorate.__file__).parent / "py.typed").exists()


def test_the_native_module_needs_no_library_of_python() -> None:
    if shutil.which("readelf") is None:
        pytest.skip("readelf is not installed (Debian: apt-get install binutils)")
    from quorate import _native

    path = _native.__file__
    assert path
    needed = subprocess.run(["readelf", "--dynamic", path], capture_output=True, text=True, check=True).stdout
    assert "NEEDED" in needed and "libpython" not in needed


@pytest.mark.long
def test_a_free_threaded_interpreter_serves_threads_and_tasks(cluster: LocalCluster, tmp_path: pathlib.Path) -> None:
    if sysconfig.get_config_var("Py_GIL_DISABLED"):
        assert not free_threaded.has_interpreter_lock()
        free_threaded.work(cluster.endpoints)
        assert not free_threaded.has_interpreter_lock()
        return
    names = ("python3.14t", "python3.15t", "python3.13t")
    interpreter = next((found for name in names if (found := shutil.which(name))), None)
    if interpreter is None:
        pytest.skip(f"none of {', '.join(names)} is installed (uv python install 3.14t)")
    ended_well(sys.executable, "-m", "maturin", "build", "-i", interpreter, "--out", str(tmp_path))
    (wheel,) = tmp_path.glob("*.whl")
    ended_well(interpreter, "-m", "venv", str(tmp_path / "environment"))
    python = str(tmp_path / "environment" / "bin" / "python")
    ended_well(python, "-m", "pip", "install", "--no-index", str(wheel))
    ended_well(python, "tests/free_threaded.py", cluster.endpoints)


def test_a_subinterpreter_is_refused_and_the_main_one_goes_on() -> None:
    program = """
try:
    import _interpreters as interpreters
except ImportError:
    import _xxsubinterpreters as interpreters
code = "try:\\n    import quorate\\nexcept ImportError as refused:\\n    print(refused, flush=True)"
interpreters.run_string(interpreters.create(), code)
import quorate
interpreters.run_string(interpreters.create(), code)
print(quorate.Context.EMPTY.is_empty)
"""
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=TOOL_SECONDS, check=False)
    first, second, works = ended.stdout.splitlines()
    assert first == second, ended
    assert "subinterpreter" in first
    assert "main interpreter" in first
    assert works == "True"
