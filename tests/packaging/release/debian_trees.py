"""Creates Debian file trees with debootstrap, and caches them between runs."""

import fcntl
import os
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from debian_machine import run, without_init
from programs import install, install_packages

# The programs that the host needs, and their packages.
HOST_TOOLS = {
    "debootstrap": "debootstrap",
    "systemd-nspawn": "systemd-container",
    "nsenter": "util-linux",
    "pgrep": "procps",
    "readelf": "binutils",
}
KEYRING = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
# The base has none of zwerm's optional dependencies, so that apt has to install what the package declares.
BASE_PACKAGES = "systemd,systemd-sysv,man-db,bash-completion"


def install_host_tools() -> None:
    install(HOST_TOOLS)
    if not KEYRING.exists():
        install_packages(["debian-archive-keyring"])


def configured_mirror() -> str | None:
    """Returns the Debian mirror in the host's apt sources. Hosts with another distribution have none."""
    query = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian", "Identifier: Packages"]
    mirrors = subprocess.run(query, capture_output=True, text=True, check=False).stdout.split()
    return next((mirror for mirror in mirrors if mirror.startswith(("http://", "https://"))), None)


def copy_tree(source: Path, destination: Path) -> Path:
    run(["cp", "--archive", "--reflink=auto", source, destination])
    return destination


def apt_get(tree: Path, arguments: str) -> None:
    """Updates the package lists of a tree and runs apt-get in it, with the network and the proxy of the host."""
    proxies = [f"{name}={os.environ[name]}" for name in ("http_proxy", "https_proxy", "no_proxy") if name in os.environ]
    command = f"env {' '.join(proxies)} apt-get --yes --no-install-recommends -o Acquire::Languages=none"
    with without_init(tree, network=True) as machine:
        machine.run(f"{command} update --error-on=any && {command} {arguments}")


@dataclass(frozen=True)
class TreeCache:
    """The trees of one Debian release. Callers must not modify them."""

    directory: Path
    suite: str
    mirror: str | None

    def base(self) -> Path:
        """Returns a minimal system with systemd."""

        def create(tree: Path) -> None:
            options = ["--variant=minbase", f"--include={BASE_PACKAGES}", f"--keyring={KEYRING}"]
            # debootstrap mounts /proc in the tree. In a mount namespace, an interrupted run leaves no mount behind.
            run(["unshare", "--mount", "debootstrap", *options, self.suite, tree, *filter(None, [self.mirror])])
            apt_get(tree, "clean")

        return self._cached("base", create)

    def lintian(self) -> Path:
        """Returns a system with lintian."""
        base = self.base()
        return self._cached("lintian", lambda tree: apt_get(copy_tree(base, tree), "install lintian"))

    def _cached(self, name: str, create: Callable[[Path], None]) -> Path:
        tree = self.directory / f"{self.suite}-{name}"
        self.directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        with tree.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not tree.exists():
                print(f"debian: creating {tree}, which takes a few minutes and is kept for later runs", flush=True)
                partial = tree.with_suffix(".partial")
                run(["rm", "-rf", "--one-file-system", partial])
                create(partial)
                partial.rename(tree)
        return tree
