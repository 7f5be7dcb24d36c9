"""Builds the npm packages: the client, and one package each for a platform's addon and server."""

import json
import shutil
import tempfile
from pathlib import Path
from typing import Any

from . import licenses
from .archives import Tree, executable, file, text, under, write_tar_gz
from .platforms import TRIPLES, Platform
from .project import LICENSE, ROOT, SERVER_SUMMARY, TARGET_DIRECTORY, VERSION, run
from .release import Release

SOURCE = ROOT / "sdk-node"


def build(release: Release) -> None:
    client(release)
    name = release.platform.name
    addon = {f"quorate.{name}.node": executable(release.binaries.node_addon)}
    manifest = platform_manifest(release.platform, "quorate", "Native addon for the Quorate client")
    notices = licenses.for_crate("quorate-napi", release.platform)
    pack(release, manifest | {"main": f"quorate.{name}.node"}, addon | notices)

    manifest = platform_manifest(release.platform, "quorate-server", SERVER_SUMMARY)
    pack(release, manifest, {"bin/quorate": executable(release.binaries.server)} | release.server_licenses)
    if release.is_for_registry:
        manifest = {"name": "quorate-server", "version": VERSION, "description": SERVER_SUMMARY, "license": LICENSE}
        pack(release, manifest | platform_dependencies("quorate-server"), {})


def client(release: Release) -> None:
    manifest = json.loads((SOURCE / "package.json").read_text())
    for field in ("devDependencies", "files", "napi", "scripts"):
        del manifest[field]
    if release.is_for_registry:
        manifest |= platform_dependencies("quorate")
    copied = ("LICENSE-APACHE", "LICENSE-MIT", "README.md", "native.d.ts", "native.js")
    files = {name: file(SOURCE / name) for name in copied}
    files |= {path: executable(SOURCE / path) for path in manifest["bin"].values()}
    pack(release, manifest, files | under("dist", compile_typescript()))


def compile_typescript() -> Tree:
    """Compiles a copy of the sources, so that nothing stale is packaged and running tests keep their node_modules."""
    tools = TARGET_DIRECTORY / "packaging/node"
    stamp, lock = tools / "installed", (SOURCE / "package-lock.json").read_text()
    if not stamp.exists() or stamp.read_text() != lock:
        tools.mkdir(parents=True, exist_ok=True)
        for name in ("package.json", "package-lock.json"):
            shutil.copy(SOURCE / name, tools)
        run("npm", "ci", "--include=dev", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error", cwd=tools)
        stamp.write_text(lock)
    with tempfile.TemporaryDirectory(dir=tools) as directory:
        copy = Path(directory)
        shutil.copytree(SOURCE / "src", copy / "src")
        for name in ("native.d.ts", "package.json", "tsconfig.json"):
            shutil.copy(SOURCE / name, copy)
        run(tools / "node_modules/.bin/tsc", "--project", copy)
        paths = sorted(path for path in (copy / "dist").rglob("*") if path.is_file())
        return {str(path.relative_to(copy / "dist")): file(path) for path in paths}


def platform_manifest(platform: Platform, prefix: str, description: str) -> dict[str, Any]:
    return {
        "name": f"{prefix}-{platform.name}",
        "version": VERSION,
        "description": f"{description} ({platform.name})",
        "license": LICENSE,
        "os": ["linux" if platform.is_linux else "darwin"],
        "cpu": [platform.node_cpu],
        **({"libc": ["musl" if platform.is_musl else "glibc"]} if platform.is_linux else {}),
        "preferUnplugged": True,
    }


def platform_dependencies(prefix: str) -> dict[str, Any]:
    """npm installs only the optional dependency whose os, cpu and libc match the machine."""
    return {"optionalDependencies": {f"{prefix}-{Platform(triple).name}": VERSION for triple in TRIPLES}}


def pack(release: Release, manifest: dict[str, Any], files: Tree) -> None:
    if release.is_dev:
        # npm refuses to publish a private package.
        manifest = manifest | {"private": True}
    tree = under("package", {"package.json": text(json.dumps(manifest, indent=2) + "\n"), **files})
    path = release.output / f"{manifest['name']}-{VERSION}.tgz"
    write_tar_gz(path, tree, release.timestamp, release.compression_level)
