"""Runs the commands of "Enlarging the volumes" in deploy/README.md. Start at `check_expansion`.

There is no storage driver, so the claims request the new size, but no file system grows.
"""

import json
import re
import textwrap

from control_plane import ROOT, ControlPlane, Failure

RELEASE = "zwerm deploy/helm/zwerm -n mqtt"
NEW_SIZE = "20Gi"


def documented_commands() -> str:
    section = (ROOT / "deploy/README.md").read_text().split("### Enlarging the volumes\n")[1].split("\n##")[0]
    return "".join(textwrap.dedent(block) for block in re.findall(r"```sh\n(.*?) *```", section, re.DOTALL))


def expect(subject: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise Failure(f"{subject}: expected {expected}, found {actual}")


def create_volumes(plane: ControlPlane, count: int) -> None:
    storage_class = {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "expandable"},
                     "provisioner": "disks.example", "allowVolumeExpansion": True}
    plane.run("kubectl apply -f -", json.dumps(storage_class))
    volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"generateName": "disk-"},
              "spec": {"storageClassName": "expandable", "capacity": {"storage": "10Gi"},
                       "accessModes": ["ReadWriteOnce"], "csi": {"driver": "disks.example", "volumeHandle": "disk"}}}
    plane.run("kubectl create -f -", json.dumps(volume) * count)


def identities(plane: ControlPlane) -> dict[str, str]:
    """Returns the UID of each pod and claim that is not being deleted."""
    found = (item["metadata"] for item in plane.get("-n mqtt pods,pvc")["items"])
    return {item["name"]: item["uid"] for item in found if "deletionTimestamp" not in item}


def wait_for_pods(plane: ControlPlane, count: int) -> None:
    """Waits until the StatefulSet owns all pods, and has none to replace with a newer revision."""
    def is_settled() -> bool:
        owner = plane.get("-n mqtt statefulset zwerm")
        expect("the number of replicas", owner["spec"]["replicas"], count)
        owners = [reference["uid"] for pod in plane.get("-n mqtt pods")["items"]
                  for reference in pod["metadata"].get("ownerReferences", [])]
        return bool(owners == [owner["metadata"]["uid"]] * count and owner["status"].get("updatedReplicas") == count
                    and owner["status"]["observedGeneration"] == owner["metadata"]["generation"])

    plane.until(f"the StatefulSet owns {count} current pods", is_settled)


def check_expansion(plane: ControlPlane, values: str, pods: int) -> None:
    create_volumes(plane, pods)
    plane.run(f"helm install {RELEASE} --set cluster.secretName=peers,persistence.storageClass=expandable,{values}")
    try:
        plane.run(f"kubectl -n mqtt scale statefulset zwerm --replicas={pods}")
        wait_for_pods(plane, pods)
        plane.run("kubectl -n mqtt wait pvc --all --for=jsonpath={.status.phase}=Bound --timeout=240s")
        before = identities(plane)
        settings = json.loads(plane.run("helm get values zwerm -n mqtt -o json"))

        # An operator is likely to try this first, so the procedure must also work after it.
        refusal = plane.attempt(f"helm upgrade {RELEASE} --reset-then-reuse-values --set persistence.size={NEW_SIZE}")
        if "updates to statefulset spec" not in refusal.stderr:
            raise Failure(f"a plain upgrade was not refused because of the StatefulSet: {refusal}")

        plane.run(documented_commands())
        wait_for_pods(plane, pods)
        expect("the pods and claims", identities(plane), before)
        settings["persistence"]["size"] = NEW_SIZE
        expect("the values", json.loads(plane.run("helm get values zwerm -n mqtt -o json")), settings)

        plane.run(f"kubectl -n mqtt scale statefulset zwerm --replicas={pods + 1}")
        wait_for_pods(plane, pods + 1)
        sizes = [claim["spec"]["resources"]["requests"]["storage"] for claim in plane.get("-n mqtt pvc")["items"]]
        expect("the sizes of the old claims and of a new one", sizes, [NEW_SIZE] * (pods + 1))
    finally:
        plane.run("helm uninstall zwerm -n mqtt; kubectl -n mqtt delete pods,pvc --all --ignore-not-found")
