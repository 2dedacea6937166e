"""Decides when a request gives up because nodes refuse its connections."""

from collections import Counter
from collections.abc import Sequence

from . import _limits as limits
from ._errors import Denied, Error, Invalid
from ._options import Address


class Unsupported(Invalid):
    """This node is too old. During an upgrade, another node can be new enough."""


class Refusals:
    """The nodes that have refused the handshakes of one request."""

    def __init__(self, addresses: Sequence[Address]) -> None:
        self.last: Denied | None = None
        self._addresses = addresses
        self._unsupported: set[Address] = set()
        self._certificates: Counter[Address] = Counter()
        self._failed: set[Address] = set()

    def add(self, address: Address, error: Error) -> bool:
        """Raises an error if no address is left. Returns whether to try the next one at once."""
        self._failed.add(address)
        if isinstance(error, Unsupported):
            self._unsupported.add(address)
            if len(self._unsupported) == len(self._addresses):
                raise Invalid(str(error)) from None
        elif isinstance(error, Denied):
            self.last = self.last if self.last and self.last.code else error
            self._certificates[address] += 1
        if not self.last:
            return False
        if self.last.code:  # the login, which is the same on all nodes except during a change
            if len(self._failed) == len(self._addresses):
                raise self.last from None
            return True
        limit = limits.REFUSED_CERTIFICATES_MAX
        if all(self._certificates[it] >= limit for it in self._addresses):
            raise self.last from None
        return isinstance(error, Denied) and self._certificates[address] <= limit
