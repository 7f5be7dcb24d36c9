"""Builds the Debian package from the templates in packaging/debian."""

import email.utils
import hashlib
import os
import tempfile
from pathlib import Path
from string import Template

from .archives import Tree, executable, file, gzipped, text, under, write_directory
from .platforms import GLIBC
from .project import ROOT, VERSION, run
from .release import Release

SOURCE = ROOT / "packaging/debian"
CONFIGURATION = "etc/quorate/quorate.toml"

# The project has no contact address. DEBFULLNAME and DEBEMAIL are the variables that Debian's own tools use.
ADDRESS = os.environ.get("DEBEMAIL", "nobody@quorate.invalid")
MAINTAINER = f"{os.environ.get('DEBFULLNAME', 'Quorate developers')} <{ADDRESS}>"


def build(release: Release) -> None:
    # A tilde makes a prerelease sort before its release.
    version = VERSION.replace("-", "~")
    payload = installed_files(release, version)
    contents = {name: entry.data or b"" for name, entry in sorted(payload.items())}
    control = Template((SOURCE / "control").read_text()).substitute(
        version=version,
        architecture=release.platform.architecture,
        maintainer=MAINTAINER,
        size=sum(len(data) // 1024 + 1 for data in contents.values()),
        libc="" if release.platform.is_musl else f", libc6 (>= {GLIBC})",
    )
    del contents[CONFIGURATION]
    digests = (f"{hashlib.md5(data, usedforsecurity=False).hexdigest()}  {name}\n" for name, data in contents.items())
    metadata = {"control": text(control), "conffiles": text(f"/{CONFIGURATION}\n"), "md5sums": text("".join(digests))}
    metadata |= {script: executable(SOURCE / script) for script in ("postinst", "prerm", "postrm")}

    package = release.output / f"quorate_{version}_{release.platform.architecture}.deb"
    with tempfile.TemporaryDirectory() as directory:
        Path(directory).chmod(0o755)
        write_directory(Path(directory), payload | under("DEBIAN", metadata))
        # Older versions of dpkg cannot read zstd, which is Ubuntu's default.
        options = ["--root-owner-group", "-Zxz", "--build"]
        run("dpkg-deb", *options, directory, package, env={"SOURCE_DATE_EPOCH": str(release.timestamp)})


def installed_files(release: Release, version: str) -> Tree:
    date = email.utils.formatdate(release.timestamp).replace("-0000", "+0000")
    changelog = f"quorate ({version}) stable; urgency=medium\n\n  * See NEWS.gz.\n\n -- {MAINTAINER}  {date}\n"
    documents = {
        "NEWS.gz": gzipped(file(ROOT / "CHANGELOG.md")),
        "THIRD-PARTY-LICENSES.gz": gzipped(release.server_licenses["THIRD-PARTY-LICENSES"]),
        "changelog.gz": gzipped(text(changelog)),
        "copyright": text(f"{(SOURCE / 'copyright').read_text()}\n{(ROOT / 'LICENSE-MIT').read_text()}"),
    }
    units = ("quorate.service", "quorate-backup.service", "quorate-backup.timer", "quorate-redis.service")
    return {
        CONFIGURATION: file(ROOT / "deploy/systemd/quorate.toml"),
        **under("lib/systemd/system", {name: file(ROOT / "deploy/systemd" / name) for name in units}),
        "usr/bin/quorate": executable(release.binaries.server),
        **under("usr/share", release.shared_files | under("doc/quorate", documents)),
    }
