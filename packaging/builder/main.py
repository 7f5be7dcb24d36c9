"""Parses the command line, decides which packages to build, and writes them with their checksums."""

import argparse
import hashlib
import shutil
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from . import debian, image, npm, platforms, tarball, toolchains, wheels
from .binaries import compile_for, compile_unoptimized
from .platforms import Platform
from .project import ROOT, BuildError, timestamp
from .release import Release

CHECKSUMS = "SHA256SUMS"

RELEASE_OUTPUT = ROOT / "dist"
DEV_OUTPUT = ROOT / "dev-packages"
DEV_KINDS = ("python", "npm")


@dataclass(frozen=True)
class Kind:
    steps: tuple[Callable[[Release], None], ...]
    # A program that must be installed.
    program: str | None = None
    is_linux_only: bool = False


KINDS = {
    "python": Kind((wheels.build,)),
    "npm": Kind((npm.build,)),
    "tarball": Kind((tarball.build,)),
    "deb": Kind((debian.build,), "dpkg-deb", is_linux_only=True),
    "context": Kind((image.build_context,), is_linux_only=True),
    "image": Kind((image.build_context, image.build_archive), "buildah", is_linux_only=True),
}


def main() -> int:
    arguments = parse()
    try:
        build(arguments)
    except BuildError as error:
        print(f"packaging/build: {error}", file=sys.stderr)
        return 1
    if arguments.dev:
        print("packaging/build: these packages are unoptimized; for production, omit --dev", file=sys.stderr)
    return 0


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="packaging/build", description="Build Quorate's packages.")
    parser.add_argument("kinds", nargs="*", metavar="KIND", help=f"{', '.join(KINDS)} (default: all that can be built)")
    parser.add_argument("--dev", action="store_true", help="wrap the build of `cargo run` for pip and npm, unoptimized")
    parser.add_argument("--target", choices=platforms.TRIPLES, metavar="TRIPLE", help=", ".join(platforms.TRIPLES))
    parser.add_argument("--out", type=Path, help="the output directory (default: dist, dist/TRIPLE or dev-packages)")
    parser.add_argument("--for-registry", action="store_true", help="let npm fetch platform packages from a registry")
    arguments = parser.parse_args()
    if unknown := [kind for kind in arguments.kinds if kind not in KINDS]:
        parser.error(f"unknown kind: {', '.join(unknown)}")
    arguments.out = arguments.out or (DEV_OUTPUT if arguments.dev else RELEASE_OUTPUT / (arguments.target or ""))
    if arguments.dev:
        if arguments.target or arguments.for_registry:
            parser.error("--dev cannot be combined with --target or --for-registry")
        if not set(arguments.kinds) <= set(DEV_KINDS):
            parser.error(f"--dev builds only {' and '.join(DEV_KINDS)}")
        if arguments.out.resolve().is_relative_to(RELEASE_OUTPUT.resolve()):
            parser.error("--dev does not write to dist, which is for releases")
    return arguments


def build(arguments: argparse.Namespace) -> None:
    if problems := "; ".join(filter(None, [toolchains.lacks_compilers(), toolchains.lacks_python()])):
        raise BuildError(problems)
    host = platforms.host()
    platform = Platform(arguments.target) if arguments.target else host
    if platform.is_linux != host.is_linux:
        raise BuildError(f"build {platform.triple} on {'Linux' if platform.is_linux else 'macOS'}")
    kinds = select(arguments, platform, host)
    binaries = compile_unoptimized(host) if arguments.dev else compile_for(platform)
    with tempfile.TemporaryDirectory(prefix="quorate-packages-") as staging:
        release = Release(platform, host, binaries, Path(staging), timestamp(), arguments.for_registry, arguments.dev)
        for step in dict.fromkeys(step for kind in kinds for step in KINDS[kind].steps):
            step(release)
        replace_packages(release.output, arguments.out)


def select(arguments: argparse.Namespace, platform: Platform, host: Platform) -> list[str]:
    """Returns the kinds to build, and prints the reasons for skipping the others. A requested kind is never skipped."""
    kinds = arguments.kinds or (DEV_KINDS if arguments.dev else KINDS)
    skipped = {kind: reason for kind in kinds if (reason := obstacle(KINDS[kind], platform, host))}
    if arguments.kinds and skipped:
        raise BuildError("; ".join(f"cannot build {kind}: {reason}" for kind, reason in skipped.items()))
    for kind, reason in skipped.items():
        print(f"packaging/build: skipped {kind}: {reason}", file=sys.stderr)
    return [kind for kind in kinds if kind not in skipped]


def obstacle(kind: Kind, platform: Platform, host: Platform) -> str | None:
    if kind.is_linux_only and not platform.is_linux:
        return "it requires a Linux target"
    if image.build_context in kind.steps and not platform.is_musl and platform != host:
        return "cross-building an image requires a musl target"
    if kind.program and not shutil.which(kind.program):
        return f"{kind.program} is not installed"
    return toolchains.lacks_node() if npm.build in kind.steps else None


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
