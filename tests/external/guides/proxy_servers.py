"""Runs HAProxy and nginx with Debian's default configuration plus the blocks of their guides.

Only paths and the user change, so that the programs need nothing outside the workspace.
"""

import re
import subprocess
from collections.abc import Callable

from guide import ROOT, Guide, substitute
from processes import Command, Process, Workspace
from proxied_cluster import PROXY_ADDRESS
from waiting import wait_for_port

PACKAGES = ROOT / "tests/.tools/proxies"

# The headings of the two alternatives in both guides.
TERMINATION = "Terminating TLS"
PASSTHROUGH = "Passing TLS through"

StartProxy = Callable[[Workspace, str, str], Process]


def install_proxies() -> None:
    """Unpacks the programs unless they are there."""
    subprocess.run([ROOT / "tests/external/guides/proxies/install"], check=True)


def start_haproxy(workspace: Workspace, tls: str, idle_timeout: str = "1h") -> Process:
    """Starts HAProxy with one of the TLS alternatives. Its log is its output."""
    guide = Guide("haproxy.md")
    default = (PACKAGES / "etc/haproxy/haproxy.cfg").read_text()
    default = re.sub(r"(?m)^\s*(chroot|user|group|daemon|stats socket|log /dev/log)\b.*", "", default)
    default = substitute(default, "/etc/haproxy/errors", f"{PACKAGES}/etc/haproxy/errors")
    default = default.replace("global\n", "global\n    log stdout format raw local0\n    maxconn 200\n", 1)
    headings = ["Health checks and timeouts", "MQTT over TCP", tls, "WebSocket and Socket.IO"]
    added = "".join(guide.block(heading, "haproxy") for heading in headings)
    added = substitute(substitute(added, "/etc/haproxy", str(workspace.directory)), " 1h", f" {idle_timeout}")
    workspace.shell("cat server.pem server.key > mqtt.pem")
    command: Command = [PACKAGES / "usr/sbin/haproxy", "-f", workspace.write("haproxy.cfg", default + added)]
    # With -dW, a warning is an error.
    workspace.run([*command, "-c", "-dW"])
    process = workspace.start("haproxy", command)
    wait_for_port(PROXY_ADDRESS, 443)
    return process


def start_nginx(workspace: Workspace, tls: str, idle_timeout: str = "1h") -> Process:
    """Starts nginx with one of the TLS alternatives. Its error log is its output."""
    guide = Guide("nginx.md")
    directory = workspace.directory / "nginx"
    default = (PACKAGES / "etc/nginx/nginx.conf").read_text()
    default = substitute(default, "user www-data;", "user root;")
    default = substitute(default, "/var/log/nginx/error.log", "stderr")
    temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
    files = {
        "nginx.conf": default + guide.block("Enabling TCP proxying", "nginx"),
        "stream.d/mqtt.conf": guide.block("MQTT over TCP", "nginx"),
        "stream.d/mqtts.conf": guide.block(tls, "nginx"),
        "conf.d/zwerm.conf": guide.block("WebSocket and Socket.IO", "nginx"),
        "conf.d/paths.conf": "".join(f"{name}_temp_path {directory}/{name};\n" for name in temporary),
        "modules-enabled/stream.conf": f"load_module {PACKAGES}/usr/lib/nginx/modules/ngx_stream_module.so;",
        "mime.types": (PACKAGES / "etc/nginx/mime.types").read_text(),
    }
    for name, text in files.items():
        moved = re.sub(r"/etc/nginx/|/var/log/nginx/|/run/", f"{directory}/", text)
        workspace.write(f"nginx/{name}", moved.replace(" 1h;", f" {idle_timeout};"))
    workspace.shell("cp server.pem nginx/mqtt.pem; cp server.key nginx/mqtt.key")
    command: Command = [PACKAGES / "usr/sbin/nginx", "-e", "stderr", "-c", directory / "nginx.conf"]
    workspace.run([*command, "-t"])
    process = workspace.start("nginx", [*command, "-g", "daemon off;"])
    wait_for_port(PROXY_ADDRESS, 443)
    return process
