"""The process from which `idunno up` forks its nodes (decision 111).

It imports a node's modules once, and has no keys and no threads. Its last argument is the cluster's
directory. From the socket on its standard input it reads `start NAME` and `stop NAME`, and when a
node ends, it writes `STATUS NAME` there. It exits when that socket is closed, and the nodes run on.
"""

from __future__ import annotations

import importlib
import os
import runpy
import select
import signal
import socket
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from idunno.base.garbage import lasting
from idunno.node.admin.background import MODULE, arguments_of, open_output

REAP_S: Final = 0.05
"""How often it looks for nodes that have ended."""
_ARG_START: Final = 45
"""The place of `arg_start` behind the program's name in /proc/PID/stat; `arg_end` follows."""


def main() -> None:
    with lasting():
        importlib.import_module("idunno.node.process")
    with socket.socket(fileno=os.dup(0)) as requests:
        node = _serve(requests, Path(sys.argv[-1]))
    if node is not None:
        _become(node)
        runpy.run_module(MODULE, run_name="__main__", alter_sys=True)


def _serve(requests: socket.socket, directory: Path) -> Path | None:
    """Returns a node's directory in each forked process, and None in the server."""
    pids: dict[str, int] = {}
    while True:
        _report_ended(requests, pids)
        if not select.select([requests], [], [], REAP_S)[0]:
            continue
        try:
            request = requests.recv(1024)
        except ConnectionResetError:  # `up` has left a report unread; its last requests follow
            continue
        match os.fsdecode(request).split(" ", 1):
            case ["start", name]:
                if not (pid := os.fork()):
                    return directory / name
                pids[name] = pid
            case ["stop", name] if name in pids:
                os.kill(pids[name], signal.SIGTERM)
            case [""]:
                return None


def _report_ended(requests: socket.socket, pids: dict[str, int]) -> None:
    for name, pid in list(pids.items()):
        has_ended, status = os.waitpid(pid, os.WNOHANG)
        if has_ended:
            del pids[name]
            with suppress(ConnectionError):  # `up` has ended
                requests.send(os.fsencode(f"{os.waitstatus_to_exitcode(status)} {name}"))


def _become(node: Path) -> None:
    """Give this process the session, streams and command line of a node that `spawn` starts."""
    os.setsid()
    with open(os.devnull, "rb") as nothing, open_output(node) as output:
        for number, file in enumerate((nothing, output, output)):
            os.dup2(file.fileno(), number)
    sys.argv[1:] = arguments_of(node)
    with suppress(OSError):  # the node works without, and a line here would pass for its last error
        _set_command_line([sys.executable, "-m", MODULE, *sys.argv[1:]])


def _set_command_line(words: Sequence[str]) -> None:
    """What `ps` and `pkill -f` see. The server's own is longer, so it has the room."""
    fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
    start, end = map(int, fields[_ARG_START : _ARG_START + 2])
    with open("/proc/self/mem", "r+b", buffering=0) as memory:
        memory.seek(start)
        memory.write(b"\0".join(map(os.fsencode, words)).ljust(end - start, b"\0")[: end - start])


if __name__ == "__main__":
    main()
