"""Plays the parts of Kubernetes that need machines: the scheduler, the kubelets and DNS."""

import time
from pathlib import Path

from commands import Failure, require, spawn
from control_plane import CORE, NAMESPACE, ControlPlane, Object
from network import Network
from pod import Pod

# There is one machine in each zone, and it has the zone's name.
ZONES = ["zone-a", "zone-b", "zone-c"]
# DNS lags behind the pods by up to this time.
DNS_SECONDS = 2


class Kubelet:
    def __init__(self, api: ControlPlane, network: Network, root: Path) -> None:
        self._api, self._network, self._root = api, network, root
        self._unscheduled: dict[str, Object] = {}
        self._pods: dict[str, Pod] = {}
        # Every pod that has ever run.
        self.history: list[Pod] = []
        for zone in ZONES:
            labels = {"topology.kubernetes.io/zone": zone}
            api.create("/api/v1/nodes", {"metadata": {"name": zone, "labels": labels}})
        for task in (self._follow_pods, self._schedule, self._serve_names):
            spawn(task)

    def pods(self, component: str | None = None) -> list[Pod]:
        """Returns the pods that exist, by name."""
        label = "app.kubernetes.io/component"
        pods = sorted(self._pods.copy().values(), key=lambda it: it.name)
        return [it for it in pods if component in (None, it.spec["metadata"]["labels"][label])]

    def pod(self, name: str) -> Pod:
        for pod in self.pods():
            if pod.name == name:
                return pod
        raise Failure(f"the pod {name} does not exist")

    def _follow_pods(self) -> None:
        for change, spec in self._api.watch(f"{CORE}/pods"):
            uid = spec["metadata"]["uid"]
            is_ending = change == "DELETED" or "deletionTimestamp" in spec["metadata"]
            if pod := self._pods.get(uid):
                pod.spec, pod.is_stopping = spec, is_ending
                if change == "DELETED":
                    del self._pods[uid]
            elif "nodeName" in spec["spec"] and change != "DELETED":
                self._unscheduled.pop(uid, None)
                self._pods[uid] = pod = Pod(self._api, self._network, self._root, spec)
                pod.is_stopping = is_ending
                self.history.append(pod)
                spawn(pod.run)
            elif is_ending:
                self._unscheduled.pop(uid, None)
            else:
                self._unscheduled[uid] = spec

    def _schedule(self) -> None:
        while True:
            for spec in self._unscheduled.copy().values():
                if all(map(self._is_available, spec["spec"].get("volumes", []))):
                    self._bind(spec["metadata"])
            time.sleep(0.3)

    def _is_available(self, volume: Object) -> bool:
        if "persistentVolumeClaim" not in volume:
            return True
        name = volume["persistentVolumeClaim"]["claimName"]
        claim = self._api.get(f"{CORE}/persistentvolumeclaims/{name}")
        return claim is not None and "deletionTimestamp" not in claim["metadata"]

    def _bind(self, metadata: Object) -> None:
        index = int(metadata["labels"].get("apps.kubernetes.io/pod-index", 0))
        binding = {
            "metadata": {"name": metadata["name"], "uid": metadata["uid"]},
            "target": {"kind": "Node", "name": ZONES[index % len(ZONES)]},
        }
        status, text = self._api.request("POST", f"{CORE}/pods/{metadata['name']}/binding", binding)
        require(status in (201, 404, 409), f"failed to schedule {metadata['name']}: {text}")

    def _serve_names(self) -> None:
        """No service has an address of its own here, so each name resolves to the pods."""
        while True:
            records = []
            for service in self._api.items(f"{CORE}/services"):
                name, spec = f"{service['metadata']['name']}.{NAMESPACE}.svc", service["spec"]
                for pod in self.pods() if "selector" in spec else []:
                    is_selected = spec["selector"].items() <= pod.spec["metadata"]["labels"].items()
                    is_published = pod.is_ready or spec.get("publishNotReadyAddresses")
                    if (
                        is_selected
                        and is_published
                        and (address := pod.spec["status"].get("podIP"))
                    ):
                        records.append((address, name))
            self._network.publish(records)
            time.sleep(DNS_SECONDS)
