"""A program that the image's own Python (3.7 or later) runs inside the started container.

There it reaches a server that listens only on loopback, whichever engine and network it has."""

from __future__ import annotations

import glob
import json
import os
import re
import socket
import sys
import threading
from contextlib import suppress
from pathlib import Path

LISTENING, ESTABLISHED = "0A", "01"
DOCKER_RESOLVER = "127.0.0.11"
TICK_BYTES = 1000
"""CPU time counts as activity, since a thread may load one model before it downloads the next."""


def processes() -> list[str]:
    """Their folders in /proc, from the oldest. Those that run this program have no parent."""
    numbers = sorted(int(name) for name in os.listdir("/proc") if name.isdigit())
    folders = [f"/proc/{number}" for number in numbers]
    return [one for one in folders if one == "/proc/1" or "\nPPid:\t0\n" not in text_of(f"{one}/status")]


def text_of(path: str) -> str:
    try:
        return os.fsdecode(Path(path).read_bytes())
    except OSError:  # its process has ended, or belongs to another user
        return ""


def become_app() -> str:
    """Take the app's user, which an entry point may have changed. Returns the app's process."""
    pythons = [one for one in processes() if "python" in text_of(f"{one}/cmdline").split("\0")[0]]
    app = (pythons or processes())[-1]
    with suppress(OSError):
        owner = os.stat(f"{app}/environ")
        os.setgid(owner.st_gid)
        os.setuid(owner.st_uid)
    return app


def open_files() -> dict[str, bool]:
    """Whether each is open only for writing."""
    files = {}
    for link in glob.glob("/proc/[0-9]*/fd/*"):
        with suppress(OSError):
            files[os.readlink(link)] = os.lstat(link).st_mode & 0o600 == 0o200
    return files


def address_of(field: str) -> tuple[str, int]:
    digits, port = field.split(":")
    packed = b"".join(int(word, 16).to_bytes(4, sys.byteorder) for word in re.findall(".{8}", digits))
    host = socket.inet_ntop(socket.AF_INET if len(packed) == 4 else socket.AF_INET6, packed)
    return {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host), int(port, 16)


def work_of(process: str) -> int:
    moved = re.findall(r"[rw]char: (\d+)", text_of(f"{process}/io"))
    ticks = text_of(f"{process}/stat").rpartition(")")[2].split()[11:13]
    return sum(map(int, moved)) + TICK_BYTES * sum(map(int, ticks))


def report(network: str) -> None:
    files = open_files()
    become_app()
    files.update(open_files())
    rows = [line.split() for name in ("tcp", "tcp6") for line in text_of(f"/proc/net/{name}").splitlines()[1:]]
    activity = sum(map(work_of, processes()))
    if network == "host":  # it has the sockets of other programs too
        rows = [row for row in rows if f"socket:[{row[9]}]" in files]
    else:
        activity += sum(map(int, re.findall(r"(?<!lo): *(\d+)", text_of("/proc/net/dev"))))
    listening = [address_of(row[1]) for row in rows if row[3] == LISTENING]
    written = [name for name in files if files[name] or name.endswith(".partial")]
    downloads = [name for name in written if os.path.isfile(name) and not re.search(r"(?i)logs?\b|lock|\.out$", name)]
    state = {
        "listening": [one for one in listening if one[0] != DOCKER_RESOLVER][:32],
        "activity": activity,
        "may_download": bool(downloads) and any(row[3] == ESTABLISHED for row in rows),
    }
    sys.stdout.write(json.dumps(state) + "\n")


def relay(host: str, port: str) -> None:
    """Connect the standard streams to the server."""
    server = socket.create_connection((host, int(port)))

    def send() -> None:
        with suppress(OSError):  # the server has responded early
            for piece in iter(lambda: os.read(0, 65536), b""):
                server.sendall(piece)
            server.shutdown(socket.SHUT_RDWR)

    threading.Thread(target=send, daemon=True).start()
    for piece in iter(lambda: server.recv(65536), b""):
        sys.stdout.buffer.write(piece)
        sys.stdout.buffer.flush()


def run(code: str) -> None:
    """With the app's interpreter, folder and variables, which its command may have chosen."""
    app, variables = become_app(), dict(os.environ)
    variables.update(re.findall(r"(?:^|\0)(\w+)=([^\0]*)", text_of(f"{app}/environ")))
    with suppress(OSError):
        os.chdir(f"{app}/cwd")
    program = text_of(f"{app}/cmdline").split("\0")[0]
    python = program if os.path.basename(program).startswith("python") else sys.executable
    os.execvpe(python, [python, "-c", code], variables)


if __name__ == "__main__":
    if sys.argv[1] == "report":
        report(sys.argv[2])
    elif sys.argv[1] == "relay":
        relay(sys.argv[2], sys.argv[3])
    else:
        run(sys.argv[2])
