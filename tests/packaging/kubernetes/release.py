"""A release of the chart in the Kubernetes under test: installed, changed, watched until it is in a state.

Everything waits for a state and says what was missing when it did not come. Start at Release.
"""

import base64
import contextlib
import copy
import json
import os
import pathlib
import subprocess
import time
import urllib.error
import urllib.request

from load import Load

ROOT = pathlib.Path(__file__).resolve().parents[3]
CHART = os.environ.get("ZWERM_CHART") or ROOT / "deploy/helm/zwerm"
HELM = os.environ.get("HELM", str(ROOT / "tests/.tools/helm"))
PATIENCE = 600  # seconds; most waits end within one of its tenths


def run(*command, text=None, ok=True):
    """What a command printed; raises with what it complained about, unless `ok` is False."""
    done = subprocess.run([str(part) for part in command], input=text, capture_output=True, text=True, check=False,
                          timeout=2 * PATIENCE)
    if ok and done.returncode:
        raise AssertionError(f"{' '.join(map(str, command))[:300]}: {(done.stderr or done.stdout).strip()[-2000:]}")
    return done.stdout if ok else done


def kubectl(*arguments, **options):
    return run("kubectl", *arguments, **options)


def objects(kind, *arguments):
    return json.loads(kubectl("get", kind, *arguments, "--output", "json"))


def until(what, check, seconds=PATIENCE):
    """Waits for the first true answer and returns it. What `check` raises is the reason why it is not yet so."""
    end, reason = time.monotonic() + seconds, None
    while time.monotonic() < end:
        try:
            if answer := check():
                return answer
        except (AssertionError, OSError, KeyError, ValueError) as error:
            reason = error
        time.sleep(1)  # each look is a kubectl, which is more work than what it looks at
    raise AssertionError(f"waited {seconds} s in vain: {what}" + (f" ({reason})" if reason else ""))


@contextlib.contextmanager
def timed(what):
    """Prints how long a part of a scenario takes."""
    began = time.monotonic()
    yield
    print(f"kubernetes:   {what}: {time.monotonic() - began:.1f} s", flush=True)


def merge(into, changes):
    for key, value in changes.items():
        if isinstance(value, dict) and isinstance(into.get(key), dict):
            merge(into[key], value)
        else:
            into[key] = value


def condition(thing, kind):
    return next((each["status"] for each in thing["status"].get("conditions", []) if each["type"] == kind), "Unknown")


