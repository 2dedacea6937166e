"""What every client's script prints: one line per step, `ok <step>` or `failed <step> <why>`."""

import os
import sys
import traceback

PORT = int(os.environ["SIERRADB_PORT"])
DAMAGED_PORT = int(os.environ["SIERRADB_DAMAGED_PORT"])
LOCKED_PORT = int(os.environ["SIERRADB_LOCKED_PORT"])
PASSWORD = os.environ["SIERRADB_PASSWORD"]
# A user who may read only `order-*`, on a server that takes TLS only.
BOARD_URL = os.environ["SIERRADB_BOARD_URL"]
AUTHORITY = os.environ["SIERRADB_AUTHORITY"]
FORBIDDEN = ("ESVER salary-1", "EAPPEND order-1 Placed", "EALL 0", "CONFIG GET dir")
# Each client writes to streams of its own.
STREAM = os.environ["SIERRADB_STREAM"]


def report(step, fault=None):
    line = f"ok {step}" if fault is None else f"failed {step} {' '.join(str(fault).split())}"
    print(line, flush=True)


def have_server(fault):
    """Returns once the server has gone through `stop` or `kill`, and is there again."""
    print(f"please {fault}", flush=True)
    answer = sys.stdin.readline().strip()
    assert answer == "done", answer


def calm(connections):
    """A client that connects anew in a loop keeps a server busy."""
    assert connections < 50, f"{connections} connections since the server's start"


def attempt(step, work):
    try:
        work()
        report(step)
    except Exception as fault:  # whatever it is, the table shows it
        traceback.print_exc(file=sys.stderr)
        report(step, f"{type(fault).__name__}: {fault}")
