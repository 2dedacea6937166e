"""The package's logger, and warnings that would otherwise repeat for every event."""

import logging

from ._limits import WARNINGS_MAX

log = logging.getLogger("sierradb")


class Warnings:
    def __init__(self) -> None:
        self._logged: set[str] = set()

    def once(self, message: str, subject: str | None = None) -> None:
        """Logs only the first message about a subject, which by default is the message itself."""
        subject = subject or message
        if subject not in self._logged and len(self._logged) < WARNINGS_MAX:
            self._logged.add(subject)
            log.warning("%s", message)
