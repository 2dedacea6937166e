"""Turns a container of a pod into the command line of an ordinary process.

The process runs as the pod's user, in the pod's network namespace. No image is involved: programs
come from `bin` and from the machine, and the paths of volumes are replaced by those of folders.
"""

import base64
import os
import re
from pathlib import Path

from commands import Failure
from control_plane import CORE, ControlPlane, Object

# The most memory that one process can allocate.
MAX_DATA_BYTES = 4 << 30


class Containers:
    """The containers of one pod, for one start."""

    def __init__(self, api: ControlPlane, root: Path, pod: Object, address: str) -> None:
        self._api, self._root, self._pod, self._address = api, root, pod, address
        self._user = pod["spec"]["securityContext"]["runAsUser"]
        self._group = pod["spec"]["securityContext"]["runAsGroup"]
        self._folders = {it["name"]: self._mount(it) for it in pod["spec"].get("volumes", [])}

    def command(self, container: Object, words: list[str] | None = None) -> list[str]:
        """Returns the container's command line, or that of `kubectl exec` with `words`."""
        variables = self._variables(container)
        if words is None:
            given = container["command"] + container.get("args", [])
            words = [_expand(it, variables) for it in given]
        if memory := container.get("resources", {}).get("limits", {}).get("memory"):
            # In a real pod, the server reads this from its cgroup.
            variables["SIERRA_MEMORY__LIMIT_BYTES"] = str(int(memory.removesuffix("Gi")) << 30)
        words = [f"{name}={value}" for name, value in variables.items()] + words
        for mount in container.get("volumeMounts", []):
            words = [it.replace(mount["mountPath"], self._folders[mount["name"]]) for it in words]
        return [
            *("nsenter", f"--net=/run/netns/{self._address}"),
            *("prlimit", f"--data={MAX_DATA_BYTES}"),
            *("setpriv", f"--reuid={self._user}", f"--regid={self._group}", "--clear-groups"),
            *("env", "--ignore-environment", "--chdir=/", f"PATH={self._root}/bin:/usr/bin:/bin"),
            "HOME=/app",
            *words,
        ]

    def _variables(self, container: Object) -> dict[str, str]:
        variables: dict[str, str] = {}
        for source in container.get("envFrom", []):
            reference = source["secretRef"]
            secret = self._secret(reference["name"], optional=reference.get("optional", False))
            variables |= {name: value.decode() for name, value in secret.items()}
        metadata = self._pod["metadata"]
        for it in container.get("env", []):
            if "valueFrom" not in it:
                value = _expand(it.get("value", ""), variables)
            elif (field := it["valueFrom"]["fieldRef"]["fieldPath"]) == "metadata.name":
                value = metadata["name"]
            elif label := re.fullmatch(r"metadata\.labels\['(.*)'\]", field):
                value = metadata["labels"].get(label[1], "")
            else:
                raise Failure(f"the test's kubelet does not support the field {field}")
            variables[it["name"]] = value
        return variables

    def _mount(self, volume: Object) -> str:
        if "persistentVolumeClaim" in volume:
            name = volume["persistentVolumeClaim"]["claimName"]
            claim = self._api.get(f"{CORE}/persistentvolumeclaims/{name}")
            if claim is None:
                raise Failure(f"the claim {name} was deleted while a pod was using it")
            folder = self._root / "volumes" / f"{name}-{claim['metadata']['uid']}"
            # This is a new ext4 file system after fsGroup has been applied.
            (folder / "lost+found").mkdir(parents=True, exist_ok=True)
            os.chown(folder, 0, self._pod["spec"]["securityContext"]["fsGroup"])
            folder.chmod(0o2775)
            return str(folder)
        folder = self._root / "secrets" / self._address / volume["name"]
        folder.mkdir(parents=True)
        secret = self._secret(volume["secret"]["secretName"], optional=False)
        for item in volume["secret"].get("items", [{"key": it, "path": it} for it in secret]):
            (folder / item["path"]).write_bytes(secret[item["key"]])
            (folder / item["path"]).chmod(volume["secret"]["defaultMode"])
        return str(folder)

    def _secret(self, name: str, *, optional: bool) -> dict[str, bytes]:
        secret = self._api.get(f"{CORE}/secrets/{name}")
        if secret is None and not optional:
            raise Failure(f"a pod needs the secret {name}, which does not exist")
        data = secret["data"] if secret else {}
        return {key: base64.b64decode(value) for key, value in data.items()}


def _expand(text: str, variables: dict[str, str]) -> str:
    """Replaces $(NAME) and $$ as Kubernetes does."""
    return re.sub(
        r"\$\$|\$\((\w+)\)", lambda it: variables.get(it[1], it[0]) if it[1] else "$", text
    )
