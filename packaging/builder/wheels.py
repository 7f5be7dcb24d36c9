"""Builds the Python packages: the client's wheel and source distribution, and the server's wheel.

The wheels are assembled here because maturin would compile the crates again for each of them. It still
writes the client's metadata, so that pyproject.toml is its only source.
"""

import base64
import hashlib
import sys
import tempfile
from pathlib import Path

from . import licenses
from .archives import Tree, executable, file, text, under, write_zip
from .project import LICENSE, ROOT, SERVER_SUMMARY, run
from .release import Release
from .tools import tool


def build(release: Release) -> None:
    source, quiet = ROOT / "sdk-python", {"CARGO_TERM_QUIET": "true"}
    if not release.is_dev:
        run(tool("maturin"), "sdist", "--out", release.output, cwd=source, env=quiet)
    with tempfile.TemporaryDirectory() as directory:
        options = ["--metadata-directory", directory, "--interpreter", sys.executable]
        run(tool("maturin"), "pep517", "write-dist-info", *options, cwd=source, env=quiet)
        (dist_info,) = Path(directory).glob("*.dist-info")
        # The Python spelling of the version.
        version = dist_info.stem.removeprefix("quorate-")
        client(release, version, dist_info)
    server(release, version)


def client(release: Release, version: str, dist_info: Path) -> None:
    headers, _, readme = (dist_info / "METADATA").read_text(encoding="utf-8").partition("\n\n")
    source = ROOT / "sdk-python/python"
    paths = sorted(path for path in source.rglob("*") if path.suffix in (".py", ".pyi", ".typed"))
    files = {str(path.relative_to(source)): file(path) for path in paths}
    files["quorate/_native.abi3.so"] = executable(release.binaries.python_module)
    # The extra is not in pyproject.toml, where it would make an install from Git fetch that name from PyPI.
    extra = ["Provides-Extra: server", f"Requires-Dist: quorate-server=={version}; extra == 'server'"]
    notices = licenses.for_crate("quorate-python", release.platform)
    generated = {path.name: file(path) for path in sorted(dist_info.iterdir()) if path.is_file()}
    amended = metadata(headers.splitlines() + extra, notices, readme)
    write_wheel(release, f"quorate-{version}", "cp314-abi3", files, generated | amended)


def server(release: Release, version: str) -> None:
    stem = f"quorate_server-{version}"
    headers = [
        "Metadata-Version: 2.4",
        "Name: quorate-server",
        f"Version: {version}",
        f"Summary: {SERVER_SUMMARY}",
        f"License-Expression: {LICENSE}",
    ]
    readme = "Installs the `quorate` command. The Python client is in the `quorate` package.\n"
    files = {f"{stem}.data/scripts/quorate": executable(release.binaries.server)}
    write_wheel(release, stem, "py3-none", files, metadata(headers, release.server_licenses, readme))


def metadata(headers: list[str], notices: Tree, readme: str) -> Tree:
    lines = [line for line in headers if not line.startswith("License-File:")]
    lines += [f"License-File: {name}" for name in notices]
    return {"METADATA": text("\n".join([*lines, "", readme])), **under("licenses", notices)}


def write_wheel(release: Release, stem: str, interpreter: str, files: Tree, dist_info: Tree) -> None:
    platforms = release.platform.wheel_tags
    if release.is_dev and release.platform.is_linux:
        # It needs this machine's C library, so it is not a manylinux wheel.
        platforms = [f"linux_{release.platform.cpu}"]
    wheel = ["Wheel-Version: 1.0", "Generator: quorate-packaging", "Root-Is-Purelib: false"]
    wheel += [f"Tag: {interpreter}-{platform}" for platform in platforms]
    tree = files | under(f"{stem}.dist-info", dist_info | {"WHEEL": text("\n".join([*wheel, ""]))})
    record = f"{stem}.dist-info/RECORD"
    rows = [record_row(name, entry.data or b"") for name, entry in tree.items()]
    tree[record] = text("\n".join([*rows, f"{record},,", ""]))
    path = release.output / f"{stem}-{interpreter}-{'.'.join(sorted(platforms))}.whl"
    write_zip(path, tree, release.timestamp, release.compression_level)


def record_row(name: str, data: bytes) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()
    return f"{name},sha256={digest},{len(data)}"
