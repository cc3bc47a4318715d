# Starts `python -m idunno` and `python -m idunno.node` by forking a server that has already
# imported their modules. The imports take most of the CPU time of a command or of an idle node.
#
# Rule 1: a forked program is a real process, with its own session, environment, working directory,
#         standard streams and exit status.
# Rule 2: only tests fork. Benchmarks and IDUNNO_LONG=1 start a new interpreter each time.
# Rule 3: a server ends with the test process that started it.
from __future__ import annotations

import atexit
import contextlib
import functools
import gc
import importlib
import json
import os
import runpy
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence

NODE = ("argparse", "uvloop", "idunno.node.run", "idunno.node.process")
COMMAND = (
    "idunno.cli.main",
    "idunno.cli.root",
    "idunno.client.api",
    "idunno.client.connection.dial",
    "idunno.client.deploy.steps",
    "idunno.sdfs.client.file_client",
)
"""The modules that a server imports."""


def is_enabled() -> bool:
    return "PYTEST_CURRENT_TEST" in os.environ and not os.environ.get("IDUNNO_LONG")


class Forked:
    """`python -m ARGS`, with the part of subprocess.Popen's interface that the tests use."""

    def __init__(
        self,
        args: Sequence[str],
        preloaded: tuple[str, ...],
        env: Mapping[str, str],
        cwd: str,
        out: int,
        err: int,
        generation: int = 0,
    ) -> None:
        """Forks of one `generation` share the random values that modules draw at import."""
        self.args = args
        self.returncode: int | None = None
        self._reports, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        try:
            with theirs:
                request = json.dumps([args, dict(env), cwd]).encode()
                socket.send_fds(_server(preloaded, generation), [request], [theirs.fileno(), out, err])
            self.pid = int(self._reports.recv(100))
        except (ConnectionError, ValueError) as error:
            _server.cache_clear()  # the next test starts another one
            raise AssertionError("the fork server has exited: see the captured stderr") from error

    def __del__(self) -> None:
        self._reports.close()

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            if not select.select([self._reports], [], [], timeout)[0]:
                raise subprocess.TimeoutExpired(self.args, timeout)
            self.returncode = int(self._reports.recv(100))
        return self.returncode

    def poll(self) -> int | None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)


def run(words: Sequence[str], env: Mapping[str, str], timeout_s: float) -> subprocess.CompletedProcess[str]:
    """Run `idunno WORDS` to its end and capture its output."""
    (out, their_out), (err, their_err) = os.pipe(), os.pipe()
    try:
        process = Forked(["idunno", *words], COMMAND, env, os.getcwd(), their_out, their_err)
    finally:
        os.close(their_out)
        os.close(their_err)
    end_s = time.monotonic() + timeout_s
    captured, reading = {out: b"", err: b""}, [out, err]
    try:
        while reading and (ready := select.select(reading, [], [], max(0, end_s - time.monotonic()))[0]):
            for pipe in ready:
                captured[pipe] += (piece := os.read(pipe, 1 << 20))
                if not piece:
                    reading.remove(pipe)
        status = process.wait(max(0, end_s - time.monotonic()))
    finally:
        process.send_signal(signal.SIGKILL)
        os.close(out)
        os.close(err)
    return subprocess.CompletedProcess(words, status, captured[out].decode(), captured[err].decode())


@functools.cache
def _server(preloaded: tuple[str, ...], _generation: int) -> socket.socket:
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        process = subprocess.Popen(
            [sys.executable, "-P", __file__, *preloaded],
            stdin=theirs,
            stdout=subprocess.DEVNULL,
            start_new_session=True,
        )
    atexit.register(process.wait)
    atexit.register(ours.close)
    return ours


def _serve() -> tuple[list[str], dict[str, str], str]:
    """Fork twice for each request: a process that reports the pid and the exit status, and the
    program. Returns only in the program."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    with socket.socket(fileno=os.dup(0)) as test:
        while True:
            request, descriptors, *_ = socket.recv_fds(test, 1 << 18, 3)
            if not request:
                os._exit(0)
            if not os.fork():
                break
            for descriptor in descriptors:
                os.close(descriptor)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    reports, *outputs = descriptors
    if pid := os.fork():
        for descriptor in (0, 1, 2, *outputs):
            os.close(descriptor)
        with contextlib.suppress(ConnectionError):  # the test has dropped its Forked
            os.write(reports, b"%d" % pid)
            os.write(reports, b"%d" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
        os._exit(0)
    os.setsid()
    os.close(reports)
    for number, descriptor in enumerate((os.open(os.devnull, os.O_RDONLY), *outputs)):
        os.dup2(descriptor, number)
        os.close(descriptor)
    return json.loads(request)


if __name__ == "__main__":
    gc.disable()
    for module in sys.argv[1:]:
        importlib.import_module(module)
    gc.freeze()
    gc.enable()
    sys.argv[:], environment, directory = _serve()
    sys.stdin = sys.__stdin__ = open(0, closefd=False)  # noqa: SIM115 - the old objects know their old files
    sys.stdout = sys.__stdout__ = open(1, "w", closefd=False)  # noqa: SIM115
    sys.stderr = sys.__stderr__ = open(2, "w", 1, errors="backslashreplace", closefd=False)  # noqa: SIM115
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(directory)
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
