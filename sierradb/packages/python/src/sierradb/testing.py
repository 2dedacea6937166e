"""Starts a throw-away server for the tests of an application."""

import os
import re
import shutil
import subprocess
import sysconfig
import tempfile
import time
import weakref
from collections.abc import Mapping
from pathlib import Path
from typing import Literal, Self

from ._errors import Error

__all__ = ["Server"]

_START_SECONDS = 60
_SETTINGS = {"memory.limit_bytes": 256 << 20, "segment.preallocate": "reserve"}


class Server:
    """Runs the `sierradb` on the PATH with an empty database, on a free port of 127.0.0.1.

    `settings` has the names of the configuration, such as "auth.password". The user's own
    configuration files and environment variables are ignored.
    """

    address: str
    pid: int

    def __init__(
        self,
        *,
        key_rule: Literal["whole-name", "braces", "single"] = "whole-name",
        settings: Mapping[str, object] | None = None,
    ) -> None:
        # The wheel `sierradb-server` installs into the environment, which may not be activated.
        binary = shutil.which("sierradb") or shutil.which(
            "sierradb", path=sysconfig.get_path("scripts")
        )
        if binary is None:
            raise Error("the program sierradb was not found: add its directory to the PATH")
        folder = Path(tempfile.mkdtemp(prefix="sierradb-"))
        environment = {"HOME": str(folder)}
        for name, value in {**_SETTINGS, **(settings or {})}.items():
            text = str(value).lower() if isinstance(value, bool) else str(value)
            environment["SIERRA_" + name.upper().replace(".", "__")] = text
        flags = ["--dir", "data", "--client-address", "127.0.0.1:0", "--key-rule", key_rule]
        log = folder / "log"
        try:
            with log.open("w") as output:
                process = subprocess.Popen(
                    [Path(binary).absolute(), *flags, "--log", "info"],
                    cwd=folder,
                    env=environment,
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                )
        except BaseException:
            shutil.rmtree(folder)
            raise
        self.pid = process.pid
        # The finalizer holds on to `self`, so the server outlives `Server().address` until exit.
        self._finalizer = weakref.finalize(self, self._remove, process, folder, os.getpid())
        try:
            self.address = _wait_until_ready(process, log)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Kills the server and deletes its data. This also happens when Python exits."""
        self._finalizer()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _remove(self, process: subprocess.Popen[bytes], folder: Path, owner_pid: int) -> None:
        if os.getpid() == owner_pid:  # a forked process does not own the server
            process.kill()
            process.wait()
            shutil.rmtree(folder)


def _wait_until_ready(process: subprocess.Popen[bytes], log: Path) -> str:
    deadline = time.monotonic() + _START_SECONDS
    while not (ready := re.search(rb"ready to receive connections on (\S+)\s", log.read_bytes())):
        if process.poll() is not None or time.monotonic() > deadline:
            raise Error(f"failed to start the server:\n{log.read_text(errors='replace')}")
        time.sleep(0.005)
    return ready[1].decode()
