"""The supported platforms, and what each package format calls them."""

from dataclasses import dataclass

from .project import BuildError, run

# The oldest versions that Rust's standard library supports on both architectures.
GLIBC = "2.17"
MACOS = "11.0"

TRIPLES = tuple(
    f"{cpu}-{system}"
    for system in ("unknown-linux-gnu", "unknown-linux-musl", "apple-darwin")
    for cpu in ("x86_64", "aarch64")
)


@dataclass(frozen=True)
class Platform:
    triple: str

    @property
    def cpu(self) -> str:
        return self.triple.split("-")[0]

    @property
    def is_linux(self) -> bool:
        return "-linux-" in self.triple

    @property
    def is_musl(self) -> bool:
        return self.triple.endswith("-musl")

    @property
    def architecture(self) -> str:
        """The CPU as Debian and container images name it."""
        return "amd64" if self.cpu == "x86_64" else "arm64"

    @property
    def node_cpu(self) -> str:
        return "x64" if self.cpu == "x86_64" else "arm64"

    @property
    def name(self) -> str:
        """The suffix that sdk-node/native.js expects. It also appears in the names of archives."""
        if self.is_linux:
            return f"linux-{self.node_cpu}-{'musl' if self.is_musl else 'gnu'}"
        return f"darwin-{self.node_cpu}"

    @property
    def wheel_tags(self) -> list[str]:
        if self.is_musl:
            return [f"musllinux_1_2_{self.cpu}"]
        if self.is_linux:
            return [f"manylinux_{GLIBC.replace('.', '_')}_{self.cpu}", f"manylinux2014_{self.cpu}"]
        return [f"macosx_{MACOS.replace('.', '_')}_{'x86_64' if self.cpu == 'x86_64' else 'arm64'}"]

    def runs_on(self, other: Platform) -> bool:
        """Whether this platform's server runs on the other. The musl build is static, so it runs on any Linux."""
        return self == other or (self.is_musl and other.is_linux and self.cpu == other.cpu)


def host() -> Platform:
    triple = run("rustc", "-vV").partition("host: ")[2].split()[0]
    if triple not in TRIPLES:
        raise BuildError(f"packages cannot be built on {triple}")
    return Platform(triple)
