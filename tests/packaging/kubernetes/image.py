#!/usr/bin/env python3
"""Makes a container image of one layer from programs of this machine, with the libraries that they need.

image.py OUT.tar NAME:TAG PROGRAM=PATH_IN_IMAGE...      the first one is what a container runs
"""

import hashlib
import io
import json
import os
import re
import subprocess
import sys
import tarfile

USERS = {
    "/etc/passwd": b"root:x:0:0::/:\nzwerm:x:10001:10001::/data:\n",
    "/etc/group": b"root:x:0:\nzwerm:x:10001:\n",
}


def libraries(program):
    """What the dynamic linker would load for it; nothing for a static program."""
    listed = subprocess.run(["ldd", program], check=False, capture_output=True, text=True).stdout
    return re.findall(r"(?:=> |^\s+)(/\S+)", listed, re.MULTILINE)


def read(path):
    with open(os.path.realpath(path), "rb") as file:
        return file.read()


def layer(content):
    """A tar archive of these files and the folders above them."""
    folders = {"/tmp", "/data"}
    for path in content:
        while (path := os.path.dirname(path)) != "/":
            folders.add(path)
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        for folder in sorted(folders):
            entry = tarfile.TarInfo(folder[1:])
            entry.type, entry.mode = tarfile.DIRTYPE, 0o755
            tar.addfile(entry)
        for path, data in sorted(content.items()):
            entry = tarfile.TarInfo(path[1:])
            entry.size, entry.mode = len(data), 0o755
            tar.addfile(entry, io.BytesIO(data))
    return out.getvalue()


def main(out, name, programs):
    wanted = [program.split("=") for program in programs]
    needed = {library for file, _ in wanted for library in libraries(file)}
    content = USERS | {library: read(library) for library in needed} | {path: read(file) for file, path in wanted}
    # The image has no ld.so.cache, through which this machine may find a library outside the default directories.
    search_path = ":".join(sorted({os.path.dirname(library) for library in needed}))
    environment = ["PATH=/usr/local/bin:/usr/bin:/bin", f"LD_LIBRARY_PATH={search_path}"]
    data = layer(content)
    digest = hashlib.sha256(data).hexdigest()
    config = json.dumps({
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine], "os": "linux",
        "config": {"Entrypoint": [wanted[0][1]], "Env": environment},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
    }).encode()
    label = hashlib.sha256(config).hexdigest() + ".json"
    manifest = [{"Config": label, "RepoTags": [name], "Layers": [f"{digest}/layer.tar"]}]
    files = {label: config, f"{digest}/layer.tar": data, "manifest.json": json.dumps(manifest).encode()}
    with tarfile.open(out, "w") as tar:
        for path, part in files.items():
            entry = tarfile.TarInfo(path)
            entry.size = len(part)
            tar.addfile(entry, io.BytesIO(part))


if __name__ == "__main__":
    if len(sys.argv) < 4:
        sys.exit(__doc__)
    main(sys.argv[1], sys.argv[2], sys.argv[3:])
