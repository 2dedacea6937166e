"""Tells a frozen node from a slow one, by asking all nodes while a request gets no reply.

Sending the request elsewhere after a fixed time would multiply the load of a slow cluster. Threads
share a prober without a lock. A race can only cause an extra probe.
"""

import math
import time
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from . import _limits as limits
from ._connections import Link
from ._options import Address
from ._runtime import Job, Runtime

Greet = Callable[[Address, float, Link], Coroutine[Any, Any, None]]
"""Connects to an address within some seconds for a silent link, and calls `Prober.record`."""


class Prober:
    def __init__(self, runtime: Runtime, addresses: Sequence[Address], greet: Greet) -> None:
        self._runtime = runtime
        self._greet = greet
        self._answers: dict[bytes, tuple[float, Address]] = {}
        self._probed_at = dict.fromkeys(addresses, -math.inf)
        self._probes: dict[Address, Job] = {}

    def record(self, link: Link) -> None:
        """Notes that the node of this link has answered."""
        if len(self._answers) > limits.KNOWN_NODES_MAX:
            self._answers = {}
        self._answers[link.node] = time.monotonic(), link.address

    def alternative(self, link: Link, due_at: float, patience: float) -> Address | None:
        """Returns a living node's address once the link's node has ignored probes for `patience`.

        `due_at` is the time from which the link's request counts as late.
        """
        now = time.monotonic()
        answered_at, _ = self._answers.get(link.node, (-math.inf, None))
        if answered_at > due_at - limits.PROBE_AFTER_SECONDS:
            due_at = max(due_at, answered_at + limits.PROBE_INTERVAL_SECONDS)
        if now < due_at:
            return None
        for address, probed_at in self._probed_at.items():
            is_running = address in self._probes and self._probes[address].is_running()
            if now - probed_at >= limits.PROBE_INTERVAL_SECONDS and not is_running:
                self._probed_at[address] = now
                work = self._greet(address, patience, link)
                self._probes[address] = self._runtime.detach("sierradb-probe", work)
        if now - due_at < patience:
            return None
        return next((it for at, it in self._answers.copy().values() if at >= due_at), None)

    async def close(self) -> None:
        self._probed_at = {}
        await self._runtime.cancel(list(self._probes.values()))
