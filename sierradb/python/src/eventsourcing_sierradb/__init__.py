"""SierraDB persistence module for the eventsourcing library.

Select it with PERSISTENCE_MODULE=eventsourcing_sierradb, and set SIERRADB_URL.
"""

from .client import SierraDBClient
from .dcb import SierraDBDCBRecorder
from .factory import SierraDBFactory
from .recorders import (
    SierraDBAggregateRecorder,
    SierraDBApplicationRecorder,
    SierraDBProcessRecorder,
    SierraDBTrackingRecorder,
)

__all__ = [
    "SierraDBAggregateRecorder",
    "SierraDBApplicationRecorder",
    "SierraDBClient",
    "SierraDBDCBRecorder",
    "SierraDBFactory",
    "SierraDBProcessRecorder",
    "SierraDBTrackingRecorder",
]
