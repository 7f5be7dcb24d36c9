"""Compiles the server, the Python module and the Node addon in one Cargo run, so that they share dependencies."""

import json
import os
from dataclasses import dataclass
from pathlib import Path

from .platforms import GLIBC, MACOS, Platform
from .project import ROOT, TARGET_DIRECTORY, BuildError, run
from .tools import tool

CRATES = ("quorate-server", "quorate-python", "quorate-napi")

# The module uses the stable ABI, so the build need not depend on the local interpreter, or be repeated for another.
WITHOUT_PYTHON = {"PYO3_NO_PYTHON": "1"}

# With the workspace-hack crate, this reuses what `cargo run` and `tests/run` have compiled.
DEV_SELECTION = tuple(f"--package={crate}" for crate in (*CRATES, "quorate-workspace-hack"))


@dataclass(frozen=True)
class Binaries:
    server: Path
    python_module: Path
    node_addon: Path


def compile_for(platform: Platform) -> Binaries:
    return binaries_in(compile_optimized(platform), platform)


def compile_beside(platform: Platform, crate: str) -> Path:
    """Compiles the program of another crate, with the very libraries that are in the packages."""
    return compile_optimized(platform, f"--package={crate}", f"--bin={crate}") / crate


def compile_optimized(platform: Platform, *options: str) -> Path:
    """Returns the folder of the outputs."""
    if not Path(run("rustc", "--print", "target-libdir", "--target", platform.triple).strip()).is_dir():
        raise BuildError(f"the Rust target is not installed; run: rustup target add {platform.triple}")
    cargo_home = os.environ.get("CARGO_HOME") or Path.home() / ".cargo"
    # Keeps the builder's home directory out of panic messages.
    flags = [f"--remap-path-prefix={cargo_home}=/cargo"]
    env = {
        # The line tables of the profile would be stripped anyway, and generating them takes time.
        "CARGO_PROFILE_DIST_DEBUG": "false",
        "CARGO_PROFILE_DIST_STRIP": "symbols",
        **WITHOUT_PYTHON,
    }
    command: list[str | Path]
    if platform.is_linux:
        # Zig is the C compiler and linker: it can link against an old glibc or musl for either CPU.
        target = platform.triple if platform.is_musl else f"{platform.triple}.{GLIBC}"
        command = [tool("cargo-zigbuild"), "zigbuild", "--target", target]
        env["CARGO_ZIGBUILD_PYTHON_PATH"] = str(tool("python"))
        env["CARGO_ZIGBUILD_CACHE_DIR"] = str(TARGET_DIRECTORY / "packaging/zigbuild")
    else:
        command = ["cargo", "build", "--target", platform.triple]
        env["MACOSX_DEPLOYMENT_TARGET"] = MACOS
    if platform.is_musl:
        flags.append("-Ctarget-feature=-crt-static")
        env["RUSTC_WORKSPACE_WRAPPER"] = str(ROOT / "packaging/rustc-static")
    # This overrides the user's RUSTFLAGS, which could tie the packages to the local CPU.
    env["CARGO_ENCODED_RUSTFLAGS"] = "\x1f".join(flags)
    command += ["--locked", "--profile", "dist", *(f"--package={crate}" for crate in CRATES)]
    run(*command, *options, env=env)
    return TARGET_DIRECTORY / platform.triple / "dist"


def compile_unoptimized(host: Platform) -> Binaries:
    run("cargo", "build", "--locked", *DEV_SELECTION, env=WITHOUT_PYTHON)
    # Cargo's configuration files can move the target directory.
    workspace = json.loads(run("cargo", "metadata", "--locked", "--no-deps", "--format-version=1"))
    return binaries_in(Path(workspace["target_directory"]) / "debug", host)


def binaries_in(output: Path, platform: Platform) -> Binaries:
    suffix = "so" if platform.is_linux else "dylib"
    return Binaries(output / "quorate", output / f"lib_native.{suffix}", output / f"libquorate_napi.{suffix}")
