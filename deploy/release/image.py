"""Writes a multi-platform image as an archive of an OCI image layout, without a container engine.

The user, paths and entry point are those of deploy/Dockerfile, and tests/packaging/release compares the two. Start at `build`.
"""

import hashlib
import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from archives import Directory, Entry, File, compress, tar
from binaries import Binary
from commands import progress
from project import DESCRIPTION, ROOT, Project
from runtime import Runtime

USER = 10001
MEDIA_TYPE = "application/vnd.oci.image.{}"
INDEX, MANIFEST, CONFIG = (MEDIA_TYPE.format(f"{kind}.v1+json") for kind in ("index", "manifest", "config"))
LAYER = MEDIA_TYPE.format("layer.v1.tar+gzip")

SETTINGS = {
    "User": f"{USER}:{USER}",
    "WorkingDir": "/data",
    "Volumes": {"/data": {}},
    "Env": [
        "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
        "SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt",
        "ZWERM_NODE__DATA_DIR=/data",
    ],
    "ExposedPorts": {f"{port}/tcp": {} for port in (1883, 8883, 8083, 8084, 8080, 7100)},
    "Entrypoint": ["/usr/local/bin/zwerm"],
    "Cmd": ["serve"],
}

SYSTEM_FILES: dict[str, Entry] = {
    "etc/passwd": File(f"root:x:0:0::/:/sbin/nologin\nzwerm:x:{USER}:{USER}::/data:/sbin/nologin\n".encode()),
    "etc/group": File(f"root:x:0:\nzwerm:x:{USER}:\n".encode()),
    "etc/nsswitch.conf": File(b"passwd: files\ngroup: files\nhosts: files dns\n"),
    "tmp": Directory(0o1777),
}

Json = dict[str, Any]


@dataclass(frozen=True)
class Platform:
    binary: Binary
    runtime: Runtime
    # The directory with the notices and the SBOM.
    assets: Path


def encode(document: object) -> bytes:
    return json.dumps(document, sort_keys=True, separators=(",", ":")).encode()


def digest(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def blob_path(descriptor: Json) -> str:
    return f"blobs/{descriptor['digest'].replace(':', '/')}"


def add_blob(layout: dict[str, Entry], media_type: str, content: bytes) -> Json:
    """Stores a blob, and returns its descriptor."""
    descriptor = {"mediaType": media_type, "digest": digest(content), "size": len(content)}
    layout[blob_path(descriptor)] = File(content)
    return descriptor


def qualified(repository: str) -> str:
    """Expands a short name as Docker and Kubernetes do. containerd finds an image only by its full name."""
    registry, slash, _ = repository.partition("/")
    if not slash:
        return f"docker.io/library/{repository}"
    return repository if registry == "localhost" or "." in registry or ":" in registry else f"docker.io/{repository}"


def layers(platform: Platform, epoch: int) -> dict[str, bytes]:
    """Returns the uncompressed layers by their descriptions."""
    application: dict[str, Entry] = {
        "usr/local/bin/zwerm": File(platform.binary.path.read_bytes(), 0o755),
        "data": Directory(owner=USER),
    }
    for file in (ROOT / "LICENSE", platform.assets / "THIRD-PARTY-NOTICES.txt", platform.assets / "sbom.cdx.json"):
        application[f"usr/share/doc/zwerm/{file.name}"] = File(file.read_bytes())
    system = platform.runtime.entries | SYSTEM_FILES
    return {"libraries from Debian": tar(system, epoch), "zwerm": tar(application, epoch)}


def build(release: Project, repository: str, platforms: list[Platform], output: Path) -> None:
    name = f"{repository}:{release.version}"
    progress(f"writing the image {name}")
    labels = {f"org.opencontainers.image.{key}": value for key, value in {
        "title": "zwerm", "description": DESCRIPTION, "version": release.version, "revision": release.revision,
        "created": release.timestamp, "licenses": release.license,
    }.items()}
    layout: dict[str, Entry] = {"oci-layout": File(encode({"imageLayoutVersion": "1.0.0"}))}
    manifests: list[Json] = []
    docker_images: list[Json] = []
    for platform in platforms:
        architecture = platform.binary.architecture.name
        target = {"os": "linux", "architecture": architecture}
        contents = layers(platform, release.epoch)
        blobs = [add_blob(layout, LAYER, compress(content, release.epoch)) for content in contents.values()]
        config = add_blob(layout, CONFIG, encode({
            **target,
            "created": release.timestamp,
            "config": {**SETTINGS, "Labels": labels},
            "rootfs": {"type": "layers", "diff_ids": [digest(content) for content in contents.values()]},
            "history": [{"created": release.timestamp, "created_by": description} for description in contents],
        }))
        manifest = {"schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": blobs}
        manifests.append({**add_blob(layout, MANIFEST, encode(manifest)), "platform": target})
        # Docker's classic image store reads only manifest.json, where a tag names one platform. The first one gets the
        # plain tag.
        tags = [f"{name}-{architecture}"] if docker_images else [name]
        docker_images.append({"Config": blob_path(config), "RepoTags": tags, "Layers": list(map(blob_path, blobs))})

    index = add_blob(layout, INDEX, encode(
        {"schemaVersion": 2, "mediaType": INDEX, "manifests": manifests, "annotations": labels}))
    full_name = f"{qualified(repository)}:{release.version}"
    index["annotations"] = {"io.containerd.image.name": full_name, "org.opencontainers.image.ref.name": full_name}
    layout["index.json"] = File(encode({"schemaVersion": 2, "mediaType": INDEX, "manifests": [index]}))
    layout["manifest.json"] = File(encode(docker_images))
    output.write_bytes(tar(layout, release.epoch))
