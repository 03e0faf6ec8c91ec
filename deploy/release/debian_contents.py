"""Lays out the files and the control data of the Debian package in a directory, which dpkg-deb archives."""

import gzip
import hashlib
import math
import os
from dataclasses import dataclass
from datetime import UTC, datetime
from email.utils import format_datetime
from pathlib import Path
from string import Template

import elf
from architectures import Architecture
from commands import ReleaseError
from project import ROOT

SOURCES = ROOT / "deploy/debian"
BINARY = "usr/bin/zwerm"
DOCUMENTS = "usr/share/doc/zwerm"
MAINTAINER_SCRIPTS = ["postinst", "prerm", "postrm"]
OTHER_DEPENDENCIES = [
    # Connectors, JWT key sets and HTTP authentication verify servers against the system's trust store.
    "ca-certificates",
    # The unit reloads the node with /bin/kill.
    "procps",
    # postinst creates the service user with systemd-sysusers.
    "systemd | systemd-standalone-sysusers | systemd-sysusers",
]

# Paths in the package, and their sources in the repository and in the assets directory.
REPOSITORY_FILES = {
    "etc/zwerm/zwerm.toml": "deploy/debian/zwerm.toml",
    "etc/needrestart/conf.d/zwerm.conf": "deploy/debian/needrestart.conf",
    "usr/lib/sysusers.d/zwerm.conf": "deploy/systemd/zwerm.sysusers",
    f"{DOCUMENTS}/README.Debian": "deploy/debian/README.Debian",
    f"{DOCUMENTS}/changelog.gz": "CHANGELOG.md",
    f"{DOCUMENTS}/copyright": "deploy/debian/copyright",
}
ASSET_FILES = {
    "usr/share/bash-completion/completions/zwerm": "completions/zwerm.bash",
    "usr/share/fish/vendor_completions.d/zwerm.fish": "completions/zwerm.fish",
    "usr/share/zsh/vendor-completions/_zwerm": "completions/_zwerm",
    "usr/share/man/man1/zwerm.1.gz": "man/man1/zwerm.1",
    f"{DOCUMENTS}/THIRD-PARTY-NOTICES.txt": "THIRD-PARTY-NOTICES.txt",
    f"{DOCUMENTS}/sbom.cdx.json": "sbom.cdx.json",
}
# The sections of the manual that an operator needs on the machine.
MANUAL_SECTIONS = ["getting-started", "concepts", "guides", "operations", "reference"]


@dataclass(frozen=True)
class Package:
    """The inputs of one build. `version` is the full Debian version, and `timestamp` is in seconds since 1970."""

    binary: Path
    assets: Path
    architecture: Architecture
    version: str
    maintainer: str
    homepage: str | None
    timestamp: int


def write(path: Path, content: bytes) -> None:
    """Writes a file, which is compressed if its name ends with `.gz`."""
    path.parent.mkdir(parents=True, exist_ok=True)
    if path.suffix != ".gz":
        path.write_bytes(content)
        return
    # Debian's policy requires the highest level, which is not Python's default.
    with (path.open("wb") as file,
          gzip.GzipFile(filename="", fileobj=file, mode="wb", compresslevel=9, mtime=0) as compressed):
        compressed.write(content)


def copied_files(assets: Path) -> dict[str, Path]:
    if missing := [name for name in ASSET_FILES.values() if not (assets / name).is_file()]:
        raise ReleaseError(f"{assets} lacks {', '.join(missing)}; deploy/release/build generates these files")
    files = {path: ROOT / source for path, source in REPOSITORY_FILES.items()}
    files |= {path: assets / source for path, source in ASSET_FILES.items()}
    files |= {f"usr/share/man/man1/{page.name}.gz": page for page in assets.glob("man/man1/*.1")}
    for section in MANUAL_SECTIONS:
        pages = (ROOT / "docs" / section).rglob("*.md")
        files |= {f"{DOCUMENTS}/{page.relative_to(ROOT)}": page for page in pages}
    return files


