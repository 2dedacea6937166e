"""The client for SierraDB. Start with `connect`, or with `sierradb.asyncio.connect`."""

from . import asyncio as asyncio
from ._blocking import Group, Reader, Store, Transaction, Worker, connect
from ._codec import Codec
from ._errors import (
    Closed,
    Conflict,
    DatabaseChanged,
    Denied,
    DuplicateId,
    Error,
    Invalid,
    NotFound,
    OutcomeUnknown,
    Park,
    Parked,
    Removed,
    Unavailable,
    WaitTimeout,
)
from ._filter import Filter
from ._values import (
    Event,
    Expect,
    GroupInfo,
    Loaded,
    Model,
    NewEvent,
    ParkedStream,
    PartitionInfo,
    Receipt,
    Version,
)

__all__ = [
    "Closed",
    "Codec",
    "Conflict",
    "DatabaseChanged",
    "Denied",
    "DuplicateId",
    "Error",
    "Event",
    "Expect",
    "Filter",
    "Group",
    "GroupInfo",
    "Invalid",
    "Loaded",
    "Model",
    "NewEvent",
    "NotFound",
    "OutcomeUnknown",
    "Park",
    "Parked",
    "ParkedStream",
    "PartitionInfo",
    "Reader",
    "Receipt",
    "Removed",
    "Store",
    "Transaction",
    "Unavailable",
    "Version",
    "WaitTimeout",
    "Worker",
    "connect",
]
