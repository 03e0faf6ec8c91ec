"""Runs other programs, and reports progress and failures."""

import os
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping
from pathlib import Path


class ReleaseError(Exception):
    """A failure whose message names the cause and the remedy. It is printed without a traceback."""


def run_main(main: Callable[[], None]) -> None:
    """Runs a release command, and turns a failure or an interruption into its exit status."""
    # Unwinding the stack stops the nodes of the training.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        main()
    except (ReleaseError, OSError) as error:
        sys.exit(f"release: error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)


def progress(message: str) -> None:
    print(f"release: {message}", file=sys.stderr, flush=True)


def run(*command: str | Path, cwd: Path | None = None, env: Mapping[str, str] | None = None, show: bool = False,
        stdin: str = "", timeout: int | None = None) -> str:
    """Returns the standard output of a command. `env` adds variables, and `show` lets its standard error through."""
    try:
        done = subprocess.run(command, cwd=cwd, env={**os.environ, "LC_ALL": "C.UTF-8", **(env or {})}, check=False,
                              input=stdin, stdout=subprocess.PIPE, stderr=None if show else subprocess.PIPE,
                              encoding="utf-8", errors="replace", umask=0o022, timeout=timeout)
    except subprocess.TimeoutExpired:
        raise ReleaseError(f"`{shlex.join(map(str, command))}` did not finish within {timeout} s") from None
    if done.returncode != 0:
        output = f"{done.stdout[-2000:]}{(done.stderr or '')[-2000:]}".strip()
        raise ReleaseError(f"`{shlex.join(map(str, command))}` failed with status {done.returncode}\n{output}".strip())
    return done.stdout


def require(programs: Mapping[str, str]) -> None:
    """Makes sure that programs are on the PATH. Each is mapped to the Debian packages that provide it.

    As root, which is usual in a build container, it installs the missing ones. It never runs sudo itself.
    """
    missing = {program: names for program, names in programs.items() if not shutil.which(program)}
    if not missing:
        return
    packages = sorted({name for names in missing.values() for name in names.split()})
    if os.geteuid() != 0 or not shutil.which("apt-get"):
        raise ReleaseError(f"missing programs: {', '.join(missing)}; on Debian, run: apt install {' '.join(packages)}")
    progress(f"installing from Debian's packages: {' '.join(packages)}")
    run("apt-get", "-qq", "update")
    run("apt-get", "-qq", "-o", "DPkg::Lock::Timeout=300", "install", "--yes", "--no-install-recommends", *packages,
        env={"DEBIAN_FRONTEND": "noninteractive"})