def unit() -> str:
    """Adapts the unit for manual installations to the package, which has its binary elsewhere and has manual pages."""
    text = (ROOT / "deploy/systemd/zwerm.service").read_text(encoding="utf-8")
    for old, new in [
        ("See deploy/README.md for installation instructions.", "To change a setting, run `systemctl edit zwerm`."),
        ("\nWants=", f"\nDocumentation=man:zwerm-serve(1) file:/{DOCUMENTS}/README.Debian\nWants="),
        ("ExecStart=/usr/local/bin/zwerm ", f"ExecStart=/{BINARY} "),
    ]:
        if text.count(old) != 1:
            raise ReleaseError(f"deploy/systemd/zwerm.service must contain {old!r} once; update `unit` in {__file__}")
        text = text.replace(old, new)
    return text


def changelog(package: Package) -> str:
    date = format_datetime(datetime.fromtimestamp(package.timestamp, UTC))
    return (
        f"zwerm ({package.version}) stable; urgency=medium\n\n"
        "  * New upstream release. See changelog.gz for the changes.\n\n"
        f" -- {package.maintainer}  {date}\n"
    )


def library_dependencies(binary: Path) -> list[str]:
    """Returns the entries of Depends for the shared libraries of a binary, such as `libc6 (>= 2.34)`."""
    return [
        f"{package} (>= {'.'.join(map(str, release))})" if release else package
        for package, release in sorted(elf.needed_packages(binary).items())
    ]


def write_control_files(package: Package, root: Path) -> None:
    entries = sorted(root.rglob("*"))
    files = {str(path.relative_to(root)): path for path in entries if path.is_file()}
    conffiles = [name for name in files if name.startswith("etc/")]
    control = Template((SOURCES / "control").read_text(encoding="utf-8")).substitute(
        version=package.version,
        architecture=package.architecture.name,
        maintainer=package.maintainer,
        # As in dpkg-gencontrol, each file is rounded up to a KiB, and each directory counts as one.
        installed_size=sum(math.ceil(path.stat().st_size / 1024) if path.is_file() else 1 for path in entries),
        depends=", ".join(library_dependencies(root / BINARY) + OTHER_DEPENDENCIES),
    )
    if package.homepage:
        control += f"Homepage: {package.homepage}\n"
    # dpkg records the checksums of conffiles itself.
    checksums = [
        f"{hashlib.md5(path.read_bytes(), usedforsecurity=False).hexdigest()}  {name}\n"
        for name, path in files.items()
        if name not in conffiles
    ]
    write(root / "DEBIAN/control", control.encode())
    write(root / "DEBIAN/conffiles", "".join(f"/{name}\n" for name in conffiles).encode())
    write(root / "DEBIAN/md5sums", "".join(checksums).encode())
    for script in MAINTAINER_SCRIPTS:
        write(root / "DEBIAN" / script, (SOURCES / script).read_bytes())


def normalize(root: Path, timestamp: int) -> None:
    """Makes modes and times independent of the umask and the clock."""
    executables = {root / BINARY, *(root / "DEBIAN" / script for script in MAINTAINER_SCRIPTS)}
    for path in [root, *root.rglob("*")]:
        path.chmod(0o755 if path.is_dir() or path in executables else 0o644)
        os.utime(path, (timestamp, timestamp))


def stage(package: Package, root: Path) -> None:
    """Creates the complete tree of the package in `root`."""
    elf.check_architecture(package.binary, package.architecture)
    for path, source in {BINARY: package.binary, **copied_files(package.assets)}.items():
        write(root / path, source.read_bytes())
    elf.strip(root / BINARY, package.architecture)
    write(root / "usr/lib/systemd/system/zwerm.service", unit().encode())
    write(root / DOCUMENTS / "changelog.Debian.gz", changelog(package).encode())
    write_control_files(package, root)
    normalize(root, package.timestamp)
