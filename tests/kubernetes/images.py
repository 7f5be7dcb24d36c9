"""Container images for the test cluster. Like the released image, they hold one program and no shell."""

import hashlib
import io
import json
import platform
import re
import subprocess
import tarfile
from pathlib import Path


def write_image(archive: Path, tag: str, program: str, *arguments: str) -> None:
    """Writes an archive in the format of `docker save`, with `program` and the libraries that it loads."""
    name = tag.split("/")[-1].split(":")[0]
    # ldd fails for a static program.
    linked = subprocess.run(["ldd", program], capture_output=True, text=True, check=False).stdout
    libraries = {path[1:]: Path(path).read_bytes() for path in re.findall(r"(/\S+) \(0x", linked)}
    layer = tar(
        {f"usr/bin/{name}": Path(program).read_bytes(), "etc/nsswitch.conf": b"hosts: files dns\n", **libraries}
    )
    # The image has no ld.so.cache, and a compiler's runtime may be outside the default folders.
    folders = ":".join(sorted({f"/{Path(path).parent}" for path in libraries}))
    environment = ["PATH=/usr/bin", f"LD_LIBRARY_PATH={folders}"]
    config = {
        "os": "linux",
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
        "config": {"Entrypoint": [name, *arguments], "Env": environment, "User": "65532:65532"},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [tag], "Layers": ["layer.tar"]}]
    metadata = {"manifest.json": json.dumps(manifest).encode(), "config.json": json.dumps(config).encode()}
    archive.write_bytes(tar({**metadata, "layer.tar": layer}))


def tar(files: dict[str, bytes]) -> bytes:
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w") as archive:
        for name, data in files.items():
            info = tarfile.TarInfo(name)
            info.mode, info.size = 0o755, len(data)
            archive.addfile(info, io.BytesIO(data))
    return output.getvalue()
