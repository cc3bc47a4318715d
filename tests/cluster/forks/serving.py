"""The other side of this package: `python -P serving.py KIND` imports the modules of that kind of
program, and forks a process for each request on its standard input."""

from __future__ import annotations

import _multiprocessing
import contextlib
import ctypes.util
import fcntl
import gc
import importlib
import io
import json
import os
import pwd
import runpy
import select
import signal
import socket
import sys
import time
from typing import NamedTuple

from idunno.sandbox.child.pidfds import pidfd_open

PRELOADED = {
    "node": ("argparse", "uvloop", "idunno.node.run", "idunno.node.process", "tests.cluster.forks.children"),
    "command": (
        *("idunno.cli.main", "idunno.cli.root", "idunno.client.api", "idunno.client.connection.dial"),
        *("idunno.client.deploy.steps", "idunno.sdfs.client.file_client"),
    ),
    "child": (
        *("uvloop", "idunno.gateway.process", "idunno.features.locations.main", "idunno.runner.main"),
        *("onnxruntime", "idunno.plugins.runtimes.onnx.load", "idunno.runner.web.server"),
        *("pandas", "pyarrow.csv", "pyarrow.parquet", "pyarrow.compute", "pyarrow.pandas_compat"),
        *("idunno.runner.datasets.inspection", "idunno.runner.datasets.sampling", "idunno.runner.datasets.splits"),
        "tests.cluster.forks.constants",
    ),
}
GATEWAY = "idunno.gateway.process"
LAUNCHER = "idunno.sandbox.child.launcher"
_OUTSIDE_SANDBOX = [
    (module, name, getattr(module, name))
    for module, name in ((pwd, "getpwuid"), (ctypes.util, "find_library"), (_multiprocessing, "SemLock"))
]
"""What the sandbox's stand-ins replace. A gateway needs the originals."""


class Request(NamedTuple):
    args: list[str]
    environment: dict[str, str]
    directory: str
    numbers: list[int]
    """Those that the descriptors get. A further descriptor is the server for its children."""
    descriptors: list[int]


def main(kind: str) -> None:
    gc.disable()
    if kind == "child":
        _prepare_for_children()
    for module in PRELOADED[kind]:
        importlib.import_module(module)
    gc.freeze()
    gc.enable()
    request, reports = _serve()
    _fork_and_report(reports, leaves_with_caller=kind == "child")
    _become(request)
    if request.args[0] == LAUNCHER:
        sys.modules[LAUNCHER].launch()
    else:
        for module, name, original in _OUTSIDE_SANDBOX:
            setattr(module, name, original)
        if request.args[0] == GATEWAY:
            sys.modules["tests.cluster.forks.constants"].apply()
        sys.modules.pop(request.args[0], None)  # or runpy warns that it is imported already
        runpy.run_module(request.args[0], run_name="__main__", alter_sys=True)


def _prepare_for_children() -> None:
    """Do what a node and the launcher do before a child imports its modules."""
    from idunno.base.open_files import raise_limit
    from idunno.ipc import parent
    from idunno.sandbox.child import bytecode, stand_ins

    raise_limit()
    stand_ins.install()
    bytecode.store(os.path.dirname(os.path.dirname(parent.__file__)), "")
    bytecode.store = lambda package, cache: None
    die_with = parent.die_with
    parent.die_with = lambda node: die_with(_reporter)


def _serve() -> tuple[Request, int]:
    """Returns only in a forked process, with its request and the descriptor for its reports."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    with socket.socket(fileno=os.dup(0)) as test:
        while True:
            message, descriptors, *_ = socket.recv_fds(test, 1 << 18, 32)
            if not message:
                os._exit(0)
            if not os.fork():
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                return Request(*json.loads(message), descriptors[1:]), descriptors[0]
            for descriptor in descriptors:
                os.close(descriptor)


def _fork_and_report(reports: int, *, leaves_with_caller: bool) -> None:
    """Returns only in the program. Its parent reports its pid and its exit status. If that parent
    `leaves_with_caller`, the program sees the caller's end as that of its parent."""
    global _reporter
    _reporter = os.getpid()
    if not (pid := os.fork()):
        os.setsid()  # before the report, because a node kills a process by its group
        with contextlib.suppress(ConnectionError):  # the caller has dropped its Forked
            os.write(reports, b"%d" % os.getpid())
        os.close(reports)
        return
    os.closerange(0, reports)
    os.closerange(reports + 1, reports + 64)
    if leaves_with_caller and reports in select.select([reports, pidfd_open(pid)], [], [])[0]:
        os._exit(0)
    status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    with contextlib.suppress(ConnectionError):
        os.write(reports, b"%d" % status)
    os._exit(0)


def _become(request: Request) -> None:
    """Give this process its descriptors, arguments, variables and working directory."""
    above = max(request.numbers) + 64  # so that none is overwritten before its turn
    moved = [_moved(descriptor, above) for descriptor in (os.open(os.devnull, os.O_RDWR), *request.descriptors)]
    null, given, rest = moved[0], moved[1 : len(request.numbers) + 1], moved[len(request.numbers) + 1 :]
    for number, descriptor in ({0: null, 1: null, 2: null} | dict(zip(request.numbers, given, strict=True))).items():
        os.dup2(descriptor, number)
    for descriptor in (null, *given):
        os.close(descriptor)
    if rest:
        sys.modules["tests.cluster.forks.children"].install(socket.socket(fileno=rest[0]))
    # The old objects know their old files.
    sys.stdin = sys.__stdin__ = open(0, closefd=False)  # noqa: SIM115
    sys.stdout = sys.__stdout__ = _output(1, "strict", request.environment)
    sys.stderr = sys.__stderr__ = _output(2, "backslashreplace", request.environment)
    sys.argv[:] = request.args
    os.environ.clear()
    os.environ.update(request.environment)
    os.chdir(request.directory)
    time.tzset()
    if "tempfile" in sys.modules:
        sys.modules["tempfile"].tempdir = None
    if "numpy.random" in sys.modules:
        sys.modules["numpy.random"].seed()


def _moved(descriptor: int, lowest: int) -> int:
    copy = fcntl.fcntl(descriptor, fcntl.F_DUPFD_CLOEXEC, lowest)
    os.close(descriptor)
    return copy


def _output(number: int, errors: str, environment: dict[str, str]) -> io.TextIOWrapper:
    by_line = number == 2 or "PYTHONUNBUFFERED" in environment
    return open(number, "w", 1 if by_line else -1, errors=errors, closefd=False)


if __name__ == "__main__":
    main(sys.argv[1])
