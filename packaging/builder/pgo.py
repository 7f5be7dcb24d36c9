"""Profile-guided optimization: builds an instrumented server, trains it, and builds again with the profile."""

import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path

from . import training
from .project import ROOT, TARGET_DIRECTORY, BuildError, run

STEPS = ("instrument", "train", "optimize")


def build(command: Sequence[str | Path], env: Mapping[str, str], server: Path, steps: Sequence[str] = STEPS) -> None:
    """Runs a Cargo command that produces `server`, twice.

    A profile identifies functions by symbol name, which depends on the target, the features, the Cargo profile and the
    wrapper's path. The two passes must therefore differ only in the flag that the wrapper adds.
    """
    folder, profdata = server.parent / "pgo", llvm_profdata()
    instrumented, raw, merged = folder / "quorate", folder / "raw", folder / "merged.profdata"
    folder.mkdir(parents=True, exist_ok=True)
    env = {
        **env,
        "RUSTC_WORKSPACE_WRAPPER": str(ROOT / "packaging/rustc-pgo"),
        "PGO_NEXT_WRAPPER": env.get("RUSTC_WORKSPACE_WRAPPER", ""),
    }
    if "instrument" in steps:
        run(*command, env={**env, "PGO_FLAG": f"-Cprofile-generate={raw}"})
        # Moved, so that nobody measures or ships it if a later step fails.
        instrumented.unlink(missing_ok=True)
        server.rename(instrumented)
    if "train" in steps:
        if not instrumented.exists():
            raise BuildError("there is no instrumented server; run the instrument step first")
        shutil.rmtree(raw, ignore_errors=True)
        training.train(instrumented)
        if not (profiles := list(raw.glob("*.profraw"))):
            raise BuildError(f"the training run wrote no profile to {raw}; unset LLVM_PROFILE_FILE if it is set")
        run(profdata, "merge", "--output", merged, *profiles)
    if "optimize" in steps:
        if not merged.exists():
            raise BuildError("there is no profile; run the train step first")
        run(*command, env={**env, "PGO_FLAG": f"-Cprofile-use={merged}"})


def llvm_profdata() -> Path:
    """Returns the tool for rustc's LLVM version: rustup's if it is installed, or else conda-forge's."""
    bundled = Path(run("rustc", "--print", "target-libdir").strip()).with_name("bin") / "llvm-profdata"
    if bundled.exists():
        return bundled
    major = run("rustc", "-vV").partition("LLVM version: ")[2].partition(".")[0]
    prefix = TARGET_DIRECTORY / f"tools/llvm-tools-{major}"
    if not (prefix / "bin/llvm-profdata").exists():
        if not shutil.which("micromamba"):
            raise BuildError("llvm-profdata is missing; run `rustup component add llvm-tools`, or install micromamba")
        run("micromamba", "create", "-qy", "--prefix", prefix, "--channel", "conda-forge", f"llvm-tools={major}")
    return prefix / "bin/llvm-profdata"
