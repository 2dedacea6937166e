"""Creates recorders from the settings in an application's environment."""

import math

from eventsourcing.dcb.persistence import DCBInfrastructureFactory
from eventsourcing.persistence import InfrastructureFactory, InfrastructureFactoryError
from eventsourcing.utils import Environment, EnvType, resolve_topic

from . import limits
from .client import SierraDBClient
from .dcb import SierraDBDCBRecorder
from .recorders import (
    SierraDBAggregateRecorder,
    SierraDBApplicationRecorder,
    SierraDBProcessRecorder,
    SierraDBTrackingRecorder,
)


class SierraDBFactory(
    InfrastructureFactory[SierraDBTrackingRecorder],
    DCBInfrastructureFactory[SierraDBTrackingRecorder],
):
    """Serves both Application and DCBApplication. The application's name is its partition key."""

    SIERRADB_URL = "SIERRADB_URL"
    SIERRADB_RETRY_SECONDS = "SIERRADB_RETRY_SECONDS"

    def __init__(self, env: Environment | EnvType | None) -> None:
        super().__init__(env)
        self._name = self.env.name or "default"
        try:
            self.client = SierraDBClient(self.env.get(self.SIERRADB_URL, ""), self._retry_seconds())
        except ValueError as error:
            raise InfrastructureFactoryError(
                f"{self.SIERRADB_URL} is missing or invalid: "
                "set it to a URL such as redis://127.0.0.1:9090, or to several separated by commas"
            ) from error

    def aggregate_recorder(self, purpose: str = "events") -> SierraDBAggregateRecorder:
        return SierraDBAggregateRecorder(self.client, self._name, purpose)

    def application_recorder(self) -> SierraDBApplicationRecorder:
        return SierraDBApplicationRecorder(self.client, self._name)

    def process_recorder(self) -> SierraDBProcessRecorder:
        return SierraDBProcessRecorder(self.client, self._name)

    def tracking_recorder(
        self, tracking_recorder_class: type[SierraDBTrackingRecorder] | None = None
    ) -> SierraDBTrackingRecorder:
        topic = self.env.get(self.TRACKING_RECORDER_TOPIC)
        cls = tracking_recorder_class or (
            resolve_topic(topic) if topic else SierraDBTrackingRecorder
        )
        if not issubclass(cls, SierraDBTrackingRecorder):
            raise InfrastructureFactoryError(f"{cls} is not a subclass of SierraDBTrackingRecorder")
        return cls(self.client, self._name)

    def dcb_recorder(self) -> SierraDBDCBRecorder:
        return SierraDBDCBRecorder(self.client, self._name)

    def close(self) -> None:
        self.client.close()

    def _retry_seconds(self) -> float:
        text = self.env.get(self.SIERRADB_RETRY_SECONDS)
        try:
            seconds = float(text) if text else limits.RETRY_SECONDS
        except ValueError:
            seconds = math.nan
        if not 0 <= seconds < math.inf:
            raise InfrastructureFactoryError(
                f"{self.SIERRADB_RETRY_SECONDS} is {text!r}: set it to a number that is 0 or more"
            )
        return seconds
