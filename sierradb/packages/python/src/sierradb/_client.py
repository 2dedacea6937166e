"""Sends requests: the pool of connections, the handshake, retries and failover.

A connection carries requests only after its database id was checked. It returns to the pool only
after its reply was read completely, so an interrupted request cannot answer the next one.
"""

import logging
import os
import random
import re
import ssl
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from redis import exceptions

from . import _limits as limits
from ._codec import Codec
from ._errors import (
    Closed,
    Conflict,
    DatabaseChanged,
    Denied,
    DuplicateId,
    Error,
    Invalid,
    OutcomeUnknown,
    Unavailable,
    from_reply,
)
from ._options import Address, Options, parse_addresses
from ._router import Layout, Router, Target
from ._runtime import Check, Link, Runtime
from ._values import Word, check_names, check_seconds

_HELLO_LAYOUT = ("HELLO", 3, "LAYOUT")
_FAILURES = (exceptions.RedisError, OSError)
# DECRYPT_ERROR means a wrong signature, for example from an old CA with the same name.
_REFUSED_CERTIFICATE = re.compile(r"ALERT_\w*(CERTIFICATE|UNKNOWN_CA|DECRYPT_ERROR)")
_STATEFUL = re.compile(
    r"\s*(AUTH|HELLO|RESET|QUIT|MULTI|EP?SUB|P?(UN)?SUBSCRIBE|CLIENT\s+REPLY)(\s|$)", re.IGNORECASE
)

log = logging.getLogger("sierradb")
# An application that seeds `random` must not make its processes retry at the same times.
_random = random.SystemRandom()


class _Unsupported(Invalid):
    """This node is too old. During an upgrade, another node can be new enough."""


