"""A Kubernetes control plane on loopback: etcd, the API server and the controllers that a StatefulSet needs.

It has no machines, so pods exist but never run. Start at `control_plane`.
"""

import json
import os
import secrets
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[3]
PROGRAMS = ROOT / "tests/.tools/conda/kubernetes/bin"
PACKAGES = ("kubernetes-server=1.34", "kubernetes-client=1.34", "etcd")
CONTROLLERS = "statefulset,garbagecollector,serviceaccount,persistentvolume-binder,pvc-protection"
DEADLINE_SECONDS = 300


class Failure(Exception):
    """A command or a check failed."""


class ControlPlane:
    """Runs commands in a scratch directory, without the user's own settings for kubectl and Helm."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.servers: dict[str, subprocess.Popen[bytes]] = {}
        self.environment = {
            "PATH": f"{PROGRAMS}:{ROOT / 'tests/.tools/bin'}:{os.environ['PATH']}",
            "HOME": str(directory),
            "KUBECONFIG": str(directory / "kubeconfig"),
        }

    def attempt(self, script: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        return subprocess.run(["bash", "-euo", "pipefail", "-c", script], input=stdin, text=True, capture_output=True,
                              cwd=self.directory, env=self.environment, timeout=DEADLINE_SECONDS, check=False)

    def run(self, script: str, stdin: str = "") -> str:
        done = self.attempt(script, stdin)
        if done.returncode != 0:
            raise Failure(f"{script}\n{done.stderr}")
        return done.stdout

    def get(self, arguments: str) -> Any:
        return json.loads(self.run(f"kubectl get {arguments} -o json"))

    def until(self, description: str, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + DEADLINE_SECONDS
        while not condition():
            for name, server in self.servers.items():
                if server.poll() is not None:
                    raise Failure(f"{name} exited:\n{(self.directory / f'{name}.log').read_text()[-2000:]}")
            if time.monotonic() > deadline:
                raise Failure(f"timed out waiting until {description}")
            time.sleep(0.5)

    def start(self, name: str, flags: str) -> None:
        with (self.directory / f"{name}.log").open("wb") as log:
            self.servers[name] = subprocess.Popen([name, *flags.split()], stdout=log, stderr=log, cwd=self.directory,
                                                  env=self.environment)


def install() -> None:
    subprocess.run([ROOT / "tests/tools/tool", "helm"], check=True)
    needed = ("etcd", "kube-apiserver", "kube-controller-manager", "kubectl")
    if all((PROGRAMS / name).exists() or shutil.which(name) for name in needed):
        return
    if not shutil.which("micromamba"):
        raise Failure(f"install micromamba, or put these programs on the PATH: {', '.join(needed)}")
    print("kubernetes: installing the control plane from conda-forge into tests/.tools", flush=True)
    subprocess.run(["micromamba", "create", "--yes", "--quiet", "--prefix", PROGRAMS.parent, "--override-channels",
                    "--channel", "conda-forge", *PACKAGES], check=True)


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def start_servers(plane: ControlPlane) -> None:
    port, client_port, peer_port = free_ports(3)
    etcd = f"http://127.0.0.1:{client_port}"
    peer = f"http://127.0.0.1:{peer_port}"
    token = secrets.token_hex(16)
    (plane.directory / "tokens").write_text(f"{token},admin,admin,system:masters\n")
    (plane.directory / "kubeconfig").write_text(json.dumps({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test",
                      "cluster": {"server": f"https://127.0.0.1:{port}", "certificate-authority": "api.crt"}}],
        "users": [{"name": "admin", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
        "current-context": "test",
    }))
    plane.run("openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=api -addext subjectAltName=IP:127.0.0.1 "
              "-keyout api.key -out api.crt")
    plane.start("etcd", f"--listen-client-urls={etcd} --advertise-client-urls={etcd} --listen-peer-urls={peer} "
                f"--initial-advertise-peer-urls={peer} --initial-cluster=default={peer}")
    plane.start("kube-apiserver", f"--etcd-servers={etcd} --bind-address=127.0.0.1 --secure-port={port} "
                "--advertise-address=127.0.0.1 --endpoint-reconciler-type=none --service-cluster-ip-range=10.96.0.0/16 "
                "--tls-cert-file=api.crt --tls-private-key-file=api.key --token-auth-file=tokens "
                "--authorization-mode=RBAC --service-account-issuer=https://127.0.0.1 "
                "--service-account-signing-key-file=api.key --service-account-key-file=api.key")
    plane.until("the API server is ready", lambda: plane.attempt("kubectl get --raw /readyz").returncode == 0)
    plane.start("kube-controller-manager",
                f"--kubeconfig=kubeconfig --leader-elect=false --secure-port=0 --controllers={CONTROLLERS}")


@contextmanager
def control_plane() -> Iterator[ControlPlane]:
    """Starts an empty control plane. Its commands find the repository's `deploy` in their working directory."""
    install()
    with tempfile.TemporaryDirectory(prefix="zwerm-kubernetes-") as directory:
        plane = ControlPlane(Path(directory))
        (plane.directory / "deploy").symlink_to(ROOT / "deploy")
        try:
            start_servers(plane)
            yield plane
        finally:
            for server in plane.servers.values():
                server.kill()
                server.wait()
