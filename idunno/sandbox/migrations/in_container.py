"""The hooks for each Python process of a container. mounts.py has them installed."""

from __future__ import annotations

import fcntl
import os
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NoReturn

from idunno.sandbox.child.after_import import after_import
from idunno.sandbox.migrations.hooks import Hooks

SETTLED = "settled"
"""A file with the paths of `Hooks.turn`. Its lock is the turn."""
FAILURES = "failures"
"""A pipe to the supervisor. Many servers go on after the app's import has failed."""
REASON_BYTES_MAX = 2_000
BOOT_ERROR = 3
"""After this status, gunicorn starts no other worker."""
HEARTBEAT_S = 0.5


class ContainerHooks(Hooks):
    """`folder` has the files that the container's processes share."""

    def __init__(self, folder: str) -> None:
        super().__init__(SystemExit)
        self._folder = folder
        self._worker: Any = None

    def install(self) -> None:
        super().install()
        after_import({"gunicorn.workers.base": self._patch_worker})

    @contextmanager
    def turn(self) -> Iterator[set[str]]:
        with self._heartbeat(), open(os.path.join(self._folder, SETTLED), "r+b") as file:
            fcntl.flock(file, fcntl.LOCK_EX)  # the load's timeout ends this wait
            earlier = set(os.fsdecode(file.read()).split("\0"))
            settled = set(earlier)
            yield settled
            file.write(b"".join(os.fsencode(path) + b"\0" for path in settled - earlier))

    def fail(self, reason: str) -> NoReturn:
        sys.stderr.write(f"error: {reason}\n")
        pipe = os.open(os.path.join(self._folder, FAILURES), os.O_RDWR | os.O_NONBLOCK)
        os.write(pipe, reason.encode(errors="replace")[:REASON_BYTES_MAX])
        os.close(pipe)
        raise SystemExit(BOOT_ERROR)  # `runserver` would catch another exception

    def _patch_worker(self, module: Any) -> None:
        original = module.Worker.load_wsgi

        def load_wsgi(worker: Any) -> None:
            self._worker = worker
            original(worker)

        module.Worker.load_wsgi = load_wsgi

    @contextmanager
    def _heartbeat(self) -> Iterator[None]:
        """gunicorn kills a worker that is silent for 30 s."""
        is_over = threading.Event()

        def beat() -> None:
            while self._worker is not None and not is_over.wait(HEARTBEAT_S):
                self._worker.notify()

        thread = threading.Thread(target=beat, name="heartbeat of a migration")
        thread.start()
        try:
            yield
        finally:
            is_over.set()
            thread.join()
