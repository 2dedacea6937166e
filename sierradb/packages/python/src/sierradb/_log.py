"""The package's logger, and warnings that would otherwise repeat for every event."""

import logging

from ._limits import WARNINGS_MAX

log = logging.getLogger("sierradb")


class Warnings:
    def __init__(self) -> None:
        self._logged: set[str] = set()

    def once(self, message: str) -> None:
        """Logs a message unless it has been logged. It must not name a stream or an event."""
        if message not in self._logged and len(self._logged) < WARNINGS_MAX:
            self._logged.add(message)
            log.warning("%s", message)
