"""Finds the crates that are linked into the zwerm binary.

`cargo tree` resolves features as the build does, so it decides which crates count. `cargo metadata` would also include
those that only tests need, and provides only their details. Build scripts and procedural macros are not linked.
"""

import json
import re
import tomllib
from dataclasses import dataclass
from pathlib import Path

from architectures import Architecture
from commands import ReleaseError, run
from project import ROOT


@dataclass(frozen=True)
class Crate:
    name: str
    version: str
    # An SPDX expression.
    license: str
    authors: tuple[str, ...]
    repository: str | None
    directory: Path
    # The SHA-256 of the package on crates.io, or None for a crate in this repository.
    checksum: str | None

    @property
    def is_third_party(self) -> bool:
        return self.checksum is not None


@dataclass(frozen=True)
class Graph:
    root: Crate
    # The direct dependencies of every crate, including the root.
    dependencies: dict[Crate, set[Crate]]


def ordered(crates: set[Crate]) -> list[Crate]:
    return sorted(crates, key=lambda crate: (crate.name, crate.version))


def read_details() -> dict[tuple[str, str], Crate]:
    lock = tomllib.loads((ROOT / "Cargo.lock").read_text(encoding="utf-8"))
    checksums = {(package["name"], package["version"]): package.get("checksum") for package in lock["package"]}
    crates = {}
    for package in json.loads(run("cargo", "metadata", "--locked", "--format-version", "1", cwd=ROOT))["packages"]:
        key = package["name"], package["version"]
        if package["source"] and not checksums[key]:
            raise ReleaseError(f"{key[0]} {key[1]} has no checksum in Cargo.lock; use a version from crates.io")
        # Older manifests write `MIT/Apache-2.0`, which is not valid SPDX.
        expression = re.sub(r"\s*/\s*", " OR ", package["license"] or "")
        crates[key] = Crate(*key, expression, tuple(package["authors"]), package["repository"],
                            Path(package["manifest_path"]).parent, checksums[key])
    return crates


def read_graph(architecture: Architecture, details: dict[tuple[str, str], Crate]) -> Graph:
    tree = run("cargo", "tree", "--locked", "--package", "zwerm", "--target", architecture.rust_target,
               "--color=never", "--edges", "normal,no-proc-macro", "--prefix", "depth", "--format", " {p}", cwd=ROOT)
    dependencies: dict[Crate, set[Crate]] = {}
    ancestors: list[Crate] = []
    for line in tree.splitlines():
        match = re.match(r"(\d+) (\S+) v(\S+)", line)
        if not match:
            raise ReleaseError(f"failed to parse this line of `cargo tree`; update cargo_graph.py: {line}")
        crate = details[match[2], match[3]]
        if not crate.license:
            raise ReleaseError(f"{crate.name} {crate.version} declares no license; replace the dependency")
        del ancestors[int(match[1]):]
        if ancestors:
            dependencies[ancestors[-1]].add(crate)
        dependencies.setdefault(crate, set())
        ancestors.append(crate)
    return Graph(ancestors[0], dependencies)


def linked(architectures: list[Architecture]) -> dict[Architecture, Graph]:
    details = read_details()
    return {architecture: read_graph(architecture, details) for architecture in architectures}
