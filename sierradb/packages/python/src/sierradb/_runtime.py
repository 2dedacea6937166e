"""Everything that differs between threads and asyncio.

The rest of the package consists of coroutines over `Runtime`. With `Threads` they block instead of
suspending, so `run` finishes one without an event loop.

A wait ends by polling a flag. So no thread closes the socket of another thread, and a signal
handler can stop a worker without taking a lock.
"""

import asyncio
import inspect
import queue
import threading
import time
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Protocol, TypeVar

from ._connections import AsyncConnection, AsyncTlsConnection, Connection, TlsConnection
from ._errors import Invalid
from ._limits import TICK_SECONDS
from ._options import Address

T = TypeVar("T")
Check = Callable[[], None]
"""Raises an exception if the caller should stop waiting."""
Cancel = Callable[[], Coroutine[Any, Any, None]]


class Unfinished(Invalid):
    """A callback returns before it has done its work."""

    def __init__(
        self,
        message: str = "the function returns before it has done its work: do not use `yield` or "
        "return a future, and use `async def` only with sierradb.asyncio",
    ) -> None:
        super().__init__(message)


class Link(Protocol):
    """One connection. After a failure it must be closed, or redis-py would reconnect silently."""

    address: Address
    connection: Any

    async def open(self) -> None: ...
    async def has_input(self) -> bool: ...
    async def send(self, packed: Any, block: float, check: Check) -> Any: ...
    async def close(self) -> None: ...


class Slots(Protocol):
    """A semaphore."""

    async def acquire(self, seconds: float) -> bool: ...
    def release(self) -> None: ...


class Runtime(Protocol):
    def link(self, address: Address, timeout: float) -> Link: ...
    def slots(self, count: int) -> Slots: ...
    async def sleep(self, seconds: float) -> None: ...
    def spawn(self, name: str, work: Coroutine[Any, Any, None]) -> Callable[[], bool]:
        """Starts a thread or task, and returns a function that tells whether it is running."""

    def detach(self, name: str, work: Coroutine[Any, Any, None]) -> Cancel | None:
        """Starts optional work whose result nobody waits for. Returns None if it cannot."""

    def check_callback(self, function: Callable[[Any], object]) -> None: ...
    async def invoke(self, function: Callable[[T], object], argument: T) -> None: ...


def run(work: Coroutine[Any, Any, T]) -> T:
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("a coroutine of the blocking client has suspended")


class Threads:
    def link(self, address: Address, timeout: float) -> Link:
        return _BlockingLink(address, timeout)

    def slots(self, count: int) -> Slots:
        return _BlockingSlots(count)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def spawn(self, name: str, work: Coroutine[Any, Any, None]) -> Callable[[], bool]:
        thread = threading.Thread(target=run, args=(work,), name=name, daemon=True)
        thread.start()
        return thread.is_alive

    def detach(self, name: str, work: Coroutine[Any, Any, None]) -> Cancel | None:
        async def cancel() -> None:
            """A thread cannot be interrupted. It ends at its socket's timeout, or at exit."""

        try:
            self.spawn(name, work)
        except RuntimeError:  # there are too many threads, or the interpreter is shutting down
            work.close()
            return None
        return cancel

    def check_callback(self, function: Callable[[Any], object]) -> None:
        _check_callback(function)
        if inspect.iscoroutinefunction(function):
            raise Unfinished

    async def invoke(self, function: Callable[[T], object], argument: T) -> None:
        _check_result(function(argument))


class _BlockingLink:
    def __init__(self, address: Address, timeout: float) -> None:
        cls: Any = TlsConnection if address.is_tls else Connection
        self.address = address
        self.connection = cls(
            socket_timeout=timeout, socket_connect_timeout=timeout, **address.arguments
        )
        self._timeout = timeout

    async def open(self) -> None:
        self.connection.connect()

    async def has_input(self) -> bool:
        return bool(self.connection.can_read())

    async def send(self, packed: Any, block: float, check: Check) -> Any:
        self.connection.send_packed_command(packed, check_health=False)
        if block:
            deadline = time.monotonic() + block + self._timeout
            while not self.connection.can_read(TICK_SECONDS):
                check()
                if time.monotonic() > deadline:
                    raise TimeoutError
        return self.connection.read_response()

    async def close(self) -> None:
        self.connection.disconnect()


