"""Installs the release with each package manager: APT, npm and Cargo."""

import json
import subprocess
from pathlib import Path

from distribution import NATIVE, VERSION, Distribution
from programs import expect, expect_equal, run


def run_script(name: str, *arguments: str | Path) -> None:
    """Runs a test next to this file, which prints its own progress."""
    status = subprocess.run([Path(__file__).with_name(name), *arguments], check=False).returncode
    expect(status == 0, f"tests/packaging/release/{name} failed with status {status}")


def debian(dist: Distribution, _work: Path) -> None:
    """tests/packaging/release/debian passes, which also measures the time to the first message."""
    for architecture in dist.architectures:
        run_script("debian", dist.deb(architecture), *([] if architecture == NATIVE else ["--inspect-only"]))


def cargo_install(_dist: Distribution, _work: Path) -> None:
    """tests/packaging/release/cargo-install passes."""
    run_script("cargo-install")


def npm(dist: Distribution, work: Path) -> None:
    """The adapter installs from its tarball with its types, and Node.js loads it."""
    (work / "package.json").write_text("{}")
    run("npm", "install", "--ignore-scripts", "--no-audit", "--no-fund", "--no-update-notifier", dist.adapter, cwd=work)
    name = "@zwerm/socket.io-adapter"
    installed = work / "node_modules" / name
    manifest = json.loads((installed / "package.json").read_bytes())
    expect_equal("the adapter's version", manifest["version"], VERSION)
    for file in (manifest["types"], "LICENSE"):
        expect((installed / file).is_file(), f"the adapter lacks {file}")
    exported = run("node", "--print", f"typeof require('{name}').createAdapter", cwd=work)
    expect_equal("the type of createAdapter", exported, "function\n")
