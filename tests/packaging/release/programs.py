"""Installs and runs the programs that the release checks use, and reports what went wrong."""

import os
import shlex
import shutil
import subprocess
import time
from collections.abc import Callable, Mapping
from pathlib import Path

TIMEOUT_SECONDS = 1800


class Failure(Exception):
    """A check did not pass."""


def expect(condition: object, problem: str) -> None:
    if not condition:
        raise Failure(problem)


def expect_equal(subject: str, actual: object, expected: object) -> None:
    if isinstance(actual, set) and isinstance(expected, set):
        expect(actual == expected, f"{subject}: unexpected {actual - expected}, missing {expected - actual}")
    expect(actual == expected, f"{subject}: expected {expected!r:.1000}, found {actual!r:.1000}")


def attempt(*command: str | Path, cwd: Path | None = None,
            env: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, cwd=cwd, env={**os.environ, **(env or {})}, stdin=subprocess.DEVNULL,
                          capture_output=True, text=True, check=False, timeout=TIMEOUT_SECONDS)


def run(*command: str | Path, cwd: Path | None = None, env: Mapping[str, str] | None = None) -> str:
    """Returns the standard output of a command that must succeed."""
    done = attempt(*command, cwd=cwd, env=env)
    expect(done.returncode == 0, f"`{shlex.join(map(str, command))}` failed with status {done.returncode}\n"
                                 f"{done.stdout[-2000:]}{done.stderr[-2000:]}")
    return done.stdout


def wait_until(subject: str, condition: Callable[[], bool], seconds: int = 300) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        expect(time.monotonic() < deadline, f"timed out after {seconds} s while waiting until {subject}")
        time.sleep(0.2)


def install(programs: Mapping[str, str]) -> None:
    """Installs the missing programs. Each is mapped to the Debian packages that provide it."""
    packages = [name for program, names in programs.items() if not shutil.which(program) for name in names.split()]
    if packages:
        install_packages(packages)


def install_packages(packages: list[str]) -> None:
    expect(shutil.which("apt-get"), f"this test needs a host with apt and the packages {', '.join(packages)}")
    print(f"installing from Debian's packages: {' '.join(packages)}", flush=True)
    sudo = () if os.geteuid() == 0 else ("sudo",)
    apt = (*sudo, "env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-qq", "-o", "DPkg::Lock::Timeout=600")
    run(*apt, "update")
    run(*apt, "install", "--yes", "--no-install-recommends", *packages)
