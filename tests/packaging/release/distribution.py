"""Locates and unpacks the files of the release under test."""

import platform
import tomllib
from dataclasses import dataclass
from pathlib import Path

from programs import expect, run

ROOT = Path(__file__).resolve().parents[3]
BUILD = ROOT / "deploy/release/build"
VERSION: str = tomllib.loads((ROOT / "Cargo.toml").read_text(encoding="utf-8"))["workspace"]["package"]["version"]
PROCESSORS = {"amd64": "x86_64", "arm64": "aarch64"}
NATIVE = "arm64" if platform.machine() == "aarch64" else "amd64"


@dataclass(frozen=True)
class Distribution:
    directory: Path

    @property
    def architectures(self) -> list[str]:
        found = [name for name in PROCESSORS if self.tarball(name).is_file()]
        expect(found, f"{self.directory} has no tarball of version {VERSION}; build the release from this checkout")
        return found

    @property
    def image(self) -> Path:
        return self.directory / f"zwerm-{VERSION}-image.oci.tar"

    @property
    def adapter(self) -> Path:
        return self.directory / f"zwerm-socket.io-adapter-{VERSION}.tgz"

    @property
    def notices(self) -> Path:
        return self.directory / "THIRD-PARTY-NOTICES.txt"

    def tarball(self, architecture: str) -> Path:
        return self.directory / f"zwerm-{VERSION}-linux-{architecture}.tar.gz"

    def sbom(self, architecture: str) -> Path:
        return self.directory / f"zwerm-{VERSION}-linux-{architecture}.cdx.json"

    def deb(self, architecture: str) -> Path:
        return self.directory / f"zwerm_{VERSION}-1_{architecture}.deb"

    def unpack(self, architecture: str, work: Path) -> Path:
        """Unpacks a tarball, and returns its top directory."""
        run("tar", "--extract", "--gzip", "--file", self.tarball(architecture), "--directory", work)
        return work / f"zwerm-{VERSION}-linux-{architecture}"
