"""Runs an example shop against SierraDB, and checks the totals of its projections."""

import argparse
import fcntl
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import sierradb

from shop.events import EVENTS
from shop.expected import expected_totals
from shop.fulfilment import start_fulfilment, wait_until_caught_up
from shop.orders import EVENTS_PER_ORDER, place
from shop.projections import NEW_REVENUE, OLD_REVENUE, ReadModel
from shop.state import State

CUSTOMER_THREADS = 8
ORDERS_PER_ROUND = 1000  # limits the queue of the threads
CATCH_UP_SECONDS = 600  # the shop exits if a projection needs longer


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python3 -m shop", description=__doc__)
    add = parser.add_argument
    add("addresses", nargs="*", default=["127.0.0.1:9090"], help="host:port or URL of each node")
    add("--events", type=int, default=40_000, help="number of events (default: %(default)s)")
    add("--dir", type=Path, default="shop-data", help="the shop's files (default: %(default)s)")
    arguments = parser.parse_args()
    if arguments.events <= 0 or arguments.events % EVENTS_PER_ORDER:
        parser.error(f"--events must be a positive multiple of {EVENTS_PER_ORDER}")
    return arguments


def trade(store: sierradb.Store, state: State, numbers: range) -> None:
    with ThreadPoolExecutor(CUSTOMER_THREADS) as threads:
        for start in range(0, len(numbers), ORDERS_PER_ROUND):
            orders = numbers[start : start + ORDERS_PER_ROUND]
            list(threads.map(partial(place, store, state.shop), orders))
    print(f"placed {numbers.stop} of {state.orders} orders")


def show_revenue(model: ReadModel) -> None:
    """Stands for the application's queries, which one read model serves at a time."""
    print(f"{model.name} serves a revenue of {sum(model.totals().values())} cents")


def check(store: sierradb.Store, state: State, models: Sequence[ReadModel]) -> None:
    """Exits unless all totals are exact once the projections have caught up."""
    expected, newest = expected_totals(state.orders), next(store.read_all(backward=True)).position
    assert newest
    for model in models:
        model.projection.wait(newest, timeout=CATCH_UP_SECONDS)
        found, wanted = model.totals(), expected[model.name]
        if wrong := [key for key in found.keys() | wanted if found.get(key) != wanted.get(key)]:
            key = wrong[0]
            sys.exit(f"{model.name} is wrong: {key} is {found.get(key)}, not {wanted.get(key)}")
        print(f"{model.name} is exact")


def run(store: sierradb.Store, folder: Path, state: State) -> None:
    """Every step is safe to repeat, so a run after a crash starts from the top."""
    start = partial(ReadModel, store, state.shop, folder)
    fulfilment = start_fulfilment(store, state.shop)
    revenue = start(NEW_REVENUE if state.is_rebuilt else OLD_REVENUE)
    models = [start("status"), start("stock"), revenue]
    trade(store, state, range(state.orders // 2))
    if not state.is_rebuilt:
        print(f"rebuilding {OLD_REVENUE} as {NEW_REVENUE}")
        models.append(start(NEW_REVENUE))
    trade(store, state, range(state.orders // 2, state.orders))
    show_revenue(revenue)
    wait_until_caught_up(fulfilment)  # after this, no more events are appended
    check(store, state, models)
    state.is_rebuilt = True
    state.save(folder)
    show_revenue(models[-1])


def main() -> None:
    arguments, began = parse_arguments(), time.monotonic()
    folder, orders = arguments.dir, arguments.events // EVENTS_PER_ORDER
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit(f"another shop is running in {folder}; use another --dir")
        with sierradb.connect(arguments.addresses, events=EVENTS) as store:
            state = State.load_or_create(folder, store.database_id, orders)
            if (state.database_id, state.orders) != (store.database_id, orders):
                sys.exit(f"{folder} belongs to another database or --events; use another --dir")
            run(store, folder, state)
    print(f"all totals of {arguments.events} events are exact ({time.monotonic() - began:.1f} s)")


if __name__ == "__main__":
    try:
        main()
    except sierradb.Error as error:
        sys.exit(f"a request failed: {error}")
    except KeyboardInterrupt:
        sys.exit("interrupted; run the same command again to continue")
