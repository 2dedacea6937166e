"""Runs programs, and waits for conditions."""

import subprocess
import threading
import time
import traceback
from collections.abc import Callable
from pathlib import Path

# Generous, because the machine may be busy. Only a failing run waits this long.
PATIENCE_SECONDS = 300

# The errors that have ended background threads. The next wait reports them.
thread_errors: list[str] = []


class Failure(Exception):
    """A check has failed, or could not be run."""


def require(condition: object, problem: str) -> None:
    if not condition:
        raise Failure(problem)


def attempt(*command: str | Path, stdin: str = "") -> subprocess.CompletedProcess[str]:
    """Runs a program without checking its exit code."""
    try:
        return subprocess.run(
            command, input=stdin, capture_output=True, text=True, timeout=2 * PATIENCE_SECONDS
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Failure(f"failed to run {command[0]}: {error}") from error


def run(*command: str | Path, stdin: str = "") -> str:
    """Returns the standard output of a program that must succeed."""
    done = attempt(*command, stdin=stdin)
    line = " ".join(map(str, command))
    require(
        done.returncode == 0, f"`{line}` exited with {done.returncode}: {done.stderr}{done.stdout}"
    )
    return done.stdout


def start(log: Path, *command: str | Path) -> subprocess.Popen[bytes]:
    """Starts a program in its own process group, which appends its output to `log`."""
    with log.open("ab") as file:
        return subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, process_group=0
        )


def spawn(task: Callable[[], None]) -> None:
    """Runs a task in a background thread, whose error fails the run."""

    def guarded() -> None:
        try:
            task()
        except Exception as error:
            traceback.print_exc()
            thread_errors.append(f"{task.__qualname__}: {error}")

    threading.Thread(target=guarded, daemon=True).start()


def wait_until(what: str, condition: Callable[[], object], *, interval: float = 0.5) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while True:
        require(not thread_errors, "; ".join(thread_errors))
        if condition():
            return
        require(time.monotonic() < deadline, f"waited {PATIENCE_SECONDS} s for {what}")
        time.sleep(interval)
