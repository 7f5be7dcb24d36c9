"""Parses the command line, decides which packages to build, and writes them with their checksums."""

import argparse
import hashlib
import shutil
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from . import debian, image, npm, platforms, tarball, wheels
from .binaries import compile_for
from .platforms import Platform
from .project import ROOT, BuildError, timestamp
from .release import Release

CHECKSUMS = "SHA256SUMS"


@dataclass(frozen=True)
class Kind:
    steps: tuple[Callable[[Release], None], ...]
    # A program that must be installed.
    program: str | None = None
    is_linux_only: bool = False


KINDS = {
    "python": Kind((wheels.build,)),
    "npm": Kind((npm.build,), "npm"),
    "tarball": Kind((tarball.build,)),
    "deb": Kind((debian.build,), "dpkg-deb", is_linux_only=True),
    "context": Kind((image.build_context,), is_linux_only=True),
    "image": Kind((image.build_context, image.build_archive), "buildah", is_linux_only=True),
}


def main() -> int:
    parser = argparse.ArgumentParser(prog="packaging/build", description="Build Quorate's packages.")
    parser.add_argument("kinds", nargs="*", metavar="KIND", help=f"{', '.join(KINDS)} (default: all that can be built)")
    parser.add_argument("--target", choices=platforms.TRIPLES, metavar="TRIPLE", help=", ".join(platforms.TRIPLES))
    parser.add_argument("--out", type=Path, help="the output directory (default: dist, or dist/TRIPLE with --target)")
    parser.add_argument("--for-registry", action="store_true", help="let npm fetch platform packages from a registry")
    parser.add_argument("--pgo", action="store_true", help="use profile-guided optimization, which compiles twice")
    arguments = parser.parse_args()
    if unknown := [kind for kind in arguments.kinds if kind not in KINDS]:
        parser.error(f"unknown kind: {', '.join(unknown)}")
    output = arguments.out or ROOT / "dist" / (arguments.target or "")
    try:
        host = platforms.host()
        platform = Platform(arguments.target) if arguments.target else host
        if platform.is_linux != host.is_linux:
            raise BuildError(f"build {platform.triple} on {'Linux' if platform.is_linux else 'macOS'}")
        if arguments.pgo and not platform.runs_on(host):
            raise BuildError(f"--pgo runs the server, and this machine cannot run {platform.triple}")
        kinds, skipped = select(arguments.kinds, platform, host)
        binaries = compile_for(platform, with_pgo=arguments.pgo)
        with tempfile.TemporaryDirectory(prefix="quorate-packages-") as staging:
            release = Release(platform, host, binaries, Path(staging), timestamp(), arguments.for_registry)
            for step in dict.fromkeys(step for kind in kinds for step in KINDS[kind].steps):
                step(release)
            replace_packages(release.output, output)
    except BuildError as error:
        print(f"packaging/build: {error}", file=sys.stderr)
        return 1
    for kind, reason in skipped.items():
        print(f"packaging/build: skipped {kind}: {reason}", file=sys.stderr)
    return 0


def select(requested: list[str], platform: Platform, host: Platform) -> tuple[list[str], dict[str, str]]:
    """Returns the kinds to build, and the reasons for skipping the others. A requested kind is never skipped."""
    skipped = {kind: reason for kind in requested or KINDS if (reason := obstacle(KINDS[kind], platform, host))}
    if requested and skipped:
        raise BuildError("; ".join(f"cannot build {kind}: {reason}" for kind, reason in skipped.items()))
    return [kind for kind in requested or KINDS if kind not in skipped], skipped


def obstacle(kind: Kind, platform: Platform, host: Platform) -> str | None:
    if kind.is_linux_only and not platform.is_linux:
        return "it requires a Linux target"
    if image.build_context in kind.steps and not platform.is_musl and platform != host:
        return "cross-building an image requires a musl target"
    if kind.program and not shutil.which(kind.program):
        return f"{kind.program} is not installed"
    return None


def replace_packages(staging: Path, output: Path) -> None:
    """Replaces the previous build's files. Other files in the output directory are left alone."""
    if (output / CHECKSUMS).exists():
        for line in (output / CHECKSUMS).read_text().splitlines():
            previous = output / line.partition("  ")[2]
            if previous.is_file() and previous.resolve().is_relative_to(output.resolve()):
                previous.unlink()
    lines = []
    for path in sorted(path for path in staging.rglob("*") if path.is_file()):
        name = path.relative_to(staging)
        (output / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(path, output / name)
        lines.append(f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {name}\n")
        print(f"{path.stat().st_size / 1e6:6.1f} MB  {output / name}")
    (output / CHECKSUMS).write_text("".join(lines))
