"""Creates, inspects and changes consumer groups."""

import math
import re
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, TypedDict

from . import _limits as limits
from ._client import Client
from ._errors import Denied, Invalid, NotFound, Parked, WaitTimeout
from ._filter import Filter, Match, alternatives, joined
from ._values import (
    GroupInfo,
    ParkedStream,
    PartitionInfo,
    Receipt,
    Word,
    check_names,
    check_seconds,
)

# Any other string is the position of the event after which the group starts.
Start = Literal["earliest", "latest"] | Mapping[int, int] | datetime | str
Target = Start | Literal["current"]


class _Settings(TypedDict, total=False):
    lease: float
    tries: int | None
    delay: float
    revisit: float | None


class SeekOptions(Match, total=False):
    lanes: int


class GroupOptions(SeekOptions, _Settings, total=False):
    start: Start


class UpdateOptions(_Settings, total=False):
    paused: bool


class GroupCommands:
    def __init__(self, client: Client, name: str) -> None:
        self.client = client
        self.name = name

    async def open(self, filters: Sequence[Filter], options: GroupOptions) -> None:
        check_names(options, GroupOptions)
        if not filters and not options:
            with suppress(NotFound):
                await self._send("INFO")
                return
        filter = joined(alternatives(self.client.codec, filters, options))
        settings = _settings({name: value for name, value in options.items() if value is not None})
        try:
            await self._send("CREATE", *_from(options.get("start", "earliest")), *settings, *filter)
        except Denied as error:
            error.add_note("To open a group that another user has created, pass only its name.")
            raise
        except Invalid as error:
            if "exists with other arguments" not in str(error):
                raise
            raise Invalid(
                f"{error}. In this package, call group.update for settings, "
                "or group.seek for the filter, start or lanes",
                code=error.code,
            ) from None

    async def update(self, options: UpdateOptions) -> None:
        check_names(options, UpdateOptions)
        await self._send("UPDATE", *_settings(options))

    async def seek(self, to: Target, filters: Sequence[Filter], options: SeekOptions) -> None:
        check_names(options, SeekOptions)
        filter = joined(alternatives(self.client.codec, filters, options))
        if filters and not filter:
            filter = ["ALL"]
        await self._send("SEEK", *_from(to), *_settings(options), *filter)

    async def info(self) -> GroupInfo:
        reply = await self._send("INFO")
        partitions = [
            PartitionInfo(
                partition=entry[b"partition"],
                next=entry[b"next"],
                lag=entry[b"lag"],
                consumer=_text(entry[b"consumer"]),
                tries=entry[b"tries"],
                parked=entry[b"parked"],
                resumes_in=entry[b"resumes_in"] / 1000,
                last_error=_text(entry[b"last_error"]),
            )
            for entry in reply[b"partitions"]
        ]
        return GroupInfo(
            lag=reply[b"lag"],
            parked=reply[b"parked"],
            paused=reply[b"paused"],
            lease=reply[b"lease"] / 1000,
            tries=reply[b"max_tries"],
            delay=reply[b"delay"] / 1000,
            revisit=reply[b"revisit"] and reply[b"revisit"] / 1000,
            lanes=reply[b"lanes"],
            partitions=partitions,
        )

    async def parked(self) -> list[ParkedStream]:
        return [
            ParkedStream(
                stream=entry[b"stream_id"].decode(),
                version=entry[b"stream_version"],
                partition=entry[b"partition"],
                sequence=entry[b"partition_sequence"],
                reason=_text(entry[b"reason"]) or "",
                retrying=entry[b"retrying"],
            )
            for entry in await self._send("PARKED")
        ]

    async def retry(self, stream: str | None, start: int | None) -> int:
        if stream is None:
            if start is not None:
                raise Invalid("start is a version of one stream: name that stream too")
            return int(await self._send("RETRY"))
        skip: tuple[Word, ...] = () if start is None else ("FROM", start)
        partitions = [each.partition for each in await self.parked() if each.stream == stream]
        if skip and len(partitions) > 1:
            raise Invalid(f"{stream!r} is parked in partitions {partitions}: use EGROUP RETRY")
        count = 0
        for partition in partitions:
            words: list[Word] = ["EGROUP", "RETRY", self.name, partition, stream, *skip]
            count += await self.client.request(words, partition)
        return count

    async def wait(self, receipt: Receipt, timeout: float) -> None:
        deadline = time.monotonic() + check_seconds("timeout", timeout)
        if receipt.partition is not None:
            for stream, sequence in receipt.sequences.items():
                await self._wait_for(stream, receipt.partition, sequence, deadline)

    async def _wait_for(self, stream: str, partition: int, sequence: int, deadline: float) -> None:
        while True:
            left = max(0, deadline - time.monotonic())
            block = min(left, limits.BLOCK_SECONDS)
            words = ("EGROUP", "WAIT", self.name, partition, sequence, math.ceil(block * 1000))
            if await self.client.request(words, partition, block=block, timeout=left):
                return
            for each in await self.parked():
                is_same_stream = (each.partition, each.stream) == (partition, stream)
                if is_same_stream and each.sequence <= sequence and not each.retrying:
                    raise Parked(
                        f"group {self.name!r} has parked stream {stream!r} ({each.reason}): "
                        "fix the cause, and then call retry unless the group has revisit",
                        stream=stream,
                    )
            if time.monotonic() >= deadline:
                raise WaitTimeout(
                    f"group {self.name!r} has not handled the write to stream {stream!r} in time: "
                    "check that its workers run, and see info() for their last error",
                    stream=stream,
                )
            await self.client.pause(limits.TICK_SECONDS)

    async def _send(self, subcommand: str, *arguments: Word) -> Any:
        return await self.client.request(("EGROUP", subcommand, self.name, *arguments))


def _from(start: Target) -> list[Word]:
    if isinstance(start, Mapping):
        return ["FROM", "MAP", *(f"{partition}={next}" for partition, next in start.items())]
    if isinstance(start, datetime):
        if start.utcoffset() is None:
            raise Invalid(f"the start {start} has no time zone: set its tzinfo")
        since_epoch = start - datetime.fromtimestamp(0, UTC)
        return ["FROM", "TIME", max(0, since_epoch // timedelta(milliseconds=1))]
    if isinstance(start, str) and re.fullmatch("[0-9a-f]{36}", start):
        return ["FROM", "AFTER", start]
    if start not in ("earliest", "latest", "current"):
        raise Invalid(
            f"{start!r} is not a start: use 'earliest', 'latest', a datetime, "
            "the position of an event or a dict of sequences"
        )
    return ["FROM", 0 if start == "earliest" else start.upper()]


def _settings(options: Mapping[str, Any]) -> list[Word]:
    words: list[Word] = []
    for name, value in options.items():
        if name in ("tries", "revisit") and value is None:
            words += (name.upper(), "NONE")
        elif name in ("lease", "delay", "revisit"):
            words += (name.upper(), round(check_seconds(name, value) * 1000))
        elif name in ("tries", "lanes"):
            words += (name.upper(), value)
        elif name == "paused":
            if not isinstance(value, bool):
                raise Invalid(f"paused must be True or False, not {value!r}")
            words += ("PAUSED", "YES" if value else "NO")
    return words


def _text(value: bytes | None) -> str | None:
    return None if value is None else value.decode(errors="replace")
