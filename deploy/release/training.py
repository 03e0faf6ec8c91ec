"""Runs typical loads on an instrumented binary, which records how often each branch is taken. Start at `train`."""

import contextlib
import os
import random
import signal
import socket
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from commands import ReleaseError, progress, run

# The arguments of `zwerm bench`. The compiler ranks code by its counts, so the pipelined loads are short. They would
# otherwise outweigh the steady ones, which cost a hundred times as much per message.
LOADS = (
    "steady commands --durable --devices 500 --rate 1000 --seconds 6 --churn 20",
    "steady commands --durable --devices 500 --rate 300 --seconds 2 --qos 2",
    "steady telemetry --durable --devices 500 --rate 1000 --seconds 2",
    "steady telemetry --devices 500 --rate 4000 --seconds 3",
    "steady state --devices 500 --rate 1000 --seconds 2",
    "fleet --devices 800",
    "fleet --devices 800 --durable --offline",
    "churn --clients 10 --messages 300",
    "pub-sub --pairs 10 --messages 10000",
    "pub-sub --pairs 10 --messages 10000 --qos 1",
    "pub-sub --pairs 10 --messages 3000 --qos 2",
    "shared --messages 3000 --qos 1",
    "fan-out --messages 2000",
    "retained --topics 10000",
    "durable --messages 5000",
    "durable --messages 5000 --online",
    "durable --messages 200 --size 20000",
)

# Each connection costs a handshake and a password hash.
SECURE_LOADS = (
    "steady telemetry --devices 200 --rate 4000 --seconds 3",
    "pub-sub --pairs 10 --messages 10000 --qos 1 --size 1000",
)

PORT_OPTIONS = ("--mqtt-port", "--http-port", "--cluster-port", "--ws-port")
# These are below the ports that Linux assigns to outgoing connections.
PORTS = range(20_000, 30_000)
# For the start of a cluster, and for each load. Both take a few seconds.
TIMEOUT_SECONDS = 300
SETTINGS = {"ZWERM_LIMITS__CONNECT_RATE": "0", "ZWERM_STORAGE__MIN_FREE": "0"}


def is_free(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def free_ports(count: int) -> range:
    for first in random.sample(PORTS, 100):
        if all(map(is_free, ports := range(first, first + count))):
            return ports
    raise ReleaseError(f"found no {count} consecutive free ports from {PORTS.start} to {PORTS.stop} for the training")


def counted(file: Path) -> dict[str, str]:
    """Returns the variable that makes an instrumented process write its counts to a file when it exits."""
    return {"LLVM_PROFILE_FILE": str(file.with_suffix(".profraw"))}


@contextlib.contextmanager
def cluster(binary: Path, nodes: int, directory: Path, settings: Mapping[str, str]) -> Iterator[range]:
    """Yields the MQTT ports of a new cluster. Afterward, it stops the nodes and checks that each wrote its counts."""
    ports = free_ports(nodes * len(PORT_OPTIONS))
    options = [f"{option}={port}" for option, port in zip(PORT_OPTIONS, ports[::nodes], strict=True)]
    command = [str(binary), "up", f"--nodes={nodes}", f"--data={directory / 'data'}", *options]
    # The caller's own configuration could make the nodes join a real cluster.
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("ZWERM_")}
    environment = {**inherited, **SETTINGS, **settings, **counted(directory / "%p")}
    directory.mkdir()
    log = directory / "up.log"
    with log.open("w") as output:
        process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while "cluster ready" not in log.read_text():
            if process.poll() is not None or time.monotonic() > deadline:
                raise ReleaseError(f"the cluster for the training did not start; see {log}")
            time.sleep(0.1)
        pids = [file.read_text().strip() for file in directory.glob("data/node-*/zwerm.pid")]
        yield ports[:nodes]
    finally:
        process.send_signal(signal.SIGINT)
        process.wait()
    # The counts of the load generator alone would give a working but slower binary.
    written = {file.stem for file in directory.glob("*.profraw") if file.stat().st_size > 0}
    if len(written.intersection(pids)) != nodes:
        raise ReleaseError(f"a node of the training exited without writing its counts; see {log}")


def secure_settings(binary: Path, directory: Path) -> tuple[dict[str, str], list[str]]:
    """Returns the settings of a listener with TLS and passwords, and the options of its clients."""
    certificate, key, users = directory / "certificate.pem", directory / "key.pem", directory / "users"
    run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
        "-subj", "/CN=zwerm", "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=critical,CA:FALSE",
        "-out", certificate, "-keyout", key)
    password = os.urandom(16).hex()
    run(binary, "passwd", users, "device", env=counted(directory / "%m"), stdin=password)
    settings = {"ZWERM_LISTENER__KIND": "mqtts", "ZWERM_LISTENER__CERT": str(certificate),
                "ZWERM_LISTENER__KEY": str(key), "ZWERM_AUTH__USERS_FILE": str(users)}
    return settings, [f"--cafile={certificate}", "--username=device", f"--pw={password}"]


def run_loads(binary: Path, ports: range, loads: Sequence[str], directory: Path, *options: str) -> None:
    endpoints = ",".join(f"127.0.0.1:{port}" for port in ports)
    for load in loads:
        run(binary, "bench", *load.split(), f"--endpoint={endpoints}", "--patience=60", *options,
            env=counted(directory / "%m"), timeout=TIMEOUT_SECONDS)


def train(binary: Path, directory: Path) -> list[Path]:
    """Runs the loads, keeps all their files in a directory, and returns those with the counts."""
    for nodes in (1, 3):
        progress(f"training a cluster of {nodes}")
        with cluster(binary, nodes, directory / f"plain-{nodes}", {}) as ports:
            run_loads(binary, ports, LOADS, directory)
    progress("training with TLS and passwords")
    settings, options = secure_settings(binary, directory)
    with cluster(binary, 1, directory / "secure", settings) as ports:
        run_loads(binary, ports, SECURE_LOADS, directory, *options)
    return list(directory.rglob("*.profraw"))
