"""The inputs that the package formats share. Each is computed on first use."""

import tempfile
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from . import licenses
from .archives import DEFAULT_LEVEL, Tree, file, gzipped, text
from .binaries import Binaries, compile_for
from .platforms import Platform
from .project import run


@dataclass(frozen=True)
class Release:
    platform: Platform
    host: Platform
    binaries: Binaries
    # The directory that the packages are written to.
    output: Path
    timestamp: int
    # Whether packages may name each other as dependencies, which makes npm look them up in a registry.
    is_for_registry: bool
    # Whether the binaries are unoptimized, and linked only for this machine.
    is_dev: bool

    @property
    def compression_level(self) -> int:
        return 1 if self.is_dev else DEFAULT_LEVEL

    @cached_property
    def server_licenses(self) -> Tree:
        return licenses.for_crate("quorate-server", self.platform)

    @cached_property
    def local_server(self) -> Path:
        """A server that runs on this machine. A cross build has to compile one."""
        return (self.binaries if self.platform.runs_on(self.host) else compile_for(self.host)).server

    @cached_property
    def shared_files(self) -> Tree:
        """Man pages and shell completions, relative to a `share` directory."""
        completions = {
            "bash": "bash-completion/completions/quorate",
            "fish": "fish/vendor_completions.d/quorate.fish",
            "zsh": "zsh/vendor-completions/_quorate",
        }
        tree = {path: text(run(self.local_server, "completions", shell)) for shell, path in completions.items()}
        with tempfile.TemporaryDirectory() as directory:
            run(self.local_server, "completions", "--man-pages", directory)
            return tree | {f"man/man1/{page.name}.gz": gzipped(file(page)) for page in Path(directory).iterdir()}
