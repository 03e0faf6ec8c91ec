"""Describes one binary as a software bill of materials in CycloneDX 1.6. Start at `render`."""

import hashlib
import json
import re
import uuid
from pathlib import Path
from typing import Any
from urllib.parse import quote

from binaries import Binary
from cargo_graph import Crate, Graph, ordered
from commands import ReleaseError
from project import DESCRIPTION, Project

Json = dict[str, Any]


def reference(crate: Crate) -> str:
    return f"{crate.name}@{crate.version}"


def describe_crate(crate: Crate) -> Json:
    component: Json = {"type": "library", "bom-ref": reference(crate), "name": crate.name, "version": crate.version,
                       "licenses": [{"expression": crate.license}]}
    # A package URL would make scanners mistake one of zwerm's own crates for a crate of that name on crates.io.
    if crate.is_third_party:
        component["purl"] = f"pkg:cargo/{crate.name}@{quote(crate.version)}"
        component["hashes"] = [{"alg": "SHA-256", "content": crate.checksum}]
    if crate.repository:
        component["externalReferences"] = [{"type": "vcs", "url": crate.repository}]
    return component


def describe_mimalloc(crate: Crate) -> Json:
    """Describes the C library in libmimalloc-sys, which scanners know under another name than the crate."""
    header = crate.directory / "mimalloc/include/mimalloc.h"
    match = re.search(r"#define MI_MALLOC_VERSION (\d+)(\d\d)(\d\d)\b", header.read_text(encoding="utf-8"))
    if not match:
        raise ReleaseError(f"failed to find mimalloc's version in {header}; update deploy/release/sbom.py")
    version = ".".join(str(int(part)) for part in match.groups())
    return {"type": "library", "bom-ref": "c:mimalloc", "name": "mimalloc", "version": version,
            "licenses": [{"expression": "MIT"}], "purl": f"pkg:github/microsoft/mimalloc@v{version}"}


def describe_vendored(manifest: Path) -> Json:
    """Describes an npm package that one of zwerm's own crates embeds from a `vendor` directory."""
    package = json.loads(manifest.read_text(encoding="utf-8"))
    name, version = package["name"], package["version"]
    return {"type": "library", "bom-ref": f"npm:{name}", "name": name, "version": version,
            "licenses": [{"expression": package["license"]}], "purl": f"pkg:npm/{name}@{version}"}


def render(release: Project, binary: Binary, graph: Graph) -> str:
    crates = ordered(set(graph.dependencies))
    components = [describe_crate(crate) for crate in crates if crate != graph.root]
    edges = {reference(crate): list(map(reference, ordered(graph.dependencies[crate]))) for crate in crates}

    def add(component: Json, dependent: Crate) -> None:
        components.append(component)
        edges[reference(dependent)].append(component["bom-ref"])
        edges[component["bom-ref"]] = []

    add({"type": "library", "bom-ref": "rust:std", "name": "rust-std", "description": "The Rust standard library",
         "version": binary.compilers["rustc"].split()[0], "licenses": [{"expression": "MIT OR Apache-2.0"}]},
        graph.root)
    for crate in crates:
        if crate.name == "libmimalloc-sys":
            add(describe_mimalloc(crate), crate)
        if not crate.is_third_party:
            for manifest in sorted(crate.directory.glob("**/vendor/*/package.json")):
                add(describe_vendored(manifest), crate)

    checksum = hashlib.sha256(binary.path.read_bytes()).hexdigest()
    properties = {"target": binary.architecture.rust_target, "revision": release.revision,
                  "minimum-glibc": binary.glibc}
    document = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.6",
        "version": 1,
        "metadata": {
            "timestamp": release.timestamp,
            "tools": {"components": [{"type": "application", "name": name, "version": version}
                                     for name, version in binary.compilers.items()]},
            "component": {**describe_crate(graph.root), "type": "application", "description": DESCRIPTION,
                          "hashes": [{"alg": "SHA-256", "content": checksum}]},
            "properties": [{"name": f"zwerm:{name}", "value": value} for name, value in properties.items()],
        },
        "components": components,
        "dependencies": [{"ref": dependent, "dependsOn": needed} for dependent, needed in edges.items()],
    }
    # The serial number is derived from the content, so that the file is reproducible.
    serial = uuid.uuid5(uuid.NAMESPACE_OID, json.dumps(document))
    return json.dumps({**document, "serialNumber": serial.urn}, indent=2) + "\n"
