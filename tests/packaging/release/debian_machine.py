"""Runs commands in a Debian file tree with systemd-nspawn, either directly or after booting it with systemd."""

import os
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from programs import Failure, wait_until

# The limit for one command or condition. It only turns a hang into a failure, so it is generous.
TIMEOUT_SECONDS = 900
ENVIRONMENT = ["PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LANG=C.UTF-8", "DEBIAN_FRONTEND=noninteractive"]
# The hierarchies in which systemd tracks processes: that of cgroups v2, and the two of the hybrid layout.
CGROUP_ROOTS = [Path("/sys/fs/cgroup"), Path("/sys/fs/cgroup/unified"), Path("/sys/fs/cgroup/systemd")]


def run(command: Sequence[str | Path]) -> str:
    """Runs a command that must succeed, and returns its standard output and standard error."""
    result = subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
        timeout=TIMEOUT_SECONDS,
        check=False,
    )
    if result.returncode != 0:
        raise Failure(f"`{' '.join(map(str, command))}` exited with {result.returncode}:\n{result.stdout}")
    return result.stdout.strip()


@dataclass(frozen=True)
class Machine:
    """A Debian system in which shell commands run as root."""

    launcher: Sequence[str | Path]

    def run(self, script: str) -> str:
        return run([*self.launcher, "env", "-i", *ENVIRONMENT, "bash", "-euo", "pipefail", "-c", script])

    def succeeds(self, script: str) -> bool:
        try:
            self.run(script)
        except Failure:
            return False
        return True

    def expect(self, script: str, expected: str) -> None:
        if (output := self.run(script)) != expected:
            raise Failure(f"`{script}` printed {output!r} instead of {expected!r}")

    def expect_containing(self, script: str, expected: str) -> None:
        if expected not in (output := self.run(script)):
            raise Failure(f"`{script}` did not print {expected!r}:\n{output}")

    def wait_for(self, script: str) -> None:
        wait_until(f"`{script}` succeeds", lambda: self.succeeds(script))


@contextmanager
def own_cgroup() -> Iterator[list[str]]:
    """Yields the systemd-nspawn command, prepared to run in a cgroup of its own.

    systemd-nspawn asks the host's systemd for one. On a host without systemd, this function creates and removes it.
    """
    nspawn = ["systemd-nspawn", "--quiet", "--register=no", "--link-journal=no", f"--machine=zwerm-{os.getpid()}"]
    if Path("/run/systemd/system").is_dir():
        yield nspawn
        return
    groups = [root / f"zwerm-debian-{os.getpid()}" for root in CGROUP_ROOTS if (root / "cgroup.procs").exists()]
    for group in groups:
        group.mkdir()
    enter = "".join(f"echo $$ > {group}/cgroup.procs; " for group in groups)
    # systemd-nspawn expects a tmpfs for its runtime files, and /run may be on a disk on such a host.
    mount = "mkdir -p /run/systemd/nspawn; mount -t tmpfs tmpfs /run/systemd/nspawn; "
    try:
        yield ["unshare", "--mount", "sh", "-ec", enter + mount + 'exec "$@"', "sh", *nspawn, "--keep-unit"]
    finally:
        for group in groups:
            for directory, _, _ in os.walk(group, topdown=False):
                os.rmdir(directory)


@contextmanager
def without_init(tree: Path, *options: str, network: bool = False) -> Iterator[Machine]:
    """Yields a machine on which systemd is not running, as in a chroot or a container build."""
    access = ["--resolv-conf=copy-host", "--bind-ro=/etc/hosts"] if network else ["--private-network"]
    with own_cgroup() as nspawn:
        yield Machine([*nspawn, f"--directory={tree}", "--pipe", "--as-pid2", *access, *options])


def init_process(nspawn_pid: int) -> str | None:
    """Returns the host's process ID of the container's systemd, once that is running."""
    children = subprocess.run(["pgrep", "-xP", str(nspawn_pid), "systemd"], capture_output=True, text=True, check=False)
    return children.stdout.strip() or None


@contextmanager
def booted(tree: Path) -> Iterator[Machine]:
    """Boots the tree with systemd as process 1 and only a loopback interface, and powers it off afterward."""
    console = tree.with_suffix(".console")
    with own_cgroup() as nspawn, console.open("w") as log:
        command = [*nspawn, f"--directory={tree}", "--boot", "--private-network", "--console=read-only"]
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        try:
            wait_until("systemd starts", lambda: process.poll() is not None or init_process(process.pid) is not None)
            if (init := init_process(process.pid)) is None:
                raise Failure(f"failed to boot {tree}:\n{console.read_text(errors='replace')}")
            machine = Machine(["nsenter", "--all", "--target", init])
            machine.wait_for("systemctl is-active multi-user.target")
            yield machine
        finally:
            # systemd-nspawn turns SIGTERM into an orderly shutdown.
            process.terminate()
            try:
                process.wait(TIMEOUT_SECONDS)
            except subprocess.TimeoutExpired:
                if (init := init_process(process.pid)) is not None:
                    os.kill(int(init), signal.SIGKILL)
                process.wait()
