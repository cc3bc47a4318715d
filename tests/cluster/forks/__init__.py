# Starts our programs by forking a server that has already imported their modules. The imports take
# most of the CPU time of a command, an idle node, a gateway or a model's process.
#
# Rule 1: a forked program is a real process, with its own session, environment, working directory,
#         descriptors and exit status.
# Rule 2: only tests fork. Benchmarks and IDUNNO_LONG=1 start a new interpreter each time.
# Rule 3: a server ends with the test process that started it.
from __future__ import annotations

import atexit
import contextlib
import functools
import json
import os
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from idunno.ipc.spawn import HASH_SEED, VARIABLES

NODE, COMMAND, CHILD = "node", "command", "child"
"""The kinds of servers in serving.py. CHILD is for children.py."""


def is_enabled() -> bool:
    return "PYTEST_CURRENT_TEST" in os.environ and not os.environ.get("IDUNNO_LONG")


@functools.cache
def server(kind: str, _generation: int = 0) -> socket.socket:
    """Forks of one generation share the random values that modules draw at import."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        process = subprocess.Popen(
            [sys.executable, "-P", Path(__file__).with_name("serving.py"), kind],
            stdin=theirs,
            stdout=subprocess.DEVNULL,
            env={**os.environ, **VARIABLES, **HASH_SEED} if kind == CHILD else None,
            start_new_session=True,
        )
    atexit.register(process.wait)
    atexit.register(process.kill)  # a node that a test has left may still hold the socket
    return ours


@contextlib.contextmanager
def _reporting_dead_server() -> Iterator[None]:
    try:
        yield
    except (ConnectionError, ValueError) as error:
        server.cache_clear()  # the next test starts another one
        raise AssertionError("the fork server has exited: see the captured stderr") from error


class Forked:
    """`python -m ARGS`, with the part of subprocess.Popen's interface that the tests use.

    `descriptors`: ours, by the numbers that they get there. Its other standard streams are null.
    `children`: the server from which it forks its own children.
    """

    def __init__(
        self,
        requests: socket.socket,
        args: Sequence[str],
        env: Mapping[str, str],
        cwd: str,
        descriptors: Mapping[int, int],
        children: socket.socket | None = None,
    ) -> None:
        self.args = args
        self.returncode: int | None = None
        self.reports, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        """It gets the pid, and then the exit status."""
        request = json.dumps([args, dict(env), cwd, list(descriptors)]).encode()
        sent = [theirs.fileno(), *descriptors.values(), *([children.fileno()] if children else [])]
        with theirs, _reporting_dead_server():
            socket.send_fds(requests, [request], sent)

    def __del__(self) -> None:
        self.reports.close()

    @functools.cached_property
    def pid(self) -> int:
        """Waits for the server's imports."""
        with _reporting_dead_server():
            return int(self.reports.recv(100))

    def wait(self, timeout: float | None = None) -> int:
        if self.pid and self.returncode is None:
            if not select.select([self.reports], [], [], timeout)[0]:
                raise subprocess.TimeoutExpired(self.args, timeout)
            self.returncode = int(self.reports.recv(100))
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

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def run(words: Sequence[str], env: Mapping[str, str], timeout_s: float) -> subprocess.CompletedProcess[str]:
    """Run `idunno WORDS` to its end and capture its output."""
    (out, their_out), (err, their_err) = os.pipe(), os.pipe()
    try:
        process = Forked(server(COMMAND), ["idunno", *words], env, os.getcwd(), {1: their_out, 2: their_err})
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
