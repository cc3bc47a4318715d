"""The process that runs a model whose loader would change its parent. in_child.py starts it."""

from __future__ import annotations

import fcntl
import os
import signal
import socket
import sys
import threading
from contextlib import suppress
from pathlib import Path
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.features.secrets.runner import set_variables
from idunno.local import fetched
from idunno.local.in_process import InProcess
from idunno.local.messages import Failed, Load, Loaded, Run, Working, receive, send
from idunno.models.kinds import WITHOUT_CODE
from idunno.runner.downloads.offline import use_fetched_files

REPORT_S: Final = 0.1
"""The least time between two reports of a checkpoint."""


def main() -> None:
    descriptor, lifeline = map(int, sys.argv[1:])
    del sys.argv[1:]  # a model's module may parse them
    os.set_inheritable(descriptor, False)
    _end_with_parent(lifeline)
    with socket.socket(fileno=descriptor) as connection, suppress(EOFError, ConnectionError):  # the parent has gone
        _Server(connection).serve()


def _end_with_parent(lifeline: int) -> None:
    """End this process group once the pipe is closed. On Linux the kernel does that, also while the
    model hangs with the GIL. PR_SET_PDEATHSIG would fire when the parent's *thread* ends."""
    if hasattr(fcntl, "F_SETSIG"):
        fcntl.fcntl(lifeline, fcntl.F_SETOWN, -os.getpid())
        fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC)

    def wait() -> None:  # the pipe may be closed already
        os.read(lifeline, 1)
        os.killpg(0, signal.SIGKILL)

    threading.Thread(target=wait, daemon=True).start()


def _prepare(folder: Path) -> None:
    if fetched.has_fetched(folder):
        fetched.enter_home(folder)
    set_variables(folder, {}, {}, {})
    if fetched.has_fetched(folder):
        use_fetched_files(folder / fetched.HOME, folder)


class _Server:
    def __init__(self, connection: socket.socket) -> None:
        self._connection, self._reported_s = connection, 0.0

    def serve(self) -> None:
        model: InProcess | None = None
        while True:
            message, data = receive(self._connection)
            try:
                if isinstance(message, Load):
                    if message.kind not in WITHOUT_CODE:  # those need no trust, and a variable can load code
                        _prepare(Path(message.folder))
                    model = InProcess(message, self._report)
                    send(self._connection, Loaded(model.signature, model.execution))
                else:
                    assert isinstance(message, Run)
                    assert model is not None
                    send(self._connection, model.run(data, message))
            except IdunnoError as error:
                text = str(error).encode(errors="replace").decode()
                send(self._connection, Failed(error.code, text, error.cause.shortened(len(text))))

    def _report(self, now_s: float) -> None:
        if now_s >= self._reported_s + REPORT_S:
            self._reported_s = now_s
            send(self._connection, Working())
