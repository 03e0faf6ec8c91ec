"""Starts a node, and passes a message through it with zwerm's own client."""

import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from programs import attempt, expect, expect_equal, run, wait_until

Command = Sequence[str | Path]


def pass_message(zwerm: Command, port: int = 1883) -> None:
    """Waits until the node accepts a persistent session, and delivers a QoS 1 message to that."""
    options = ("-h", "127.0.0.1", "-p", str(port), "-t", "greeting", "-q", "1")
    subscribe = (*zwerm, "sub", *options, "-i", "first", "-c", "-W", "120")
    wait_until("the node accepts a subscription", lambda: attempt(*subscribe, "-E").returncode == 0)
    run(*zwerm, "pub", *options, "-m", "hello")
    expect_equal("the delivered message", run(*subscribe, "-C", "1"), "hello\n")


@contextmanager
def node(zwerm: Command, work: Path, *options: str | Path) -> Iterator[tuple[int, int]]:
    """Runs a node on free loopback ports, and yields its process ID and MQTT port. It must stop cleanly."""
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        mqtt, http = first.getsockname()[1], second.getsockname()[1]
    command = (*zwerm, "serve", *options, "--data-dir", work / "data", "--listen", f"127.0.0.1:{mqtt}",
               "--http", f"127.0.0.1:{http}")
    log = work / "node.log"
    with log.open("wb") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output)

    def is_listening() -> bool:
        expect(process.poll() is None, "the node exited")
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", mqtt)) == 0

    try:
        wait_until("the node listens", is_listening)
        yield process.pid, mqtt
        process.terminate()
        expect_equal("the node's exit status after SIGTERM", process.wait(300), 0)
    except Exception:
        print(log.read_text(errors="replace")[-4000:])
        raise
    finally:
        process.kill()
        process.wait()