class Release:
    """Three pods that know each other by a secret and take anybody, unless `values` say otherwise."""

    def __init__(self, namespace="mqtt", name="zwerm", values=None, chart=CHART):
        self.namespace, self.name, self.chart = namespace, name, chart
        self.values = {"cluster": {"secretName": f"{name}-cluster"}, "auth": {"allowAnonymous": True},
                       "image": {"pullPolicy": "Never"},
                       # Several releases fit on machines that share two processors.
                       "resources": {"requests": {"cpu": "50m"}}}
        merge(self.values, values or {})
        self.login = ()

    # ---- commands

    def kubectl(self, *arguments, **options):
        return kubectl("--namespace", self.namespace, *arguments, **options)

    def ctl(self, pod, *arguments, **options):
        """`zwerm ctl` in a pod, as a person would type it."""
        return self.kubectl("exec", f"{self.name}-{pod}", "--", "zwerm", "ctl", *arguments, **options)

    def secret(self, name, **content):
        """Makes or changes a Secret."""
        data = {key.replace("_", "."): base64.b64encode(value.encode()).decode() for key, value in content.items()}
        thing = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data}
        self.kubectl("apply", "--filename", "-", text=json.dumps(thing))

    def helm(self, *arguments, **options):
        return run(HELM, *arguments, "--namespace", self.namespace, **options)

    # ---- the chart

    def install(self):
        kubectl("create", "namespace", self.namespace, ok=False)
        self.secret(f"{self.name}-cluster", secret=base64.b64encode(os.urandom(32)).decode())
        self._apply("install")
        self.settled()

    def upgrade(self, changes=None):
        """Returns as soon as Kubernetes knows it: `settled` waits for the pods."""
        merge(self.values, copy.deepcopy(changes or {}))
        self._apply("upgrade")

    def _apply(self, verb):
        self.helm(verb, self.name, self.chart, "--values", "-", text=json.dumps(self.values))

    def uninstall(self):
        """With its volumes, of which there are only so many."""
        self.helm("uninstall", self.name, ok=False)
        self.kubectl("wait", "--for=delete", "pod", *self.mine(), f"--timeout={PATIENCE}s")
        self.kubectl("delete", "pvc", *self.mine())

    def delete_pods(self):
        """All at once; waits until others have their names."""
        before = self.pods()
        with timed("the old pods exit, including preStop"):
            self.kubectl("delete", "pods", *before)
        for ordinal, pod in enumerate(before.values()):
            self.replaced(ordinal, pod)

    def scale(self, replicas):
        self.kubectl("scale", "statefulset", self.name, f"--replicas={replicas}")

    # ---- what there is

    def mine(self):
        return "--selector", f"app.kubernetes.io/name=zwerm,app.kubernetes.io/instance={self.name}"

    def pods(self):
        """By name, those that are ending included."""
        return self.wanted_and_there()[1]

    def wanted_and_there(self):
        """The StatefulSet, if there is one, and its pods by name."""
        found = objects("statefulsets,pods", "--namespace", self.namespace, *self.mine())["items"]
        pods = {thing["metadata"]["name"]: thing for thing in found if thing["kind"] == "Pod"}
        return next((thing for thing in found if thing["kind"] == "StatefulSet"), None), pods

    def pod(self, ordinal):
        return self.pods()[f"{self.name}-{ordinal}"]

    def machine(self, ordinal):
        """The number of the machine that a pod is on."""
        return self.pod(ordinal)["spec"]["nodeName"].removeprefix("machine")

    def status(self, pod):
        """What a pod says of itself and the cluster."""
        address = pod["status"]["podIP"]
        with urllib.request.urlopen(f"http://{address}:8080/api/v1/status", timeout=3) as answer:
            return json.load(answer)

    def address(self):
        return objects("service", "--namespace", self.namespace, self.name)["spec"]["clusterIP"]

    def pod_addresses(self):
        return [pod["status"]["podIP"] for pod in self.pods().values()]

    def load(self, **options):
        return Load(self.address(), login=self.login, **options)

    # ---- states

    def settled(self, replicas=None):
        """Waits until the wanted pods run what is wanted, are ready, and every shard has all its replicas."""
        return until(f"{self.name} has its pods ready and its shards in their places", lambda: self._is_settled(replicas))

    def _is_settled(self, replicas):
        wanted, pods = self.wanted_and_there()
        spec, status, count = wanted["spec"], wanted["status"], replicas or wanted["spec"]["replicas"]
        if status.get("observedGeneration") != wanted["metadata"]["generation"] or spec["replicas"] != count:
            raise AssertionError(f"{spec['replicas']} replicas wanted, generation not seen yet")
        updated = [name for name, pod in pods.items() if condition(pod, "Ready") == "True"
                   and pod["metadata"]["labels"]["controller-revision-hash"] == status["updateRevision"]]
        if len(pods) != count or len(updated) != count:
            raise AssertionError(f"pods: {sorted(pods)}, ready and up to date: {sorted(updated)}, wanted: {count}")
        for name, pod in pods.items():
            said = self.status(pod)
            up = [node["name"] for node in said["nodes"] if node["state"] == "up" and not node.get("suspended")]
            shards = said.get("shards", {})
            if len(up) != count or len(said["nodes"]) != count or shards.get("unavailable") or (
                    count >= 3 and shards.get("one_failure_away")):
                raise AssertionError(f"{name} says: up {up} of {len(said['nodes'])} nodes, shards {shards}")
        return True

    def replaced(self, ordinal, before):
        """Waits until another pod has the name of `before`."""
        return until(f"a new {self.name}-{ordinal}", lambda: self.pod(ordinal)["metadata"]["uid"] != before["metadata"]["uid"])
