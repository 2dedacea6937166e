"""Runs a worker with handlers that do their work later or never, and prints each error's type."""

import sys
import warnings
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import Future
from functools import partial

from worker import Connection, Event, Worker


async def coroutine(_: Event) -> None:
    pass


def generator(_: Event) -> Iterator[None]:
    yield


async def async_generator(_: Event) -> AsyncIterator[None]:
    yield


class Awaitable:
    def __init__(self, _: Event) -> None:
        pass

    def __await__(self) -> Iterator[None]:
        yield


class Callable:
    async def __call__(self, _: Event) -> None:
        pass


warnings.filterwarnings("ignore", "coroutine .* was never awaited")
direct = [coroutine, generator, async_generator]
wrapped = [partial(lambda handler, event: handler(event), it) for it in direct]
for handler in [*direct, *wrapped, Awaitable, Callable(), lambda _: Future()]:
    connection = Connection(sys.argv[1:])
    try:
        Worker(connection, "g", handler).run()
    except TypeError as error:
        print(type(error).__name__)
    connection.close()
