"""The fork server: `python -P -S fork_server.py PARENT MODULE` imports the module once, and then
forks a process for each request. That process runs the launcher, as a new interpreter would.

The server has no sandbox, so it reads only the node's requests, which arrive on its standard
input. On its standard output it reports `started PID`, and then `ended STATUS`. A forked process
gives up both streams before it runs the launcher.
"""

from __future__ import annotations

import gc
import importlib
import json
import os
import socket
import sys
from typing import Final

REQUEST_BYTES_MAX: Final = 256 * 1024
"""Twice what Linux allows for one argument, such as the launcher's plan."""
PRELOADED: Final = ("idunno.sandbox.child.confine", "idunno.sandbox.child.restrictions", "encodings.cp437")
"""What the launcher and zipfile import on use."""


def main() -> None:
    gc.disable()
    sys.path.append(os.path.abspath(f"{__file__}/../../../.."))
    from idunno.ipc.parent import die_with
    from idunno.sandbox.child.launcher import launch

    parent, module = sys.argv[1:]
    die_with(int(parent))
    for name in (*PRELOADED, module):
        importlib.import_module(name)
    compile("", "", "exec")  # the first call creates the types of the syntax tree
    request, stderr = _serve()
    _detach(request, stderr)
    launch()
    os._exit(0)  # the interpreter's teardown would copy most of the server's memory


def _serve() -> tuple[bytes, int]:
    """Returns only in a forked process, with its request and its standard error."""
    with socket.socket(fileno=os.dup(0)) as node:
        while True:
            request, descriptors, _, _ = socket.recv_fds(node, REQUEST_BYTES_MAX, 1)
            if not request:
                sys.exit()
            [stderr] = descriptors
            if os.fork() == 0:
                return request, stderr
            os.close(stderr)
            _, status = os.wait()
            os.write(1, b"ended %d\n" % os.waitstatus_to_exitcode(status))


def _detach(request: bytes, stderr: int) -> None:
    """Give this process its own session, streams, arguments, variables and working directory."""
    os.setsid()  # before the report, because the node kills a process by its group
    os.write(1, b"started %d\n" % os.getpid())
    null = os.open(os.devnull, os.O_RDWR)
    for number, descriptor in enumerate((null, null, stderr)):
        os.dup2(descriptor, number)
    highest = max(map(int, os.listdir("/proc/self/fd")))
    os.closerange(3, highest + 1)  # uvloop gives the server further copies of its streams
    sys.argv[1:], variables, folder = json.loads(request)
    os.environ.clear()
    os.environ.update(variables)
    os.chdir(folder)


if __name__ == "__main__":
    main()