class _BlockingSlots:
    def __init__(self, count: int) -> None:
        # Unlike threading.Semaphore, this queue is reentrant, which signal handlers need.
        self._free: queue.SimpleQueue[bool] = queue.SimpleQueue()
        for _ in range(count):
            self.release()

    async def acquire(self, seconds: float) -> bool:
        try:
            return self._free.get(timeout=seconds)
        except queue.Empty:
            return False

    def release(self) -> None:
        self._free.put(True)


class Tasks:
    def link(self, address: Address, timeout: float) -> Link:
        return _AsyncLink(address, timeout)

    def slots(self, count: int) -> Slots:
        return _AsyncSlots(count)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def spawn(self, name: str, work: Coroutine[Any, Any, None]) -> Callable[[], bool]:
        task = asyncio.create_task(work, name=name)
        return lambda: not task.done()

    def detach(self, name: str, work: Coroutine[Any, Any, None]) -> Cancel | None:
        task = asyncio.create_task(work, name=name)

        async def cancel() -> None:
            if task.cancel():
                await asyncio.wait([task])

        return cancel

    def check_callback(self, function: Callable[[Any], object]) -> None:
        _check_callback(function)

    async def invoke(self, function: Callable[[T], object], argument: T) -> None:
        result = function(argument)
        _check_result(await result if inspect.isawaitable(result) else result)
        # Handlers that never suspend would otherwise keep acknowledgements from being sent.
        await asyncio.sleep(0)


class _AsyncLink:
    def __init__(self, address: Address, timeout: float) -> None:
        cls: Any = AsyncTlsConnection if address.is_tls else AsyncConnection
        self.address = address
        # The timeout of redis-py uses wait_for, which costs a task for each request.
        self.connection = cls(socket_timeout=None, socket_connect_timeout=None, **address.arguments)
        self._timeout = timeout

    async def open(self) -> None:
        async with asyncio.timeout(self._timeout):
            await self.connection.connect()

    async def has_input(self) -> bool:
        return bool(await self.connection.can_read())

    async def send(self, packed: Any, block: float, check: Check) -> Any:
        async with asyncio.timeout(self._timeout + block):
            await self.connection.send_packed_command(packed, check_health=False)
            if not block:
                return await self.connection.read_response()
            reply = asyncio.create_task(self.connection.read_response())
            try:
                while not (await asyncio.wait([reply], timeout=TICK_SECONDS))[0]:
                    check()
            except BaseException:
                reply.cancel()
                await asyncio.gather(reply, return_exceptions=True)
                raise
            return reply.result()

    async def close(self) -> None:
        # TLS keeps the socket until the server confirms, which a closed event loop would miss.
        with suppress(TimeoutError):
            async with asyncio.timeout(TICK_SECONDS):
                await self.connection.disconnect(nowait=not self.address.is_tls)


class _AsyncSlots:
    def __init__(self, count: int) -> None:
        self._free = asyncio.Semaphore(count)
        self._loop = asyncio.get_running_loop()

    async def acquire(self, seconds: float) -> bool:
        if asyncio.get_running_loop() is not self._loop:
            raise Invalid("the store belongs to another event loop: connect once in each loop")
        if not self._free.locked():
            return await self._free.acquire()
        try:
            async with asyncio.timeout(seconds):
                return await self._free.acquire()
        except TimeoutError:
            return False

    def release(self) -> None:
        self._free.release()


def _check_callback(function: Callable[[Any], object]) -> None:
    if not callable(function):
        raise Invalid(f"the handler must be a function, not {type(function).__name__}")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise Unfinished


def _check_result(result: object) -> None:
    if result is None:
        return
    if inspect.iscoroutine(result):
        result.close()
    if inspect.isawaitable(result) or isinstance(result, Generator | AsyncGenerator | Future):
        raise Unfinished
