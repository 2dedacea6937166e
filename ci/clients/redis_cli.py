"""redis-cli as people use it: one command, a pipe, a terminal, its measuring modes."""

import fcntl
import os
import pty
import select
import struct
import subprocess
import sys
import termios
import time

from steps import AUTHORITY, BOARD_URL, FORBIDDEN, LOCKED_PORT, PASSWORD, PORT, STREAM, attempt

PROTOCOL = sys.argv[1]


def cli(*words, port=PORT, text=None):
    run = ["redis-cli", PROTOCOL, "-p", str(port), *words]
    return subprocess.run(run, input=text, capture_output=True, text=True, timeout=30).stdout.strip()


class Terminal:
    """redis-cli on a pseudo-terminal."""

    def __init__(self):
        pid, self.end = pty.fork()
        if pid == 0:
            os.environ["TERM"] = "xterm"
            size = struct.pack("HHHH", 50, 200, 0, 0)  # without one it would ask the terminal
            fcntl.ioctl(0, termios.TIOCSWINSZ, size)
            os.execvp("redis-cli", ["redis-cli", PROTOCOL, "-p", str(PORT)])
        self.seen = ""

    def type(self, line):
        os.write(self.end, line.encode() + b"\r")

    def wait_for(self, text):
        until = time.monotonic() + 10
        while text not in self.seen:
            ready, _, _ = select.select([self.end], [], [], until - time.monotonic())
            assert ready, f"{text!r} never came: {self.seen[-500:]!r}"
            self.seen += os.read(self.end, 65536).decode(errors="replace")


def connect():
    assert cli("PING") == "PONG"
    terminal = Terminal()
    terminal.wait_for(f"127.0.0.1:{PORT}>")
    terminal.type("help EAPPEND")  # from COMMAND DOCS
    terminal.wait_for("Appends one event to a stream.")


def login():
    assert cli("PING", port=LOCKED_PORT).startswith("NOAUTH")
    assert cli("--no-auth-warning", "-a", PASSWORD, "PING", port=LOCKED_PORT) == "PONG"


def rights():
    def board(line):
        return cli("--no-auth-warning", "-u", BOARD_URL, "--cacert", AUTHORITY, *line.split())

    assert "events" in board("ESCAN order-1 - +")
    for line in FORBIDDEN:
        assert board(line).startswith("NOPERM User board has no permissions to "), board(line)


def append():
    assert "stream_version" in cli("EAPPEND", STREAM, "Created", "PAYLOAD", "{}")
    assert "Created" in cli("ESCAN", STREAM, "-", "+")


def conflict():
    refused = cli("EAPPEND", STREAM, "Again", "EXPECTED_VERSION", "empty")
    assert refused.startswith("WRONGVER "), refused


def pipeline():
    words = lambda number: ["EAPPEND", f"{STREAM}-{number % 10}", "Counted"]
    encoded = lambda words: f"*{len(words)}\r\n" + "".join(f"${len(w)}\r\n{w}\r\n" for w in words)
    said = cli("--pipe", text="".join(encoded(words(number)) for number in range(1_000)))
    assert "errors: 0, replies: 1000" in said, said


def subscribe():
    terminal = Terminal()
    terminal.wait_for(f"127.0.0.1:{PORT}>")
    terminal.type(f"SUBSCRIBE es:stream:{STREAM}?from=0")
    terminal.wait_for("Created")
    cli("EAPPEND", STREAM, "Changed")
    terminal.wait_for("Changed")  # nobody touched that terminal


def measure():
    assert float(cli("--latency", "--raw", "-i", "1").split()[0]) >= 0
    stat = subprocess.Popen(
        ["redis-cli", "-p", str(PORT), "--stat", "-i", "1"], stdout=subprocess.PIPE, text=True
    )
    lines = [stat.stdout.readline() for _ in range(3)]
    stat.kill()
    assert "keys" in "".join(lines) and lines[-1].split()[0].isdigit(), lines


for step in (connect, login, rights, append, conflict, pipeline, subscribe, measure):
    attempt(step.__name__, step)
