"""Reads the version, commit and time of the release, and checks that all manifests have the same version."""

import json
import os
import re
import tomllib
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from commands import ReleaseError, progress, run

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy/helm/zwerm"
ADAPTER = ROOT / "deploy/npm/socket.io-adapter"
DESCRIPTION = "A highly available, clustered MQTT broker"


@dataclass(frozen=True)
class Project:
    version: str
    license: str
    # The commit, followed by `-dirty` if there are uncommitted changes, or `unknown` outside a Git checkout.
    revision: str
    # The time of everything in the release, in seconds since 1970.
    epoch: int

    @property
    def timestamp(self) -> str:
        return datetime.fromtimestamp(self.epoch, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def cargo_target_directory() -> Path:
    metadata = json.loads(run("cargo", "metadata", "--no-deps", "--format-version", "1", cwd=ROOT))
    return Path(metadata["target_directory"])


def read() -> Project:
    package = tomllib.loads((ROOT / "Cargo.toml").read_text(encoding="utf-8"))["workspace"]["package"]
    check_versions(package["version"])
    revision, epoch = "unknown", os.environ.get("SOURCE_DATE_EPOCH", "")
    if (ROOT / ".git").exists():
        revision, committed = run("git", "log", "-1", "--no-show-signature", "--format=%H %ct", cwd=ROOT).split()
        epoch = epoch or committed
        if run("git", "status", "--porcelain", cwd=ROOT):
            progress("warning: the checkout has uncommitted changes, so nobody can reproduce this release")
            revision += "-dirty"
    # A gzip header stores the time in 32 bits.
    if not re.fullmatch(r"[0-9]{1,10}", epoch) or int(epoch) >= 2**32:
        raise ReleaseError(f"invalid SOURCE_DATE_EPOCH {epoch!r}: expected seconds since 1970, or a Git checkout")
    return Project(package["version"], package["license"], revision, int(epoch))


def check_versions(version: str) -> None:
    found = {}
    chart = (CHART / "Chart.yaml").read_text(encoding="utf-8")
    for key in ("version", "appVersion"):
        match = re.search(rf'^{key}: *"?([^"\s]+)', chart, re.MULTILINE)
        found[f"{key} in {CHART.relative_to(ROOT)}/Chart.yaml"] = match[1] if match else "missing"
    for name in ("package.json", "package-lock.json"):
        manifest = json.loads((ADAPTER / name).read_text(encoding="utf-8"))
        found[f"version in {ADAPTER.relative_to(ROOT)}/{name}"] = manifest.get("version", "missing")
    different = [f"{place} is {other}" for place, other in found.items() if other != version]
    if different:
        raise ReleaseError(f"Cargo.toml has version {version}, but {', and '.join(different)}; make them equal")
