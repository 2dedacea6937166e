"""The commands of an operator who runs one Helm release."""

import base64
import json
import subprocess
from pathlib import Path

from commands import PATIENCE_SECONDS, Failure, attempt, require, run, wait_until
from control_plane import CORE, NAMESPACE, ControlPlane, Object
from kubelet import Kubelet

CHART = Path(__file__).resolve().parent.parent / "chart"
NAME = "db"


class Release:
    def __init__(self, api: ControlPlane, kubelet: Kubelet) -> None:
        self._api, self._kubelet = api, kubelet
        self.values: Object = {}

    @property
    def pod_names(self) -> list[str]:
        return [f"{NAME}-{it}" for it in range(self.values.get("replicas", 3))]

    def try_values(self, values: Object) -> subprocess.CompletedProcess[str]:
        command = ("helm", "upgrade", "--install", NAME, CHART, "--reset-values", "--values=-")
        return attempt(*command, stdin=json.dumps(self.values | values))

    def apply(self, **values: object) -> str:
        """Installs or upgrades the release with these changes, and returns Helm's notes."""
        done = self.try_values(values)
        require(done.returncode == 0, f"Helm has refused {values}: {done.stderr}")
        self.values |= values
        return done.stdout

    def uninstall(self) -> None:
        run("helm", "uninstall", NAME)
        wait_until("the end of all pods", lambda: not self._api.items(f"{CORE}/pods"))

    def delete_volumes(self) -> None:
        selector = f"--selector=app.kubernetes.io/instance={NAME}"
        run("kubectl", "delete", "pvc", selector, f"--timeout={PATIENCE_SECONDS}s")
        require(not self._api.items(f"{CORE}/persistentvolumeclaims"), "volumes are left")

    def wait_for_rollout(self) -> None:
        def is_done() -> bool:
            found = self._api.get(f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/{NAME}")
            if found is None:
                raise Failure("the release has no StatefulSet")
            status, pods = found["status"], self._kubelet.pods("server")
            counts = [status.get(it) for it in ("replicas", "updatedReplicas", "availableReplicas")]
            return (
                status.get("observedGeneration") == found["metadata"]["generation"]
                and counts == [len(self.pod_names)] * 3
                and [it.name for it in pods if it.is_ready] == self.pod_names
            )

        wait_until(f"{len(self.pod_names)} ready pods", is_done)

    def secret(self, name: str = NAME) -> dict[str, str]:
        found = self._api.get(f"{CORE}/secrets/{name}")
        if found is None:
            raise Failure(f"the secret {name} does not exist")
        return {key: base64.b64decode(value).decode() for key, value in found["data"].items()}

    def tool(self, *words: str) -> str:
        """Runs `sierradb` in pod 0, as the manual does."""
        done = self._kubelet.pod(f"{NAME}-0").execute("sierradb", *words)
        line = " ".join(words)
        require(done.returncode == 0, f"`sierradb {line}` has failed: {done.stdout}{done.stderr}")
        return done.stdout
