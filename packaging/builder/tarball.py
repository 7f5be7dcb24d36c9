"""Builds the server tarball, laid out for extraction into a prefix such as /usr/local."""

from .archives import executable, file, under, write_tar_gz
from .project import ROOT, VERSION
from .release import Release


def build(release: Release) -> None:
    documents = dict(release.server_licenses)
    if release.platform.is_linux:
        documents |= {path.name: file(path) for path in sorted((ROOT / "deploy/systemd").iterdir())}
    # Only Debian's zsh searches vendor-completions.
    shared = {
        path.replace("zsh/vendor-completions", "zsh/site-functions"): entry
        for path, entry in release.shared_files.items()
    }
    tree = {"bin/quorate": executable(release.binaries.server)}
    tree |= under("share", shared | under("doc/quorate", documents))
    # The name must not look like a source distribution of `quorate` or `quorate-server` to `pip --find-links`.
    stem = f"quorate.{VERSION}.{release.platform.name}"
    # Without entries for directories, tar leaves the modes of existing ones and symbolic links to them alone.
    write_tar_gz(release.output / f"{stem}.tar.gz", dict(sorted(under(stem, tree).items())), release.timestamp)
