"""Moves a test into namespaces of its own, where the ports and addresses of a guide are free."""

import os
import signal
import subprocess
import sys

MARKER = "ZWERM_GUIDE_NAMESPACE"


def isolate(*addresses: str) -> None:
    """Starts the running script again with loopback as its only network interface, and returns only in that copy.

    Everything before the call runs twice, the second time without a network, so install tools first and skip those that
    exist. All of 127.0.0.0/8 is usable, and `addresses` are added to the interface. The script also becomes the first
    process of a PID namespace, so the kernel ends its descendants however it exits. Without root, this needs
    unprivileged user namespaces.
    """
    if MARKER not in os.environ:
        user = [] if os.geteuid() == 0 else ["--map-root-user"]
        # The programs under test must connect directly, and an HTTP proxy would be unreachable anyway.
        environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        command = ["unshare", *user, "--net", "--pid", "--mount-proc", "--kill-child", sys.executable, "-u", *sys.argv]
        sys.stdout.flush()
        os.execvpe(command[0], command, {**environment, MARKER: "1"})
    # The first process of a PID namespace ignores signals for which it has no handler.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for address in addresses:
        subprocess.run(["ip", "address", "add", address, "dev", "lo"], check=True)
