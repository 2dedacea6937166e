"""Starts etcd, the API server and the controllers on 127.0.0.1, and sends requests to the API."""

import http.client
import json
import os
import secrets
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from commands import PATIENCE_SECONDS, Failure, require, run, start, wait_until
from network import GATEWAY

Object = dict[str, Any]

PORT = 6443
NAMESPACE = "test"
# The path of the namespace's pods, secrets, services and volume claims.
CORE = f"/api/v1/namespaces/{NAMESPACE}"
CONTROLLERS = (
    "statefulset,serviceaccount,deployment,replicaset,job,disruption,pvc-protection,"
    "garbagecollector"
)


class ControlPlane:
    def __init__(self, folder: Path, logs: Path) -> None:
        """Also points `helm` and `kubectl` at it."""
        self._token = secrets.token_hex(16)
        tokens, key, certificate = (folder / it for it in ("tokens.csv", "api.key", "api.crt"))
        tokens.write_text(f"{self._token},admin,admin,system:masters\n")
        run(
            *("openssl", "req", "-x509", "-newkey", "rsa:2048", "-noenc", "-subj", "/CN=api"),
            *("-addext", "subjectAltName=IP:127.0.0.1", "-keyout", key, "-out", certificate),
        )
        self._tls = ssl.create_default_context(cafile=certificate)
        self._write_config(folder / "kubeconfig", certificate)
        etcd = "http://127.0.0.1:2379"
        self._processes = {
            "etcd": start(
                logs / "etcd.log",
                *("etcd", f"--data-dir={folder / 'etcd'}"),
                *(f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}"),
            ),
            "kube-apiserver": start(
                logs / "kube-apiserver.log",
                *("kube-apiserver", f"--etcd-servers={etcd}", f"--token-auth-file={tokens}"),
                *("--bind-address=127.0.0.1", f"--secure-port={PORT}"),
                *(f"--advertise-address={GATEWAY}", "--endpoint-reconciler-type=none"),
                *(f"--tls-cert-file={certificate}", f"--tls-private-key-file={key}"),
                "--service-cluster-ip-range=10.96.0.0/24",
                "--service-account-issuer=https://127.0.0.1",
                f"--service-account-key-file={key}",
                f"--service-account-signing-key-file={key}",
                "--feature-gates=PodTopologyLabelsAdmission=true",
            ),
        }
        wait_until("the API server", lambda: self._has("/readyz"))
        self._processes["kube-controller-manager"] = start(
            logs / "kube-controller-manager.log",
            *("kube-controller-manager", f"--kubeconfig={folder / 'kubeconfig'}"),
            *(f"--controllers={CONTROLLERS}", "--leader-elect=false", "--secure-port=0"),
        )
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.create("/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
        wait_until("the controllers", lambda: self._has(f"{CORE}/serviceaccounts/default"))

    def _write_config(self, path: Path, certificate: Path) -> None:
        cluster = {"server": f"https://127.0.0.1:{PORT}", "certificate-authority": str(certificate)}
        context = {"cluster": "test", "user": "admin", "namespace": NAMESPACE}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": context}],
            "current-context": "test",
        }
        path.touch(mode=0o600)
        path.write_text(json.dumps(config))
        os.environ["KUBECONFIG"] = str(path)

    def _has(self, path: str) -> bool:
        for name, process in self._processes.items():
            require(process.poll() is None, f"{name} has exited; see {name}.log")
        try:
            return self.request("GET", path)[0] == 200
        except OSError:
            return False

    def request(self, method: str, path: str, body: Object | None = None) -> tuple[int, str]:
        """Returns the status and the text of the reply."""
        with self._send(method, path, body, PATIENCE_SECONDS) as reply:
            return reply.status, reply.read().decode()

    def get(self, path: str) -> Object | None:
        status, text = self.request("GET", path)
        require(status in (200, 404), f"failed to get {path}: {text}")
        return json.loads(text) if status == 200 else None

    def items(self, path: str) -> list[Object]:
        found = self.get(path)
        if found is None:
            raise Failure(f"the API has no {path}")
        return list(found["items"])

    def create(self, path: str, body: Object) -> None:
        status, text = self.request("POST", path, body)
        require(status == 201, f"failed to create an object in {path}: {text}")

    def watch(self, path: str) -> Iterator[tuple[str, Object]]:
        """Yields each change with its object, for a day."""
        query = f"{path}?watch=true&resourceVersion=0&timeoutSeconds=86400"
        with self._send("GET", query, None, None) as reply:
            for line in reply:
                event = json.loads(line)
                require(event.get("type", "ERROR") != "ERROR", f"failed to watch {path}: {event}")
                yield event["type"], event["object"]
        raise Failure(f"the API server has ended the watch of {path}")

    def _send(
        self, method: str, path: str, body: Object | None, timeout: float | None
    ) -> http.client.HTTPResponse:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {
            "Authorization": f"Bearer {self._token}",
            "Content-Type": kind,
            "Connection": "close",
        }
        link = http.client.HTTPSConnection("127.0.0.1", PORT, timeout=timeout, context=self._tls)
        link.request(method, path, None if body is None else json.dumps(body), headers)
        return link.getresponse()
