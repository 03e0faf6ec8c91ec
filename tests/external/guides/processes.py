"""Starts and stops the programs of a test, in a temporary directory that also holds their logs."""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Self

from waiting import wait_for

Command = Sequence[str | Path]


class Process:
    """A background program in a process group of its own. Its standard output and error go to the file `log`."""

    def __init__(self, command: Command, directory: Path, environment: Mapping[str, str], log: Path) -> None:
        self.log = log
        with log.open("wb") as output:
            self.popen = subprocess.Popen(
                command,
                cwd=directory,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

    def output(self) -> str:
        """Returns everything that the program has printed so far."""
        return self.log.read_text(errors="replace")

    def wait_for_output(self, text: str, timeout_seconds: float = 180) -> None:
        """Waits until the program has printed `text`, and fails as soon as it exits without having done so."""

        def printed() -> bool:
            status = self.popen.poll()
            found = text in self.output()
            assert found or status is None, f"{self.log.stem} exited with status {status} before it printed {text!r}"
            return found

        wait_for(f"{text!r} from {self.log.stem}", printed, timeout_seconds)

    def stop(self, timeout_seconds: float = 180) -> int:
        """Sends SIGTERM, waits, and returns the exit status."""
        self.popen.terminate()
        return self.popen.wait(timeout_seconds)

    def kill(self) -> None:
        """Sends SIGKILL to the program and its children, unless it has already been waited for."""
        if self.popen.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.popen.pid, signal.SIGKILL)
            self.popen.wait()


class Workspace:
    """A context manager for a temporary directory and the programs that run in it.

    The command `zwerm` is the binary that ZWERM_BIN names. On exit, all programs are killed. After a failure, the ends
    of their logs are printed and the directory is kept, as it is with ZWERM_TEST_KEEP=1.
    """

    def __init__(self, name: str) -> None:
        binary = Path(os.environ.get("ZWERM_BIN", ""))
        if not binary.is_file():
            sys.exit("ZWERM_BIN does not name a zwerm binary: set it, or use ./tests/run --guides")
        self.directory = Path(tempfile.mkdtemp(prefix=f"zwerm-{name}-"))
        programs = self.directory / "bin"
        programs.mkdir()
        (programs / "zwerm").symlink_to(binary.resolve())
        # zwerm reads its configuration from variables with this prefix, too.
        self.environment = {key: value for key, value in os.environ.items() if not key.startswith("ZWERM_")}
        self.environment["PATH"] = f"{programs}:{os.environ['PATH']}"
        self._processes: list[Process] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error_type: object, error: object, traceback: object) -> None:
        for process in reversed(self._processes):
            process.kill()
        if error is not None:
            for process in self._processes:
                print(f"--- the end of {process.log}", *process.output().splitlines()[-15:], sep="\n", file=sys.stderr)
        if error is not None or os.environ.get("ZWERM_TEST_KEEP"):
            print(f"The files of this test remain in {self.directory}.", file=sys.stderr)
        else:
            shutil.rmtree(self.directory)

    def write(self, name: str, text: str) -> Path:
        """Writes a file below the directory, creating its parents, and returns its path."""
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")
        return path

    def start(self, name: str, command: Command, environment: Mapping[str, str] | None = None) -> Process:
        """Starts a program in the background, with `environment` added. Each start has a new log file."""
        log = self.directory / f"{len(self._processes):02}-{name}.log"
        process = Process(command, self.directory, {**self.environment, **(environment or {})}, log)
        self._processes.append(process)
        return process

    def run(self, command: Command, stdin: str = "", timeout_seconds: float = 180) -> str:
        """Runs a program that must succeed, and returns its standard output."""
        result = subprocess.run(
            command,
            cwd=self.directory,
            env=self.environment,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=timeout_seconds,
            check=False,
        )
        assert result.returncode == 0, (
            f"{command} exited with status {result.returncode}:\n{result.stdout}{result.stderr}"
        )
        return result.stdout

    def shell(self, script: str, stdin: str = "", timeout_seconds: float = 180) -> str:
        """Runs a shell block of a guide, in which every command must succeed, and returns its standard output."""
        return self.run(["bash", "-euo", "pipefail", "-c", script], stdin, timeout_seconds)
