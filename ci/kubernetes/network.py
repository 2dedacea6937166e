"""The pods' network: a bridge, a namespace for each pod, and a hosts file in place of DNS.

It has no route to anything else. `main.py` has entered new network and mount namespaces, so
nothing here changes the machine.
"""

import ipaddress
import itertools
from pathlib import Path

from commands import require, run

SUBNET = ipaddress.ip_network("10.244.0.0/16")
# The address at which pods reach the test itself.
GATEWAY = str(SUBNET[1])
# The hosts file keeps this size, so that a reader never finds it truncated.
HOSTS_BYTES = 4096


class Network:
    def __init__(self, folder: Path) -> None:
        self._numbers = itertools.count(2)
        files = {
            "hosts": "",
            "host.conf": "multi on\n",
            "nsswitch.conf": "passwd: files\ngroup: files\nhosts: files\n",
        }
        for name, text in files.items():
            (folder / name).write_text(text)
            run("mount", "--bind", folder / name, f"/etc/{name}")
        self._hosts = folder / "hosts"
        self.publish([])
        _ip(
            "link set lo up",
            # Without a fixed address, a bridge changes it as ports come and go.
            "link add pods address 02:00:00:00:00:01 type bridge",
            f"address add {GATEWAY}/{SUBNET.prefixlen} dev pods",
            "link set pods up",
        )

    def attach(self) -> str:
        """Creates a namespace with an address that was never used. The address is its name."""
        address = str(SUBNET[next(self._numbers)])
        _ip(
            f"netns add {address}",
            f"link add name v{address} type veth peer name eth0 netns {address}",
            f"link set v{address} master pods up",
        )
        inside = f"link set lo up\naddress add {address}/{SUBNET.prefixlen} dev eth0\n"
        run("ip", "-netns", address, "-batch", "-", stdin=inside + "link set eth0 up\n")
        return address

    def unplug(self, address: str) -> None:
        """Makes a pod silent, so that its peers do not see its connections close."""
        _ip(f"link set v{address} nomaster")

    def detach(self, address: str) -> None:
        _ip(f"link delete v{address}", f"netns delete {address}")

    def publish(self, records: list[tuple[str, str]]) -> None:
        """Replaces all DNS records with these pairs of an address and a name."""
        lines = [f"{address} {name}\n" for address, name in [("127.0.0.1", "localhost"), *records]]
        text = "".join(lines).encode()
        require(len(text) < HOSTS_BYTES, "the hosts file is full; raise HOSTS_BYTES")
        with self._hosts.open("r+b", buffering=0) as file:
            file.write(text.ljust(HOSTS_BYTES, b"\n"))


def _ip(*commands: str) -> None:
    run("ip", "-batch", "-", stdin="\n".join(commands) + "\n")
