"""The time limit of a call of `wait`."""

import time

from . import _limits as limits
from ._errors import WaitTimeout
from ._values import check_seconds


class Wait:
    """Raises `late` at the timeout, or a little later if a reply is still on its way."""

    def __init__(self, timeout: float) -> None:
        self._deadline = time.monotonic() + check_seconds("timeout", timeout)
        grace = limits.WAIT_GRACE_SECONDS if timeout else limits.PATIENCE_SECONDS
        self.ends_at = self._deadline + grace
        self.late = WaitTimeout("the wait has timed out")

    def left(self) -> float:
        return max(0, self._deadline - time.monotonic())

    def check(self) -> None:
        if not self.left():
            raise self.late

    def check_grace(self) -> None:
        if time.monotonic() >= self.ends_at:
            raise self.late
