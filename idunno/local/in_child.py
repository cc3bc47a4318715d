"""A model in a child process, which has this interpreter and its `sys.path`.

The child is killed at the model's timeouts, or if a call is interrupted. The next call starts
another one.
"""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import threading
import weakref
from contextlib import suppress
from pathlib import Path
from typing import IO, Final

from idunno.base.errors import DeadlineExceeded, ModelFailed, Unavailable, from_code
from idunno.base.ids import without_login
from idunno.ipc.spawn import HASH_SEED, VARIABLES, ending
from idunno.ipc.thread_variables import THREAD_VARIABLES
from idunno.local.messages import Failed, Load, Loaded, Message, Run, RunResult, Working, receive, send
from idunno.models import model_toml
from idunno.models.signature import Signature
from idunno.models.timeouts import TIMEOUT_MAX_S

EXIT_S: Final = 5.0
"""For a process that has closed its connection, or was killed."""
_START: Final = "__import__('importlib').import_module('idunno.local.child').main()"
"""It leaves `__main__` empty, where a model's pickle may look for its classes."""

_children: weakref.WeakSet[_Child] = weakref.WeakSet()


class InChild:
    """Raises what `load_model` raises, and DeadlineExceeded."""

    threads = 1

    def __init__(self, kind: str, folder: Path, threads: int, signature: Signature | None) -> None:
        self._kind, self._folder, self._threads = kind, folder, threads
        self._timeouts, self._turn = model_toml.timeouts(folder), threading.Lock()
        self._child, loaded = self._start(signature)
        self.signature, self.execution = loaded.signature, loaded.execution

    def run(self, content: bytes, request: Run) -> RunResult:
        """As `InProcess.run`. Also raises DeadlineExceeded, and Unavailable if the child dies."""
        with self._turn:
            if not self._child.is_alive():
                self._child, _ = self._start(self.signature)
            scored = self._child.call(request, content, self._timeouts.call_s, "timeout")
        assert isinstance(scored, RunResult)
        return scored

    def _start(self, signature: Signature | None) -> tuple[_Child, Loaded]:
        child, load = _Child(self._threads), Load(self._kind, str(self._folder), self._threads, signature)
        try:
            loaded = child.call(load, b"", self._timeouts.load_s, "load_timeout")
        except BaseException as error:
            child.end()
            if isinstance(error, Unavailable):
                raise ModelFailed(f"the model cannot be loaded: {error}") from None
            raise
        assert isinstance(loaded, Loaded)
        return child, loaded


class _Child:
    def __init__(self, threads: int) -> None:
        self._connection, theirs = socket.socketpair()
        lifeline, held = os.pipe()
        self._lifeline = open(held, "wb", buffering=0)  # noqa: SIM115 - closed by `end`
        _children.add(self)
        paths = os.pathsep.join(os.path.abspath(path) for path in sys.path if isinstance(path, str))
        defaults = {**VARIABLES, **HASH_SEED, **dict.fromkeys(THREAD_VARIABLES, str(threads))}
        own = {"PYTHONPATH": paths, "PYTHONUNBUFFERED": "1", "OMP_NUM_THREADS": str(threads)}
        try:
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-c", _START, str(theirs.fileno()), str(lifeline)],
                stdin=subprocess.DEVNULL,
                stdout=2,  # the parent's may be a protocol, or its result
                pass_fds=(theirs.fileno(), lifeline),
                env={**defaults, **without_login(), **own},
                start_new_session=True,  # Ctrl-C is for the parent
            )
        finally:
            theirs.close()
            os.close(lifeline)
        self.end = weakref.finalize(self, _end, os.getpid(), self._process, self._connection, self._lifeline)

    def is_alive(self) -> bool:
        return self.end.alive and self._process.poll() is None

    def call(self, request: Message, data: bytes, timeout_s: float, setting: str) -> Message:
        """The child's response. `setting`: the timeout's key in model.toml."""
        try:
            self._connection.settimeout(timeout_s)
            send(self._connection, request, data)
            response: Message = Working()
            while isinstance(response, Working):
                response, _ = receive(self._connection)
        except TimeoutError:
            self.end()
            how = f"set {setting} = SECONDS in the model's model.toml to allow up to {TIMEOUT_MAX_S:g} s"
            raise DeadlineExceeded(f"the model took more than {timeout_s:g} s: {how}") from None
        except EOFError, OSError:
            with suppress(subprocess.TimeoutExpired):  # then it is killed
                self._process.wait(EXIT_S)
            self.end()
            raise Unavailable(f"the model's process ended with {ending(self._process.returncode)}") from None
        except BaseException:  # its response would be taken for that of the next call
            self.end()
            raise
        if isinstance(response, Failed):
            raise from_code(response.code, response.text, response.cause)
        return response


def _end(parent: int, process: subprocess.Popen[bytes], connection: socket.socket, lifeline: IO[bytes]) -> None:
    connection.close()
    lifeline.close()
    if os.getpid() == parent and process.poll() is None:
        with suppress(ProcessLookupError, subprocess.TimeoutExpired):  # it has just ended, or hangs in the kernel
            os.killpg(process.pid, signal.SIGKILL)
            process.wait(EXIT_S)


def _after_fork() -> None:
    """A fork must neither talk to its parent's children, nor keep them alive."""
    for child in list(_children):
        child._connection.close()
        child._lifeline.close()


os.register_at_fork(after_in_child=_after_fork)
