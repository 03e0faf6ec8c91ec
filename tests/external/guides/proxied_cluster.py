"""The three nodes that docs/guides/reverse-proxies.md prepares for a proxy, and the network around them."""

import json
import secrets
import subprocess
import urllib.parse
import urllib.request
from typing import Any

from guide import Guide, substitute
from namespace import isolate
from processes import Process, Workspace
from waiting import wait_for

NODES = {"node-1": "10.0.0.1", "node-2": "10.0.0.2", "node-3": "10.0.0.3"}
PROXY_HOST = "mqtt.example.com"
PROXY_ADDRESS = "10.0.0.10"
CLIENT_ADDRESS = "192.0.2.7"


def enter_network() -> None:
    """Isolates the test. Connections to the proxy then come from CLIENT_ADDRESS, and those to a node from the proxy."""
    isolate(*NODES.values(), PROXY_ADDRESS, CLIENT_ADDRESS)
    sources = {PROXY_ADDRESS: CLIENT_ADDRESS} | dict.fromkeys(NODES.values(), PROXY_ADDRESS)
    for destination, source in sources.items():
        route = ["local", destination, "dev", "lo", "table", "local", "src", source]
        subprocess.run(["ip", "route", "replace", *route], check=True)


class Cluster:
    """A running cluster. The workspace gets `ca.pem`, `server.pem` and `server.key` for PROXY_HOST, which resolves."""

    def __init__(self, workspace: Workspace, environment: dict[str, str] | None = None) -> None:
        self.workspace = workspace
        self.nodes: dict[str, Process] = {}
        self._environment = environment
        self._token = secrets.token_hex()
        workspace.write("cluster.secret", secrets.token_hex()).chmod(0o600)
        workspace.write("token", self._token).chmod(0o600)
        workspace.environment["ZWERM_HTTP"] = ",".join(f"http://{address}:8080" for address in NODES.values())
        workspace.environment["ZWERM_TOKEN_FILE"] = "token"
        # The mount is visible only in the test's namespace.
        hosts = workspace.write("hosts", f"127.0.0.1 localhost\n{PROXY_ADDRESS} {PROXY_HOST}\n")
        workspace.run(["mount", "--bind", hosts, "/etc/hosts"])
        self._create_certificates()
        for name in NODES:
            workspace.write(f"{name}.toml", self._configuration(name))
            self.start(name)
        self.wait_until_ready()

    def _create_certificates(self) -> None:
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
        self.workspace.shell(f"""
            {request} -subj /CN=CA -addext keyUsage=critical,keyCertSign -keyout ca.key -out ca.pem
            {request} -subj /CN={PROXY_HOST} -addext subjectAltName=DNS:{PROXY_HOST} \
                -addext basicConstraints=CA:FALSE -CA ca.pem -CAkey ca.key -keyout server.key -out server.pem
        """)

    def _configuration(self, name: str) -> str:
        guide = Guide("reverse-proxies.md")
        text = guide.block("Preparing the nodes", "toml") + guide.block("Terminating TLS or passing it through", "toml")
        for old, new in {
            "node-1": name,
            "10.0.0.1:": f"{NODES[name]}:",
            "/var/lib/zwerm": name,
            "/etc/zwerm/": "",
        }.items():
            text = substitute(text, old, new)
        return f"""{text}
            [cluster]
            listen = "{NODES[name]}:7100"
            peers = {json.dumps([f"{address}:7100" for address in NODES.values()])}
            bootstrap_expect = 3
            secret_file = "cluster.secret"
        """

    def start(self, name: str) -> None:
        """Starts a node that is not running."""
        command = ["env", "-u", "ZWERM_HTTP", "-u", "ZWERM_TOKEN_FILE", "zwerm", "serve", "--config", f"{name}.toml"]
        self.nodes[name] = self.workspace.start(name, command, self._environment)

    def wait_until_ready(self) -> None:
        """Waits until every node passes its health check."""
        wait_for("all nodes to be ready", lambda: all(self.get(name, "/readyz") for name in NODES))

    def get(self, name: str, path: str) -> Any:
        """Returns the JSON response of a node. A status other than 200 raises an `OSError`."""
        request = urllib.request.Request(f"http://{NODES[name]}:8080{path}")
        request.add_header("Authorization", f"Bearer {self._token}")
        with urllib.request.urlopen(request, timeout=30) as response:
            return json.load(response)

    def client(self, client_id: str) -> Any:
        """Waits until a client is connected, and returns what the API reports about it."""

        def connected() -> Any:
            running = next(name for name, node in self.nodes.items() if node.popen.poll() is None)
            client = self.get(running, f"/api/v1/clients/{urllib.parse.quote(client_id)}")
            return client if client["connected"] else None

        return wait_for(f"{client_id} to be connected", connected)

    def node_of(self, client_id: str) -> str:
        """Waits until a client is connected, and returns the name of its node."""
        return str(self.client(client_id)["node"]["name"])