class Client:
    """The state that a store shares with its keyed stores, readers, groups and workers."""

    def __init__(self, runtime: Runtime, addresses: str | Sequence[str], options: Options) -> None:
        check_names(options, Options)
        if "codec" in options and "events" in options:
            raise Invalid("a codec has its own event classes: pass `events` to the codec instead")
        self.runtime = runtime
        self.codec = options.get("codec") or Codec(options.get("events", ()))
        self.database_id = str(options.get("database_id") or "").lower()
        self.position = ""
        self.timeout = check_seconds("timeout", options.get("timeout", limits.TIMEOUT_SECONDS))
        if not self.timeout:
            raise Invalid("timeout must be more than 0 seconds")
        self._addresses = parse_addresses(addresses, options)
        self._route = options.get("route")
        if not isinstance(self._route, bool | None):
            raise Invalid(f"route must be True or False, not {self._route!r}")
        self._router = Router(runtime, self._addresses)
        self.is_single = False
        self.accepts_workers = True
        self._is_closed = False
        self._reset_pool()

    def _reset_pool(self) -> None:
        """Also runs after a fork. redis-py does not shut down sockets of the parent process."""
        self._router.reset()
        self._idle: dict[Address, list[Link]] = {address: [] for address in self._addresses}
        # Each leader has its own slots, so that a frozen node cannot occupy all of them.
        leaders: list[Address | None] = [None, *self._addresses]
        self._slots = {leader: self.runtime.slots(limits.CONNECTIONS_MAX) for leader in leaders}
        self._blocking_slots = self.runtime.slots(limits.BLOCKING_CONNECTIONS_MAX)
        self._lock = threading.RLock()  # never held across an await
        self._pid = os.getpid()

    async def open(self) -> None:
        layout = Layout(await self.request(_HELLO_LAYOUT))
        self.is_single = layout.is_single
        if len(self._addresses) > 1 and (self.is_single if self._route is None else self._route):
            self._router.layout = layout

    async def close(self) -> None:
        self._is_closed = True
        await self._router.close()
        await self._close_idle()

    async def _close_idle(self, keep: Address | None = None) -> None:
        for address in self._addresses:
            while address is not keep and (link := self._take_idle(address)):
                await link.close()

    def check_open(self) -> None:
        if self._is_closed:
            raise Closed("the store is closed")

    def observe(self, position: str) -> None:
        """Makes later writes follow this position."""
        with self._lock:
            if position > self.position:
                self.position = position

    async def pause(self, seconds: float, check: Check | None = None) -> None:
        deadline = time.monotonic() + seconds
        while (left := deadline - time.monotonic()) > 0:
            (check or self.check_open)()
            await self.runtime.sleep(min(left, limits.TICK_SECONDS))

    async def call(self, words: Sequence[Word]) -> Any:
        name = " ".join(w.decode("latin-1") if isinstance(w, bytes) else str(w) for w in words[:2])
        if not words or not isinstance(words[0], str | bytes) or len(words[0].split()) != 1:
            raise Invalid("pass the command's name, and then each of its arguments separately")
        if match := _STATEFUL.match(name):
            raise Invalid(f"{match[1]} would change a shared connection: use redis-py for it")
        return await self.request(words, once=True)

    async def request(
        self,
        words: Sequence[Word],
        target: Target = None,
        *,
        write_id: str | None = None,
        once: bool = False,
        block: float = 0,
        timeout: float | None = None,
        worker: Check | None = None,
    ) -> Any:
        """Sends a request until it gets a final reply, or with `once` until it has been sent.

        `block` is the time for which the server may wait. A `worker` can end the retries, and is
        exempt from the limits on connections, so that busy handlers cannot cost it a lease.
        """
        if self._pid != os.getpid():
            self._reset_pool()
        timeout = self.timeout if timeout is None else timeout
        deadline = time.monotonic() + timeout
        router = self._router
        unsupported: set[Address] = set()
        may_be_stored = False
        failures = 0
        try:
            while True:
                leader = None
                if router.layout:
                    router.refresh(self._ask_leads)
                    leader = None if failures else await router.leader(target)
                slots = None if worker else self._blocking_slots if block else self._slots[leader]
                if slots and not await slots.acquire(max(0, deadline - time.monotonic())):
                    raise Unavailable("all connections stayed busy: send fewer requests at once")
                link = None
                try:
                    address = router.choose(leader)
                    self.check_open()
                    link = await self._connect(address)
                    return await self._exchange(link, words, block)
                except _Unsupported as error:
                    unsupported.add(address)
                    if len(unsupported) == len(self._addresses):
                        raise Invalid(str(error)) from None
                    failure: Error = error
                except (DatabaseChanged, Denied, Invalid) as error:
                    if link or not router.skip(address):
                        if isinstance(error, DatabaseChanged):
                            router.fail_over(address, leader)
                        raise
                    failure = error
                except (Unavailable, OutcomeUnknown) as error:
                    may_be_stored |= isinstance(error, OutcomeUnknown)
                    failure = error
                finally:
                    if slots:
                        slots.release()
                router.fail_over(address, leader)
                if link and failure.code is None:
                    # If a firewall has dropped them too, each would cost a third of the timeout.
                    await self._close_idle()
                if once and link:
                    raise failure
                if (left := deadline - time.monotonic()) <= 0:
                    message = f"the request failed for {timeout:g} s: {failure}"
                    raise Unavailable(message, code=failure.code)
                log.info("retrying a request: %s", failure)
                failures += 1
                pause = backoff(
                    failures, limits.RETRY_PAUSE_MIN_SECONDS, limits.RETRY_PAUSE_MAX_SECONDS
                )
                await self.pause(min(left, jitter(pause)), worker)
        except Error as error:
            if write_id is None or not may_be_stored or _refuses_every_attempt(error):
                raise
            message = f"the write may have been stored ({error}): repeat it with id={write_id!r}"
            raise OutcomeUnknown(message, id=write_id, code=error.code) from error

    async def _ask_leads(self, address: Address) -> list[int] | None:
        try:
            hello = await self._exchange(await self._connect(address), _HELLO_LAYOUT, 0)
            return list(hello[b"leads"])
        except Exception as error:
            log.info("failed to ask %s for its buckets: %s", address.name, error)
            while link := self._take_idle(address):  # a firewall may have dropped them too
                await link.close()
            return None

    def _take_idle(self, address: Address) -> Link | None:
        try:
            return self._idle[address].pop()
        except IndexError:
            return None

    async def _connect(self, address: Address) -> Link:
        while link := self._take_idle(address):
            # A write on a connection that the server has closed would have an unknown outcome.
            with suppress(*_FAILURES):
                if not await link.has_input():
                    return link
            await link.close()
        if not self._router.layout:
            await self._close_idle(keep=address)
        link = self.runtime.link(address, self.timeout / limits.ATTEMPTS_PER_TIMEOUT)
        try:
            await link.open()
            hello = await link.send(link.connection.pack_command("HELLO", 3), 0, self.check_open)
            self._check_server(address, hello)
        except BaseException as error:
            await link.close()
            if isinstance(error, _FAILURES):
                raise _translate(error, address, Unavailable) from None
            raise
        return link

    def _check_server(self, address: Address, hello: dict[bytes, Any]) -> None:
        server, version = (hello.get(name, b"?").decode() for name in (b"server", b"version"))
        numbers = tuple(map(int, re.findall(r"\d+", version)[:3]))
        if server != "sierradb" or numbers < limits.SERVER_VERSION_MIN:
            needed = ".".join(map(str, limits.SERVER_VERSION_MIN))
            raise _Unsupported(
                f"{address.name} runs {server} {version}, but this package needs SierraDB "
                f"{needed} or later: check the address, or upgrade the server"
            )
        found = hello[b"database_id"].decode()
        self.database_id = self.database_id or found
        if found != self.database_id:
            raise DatabaseChanged(
                f"{address.name} has database {found}, not {self.database_id}: check the address, "
                "or after a restore rebuild what was derived from the events and connect again"
            )

    async def _exchange(self, link: Link, words: Sequence[Word], block: float) -> Any:
        is_reusable = False
        try:
            try:
                packed = link.connection.pack_command(*words)
            except (exceptions.DataError, UnicodeError) as error:
                raise Invalid(f"an argument cannot be sent: {error}") from None
            reply = await link.send(packed, block, self.check_open)
            is_reusable = True
            return reply
        except _FAILURES as error:
            # The server closes the connection after some errors with the code ERR.
            is_reusable = isinstance(error, exceptions.ResponseError) and error.status_code != "ERR"
            raise _translate(error, link.address, OutcomeUnknown) from None
        finally:
            if is_reusable:
                self._idle[link.address].append(link)
                if self._is_closed:
                    await self._close_idle()
                elif sum(map(len, self._idle.values())) > limits.IDLE_CONNECTIONS_MAX:
                    # The connections to a former leader must make room for those to the new one.
                    with suppress(IndexError):
                        await max(self._idle.values(), key=len).pop(0).close()
            else:
                await link.close()


def backoff(failures: int, first: float, longest: float) -> float:
    return min(longest, first * (1 << min(failures - 1, 32)))


def jitter(seconds: float) -> float:
    return _random.uniform(seconds / 2, seconds)


def _translate(error: Exception, address: Address, if_lost: type[Error]) -> Error:
    text = str(error)
    if isinstance(error, exceptions.ResponseError | exceptions.AuthenticationError):
        # redis-py removes the code from the text only if it has a class for it.
        code = error.status_code or text.partition(" ")[0]
        return from_reply(code, text.removeprefix(f"{code} "))
    if isinstance(error.__context__, ssl.SSLCertVerificationError):
        return Denied(f"the server is not trusted ({text}): check ca_file and the host name")
    if if_lost is Unavailable and _REFUSED_CERTIFICATE.search(text):
        return Denied(f"the server does not trust this client ({text}): check certificate_file")
    return if_lost(f"no reply from {address.name}: {text or 'timeout'}")


def _refuses_every_attempt(error: Error) -> bool:
    """Whether an error proves that an earlier attempt was not stored, and never will be.

    The server checks ids before conditions, so a conflict rules out a stored attempt. A delayed
    attempt can still succeed if the stream has yet to reach the expected version.
    """
    if not isinstance(error, Conflict):
        return isinstance(error, DuplicateId)
    if isinstance(error.actual, int):
        expected = error.expected
        return expected == "empty" or (isinstance(expected, int) and error.actual > expected)
    return error.sequence is not None
