"""Mounts for tests, in a private mount namespace. They need root and /dev/fuse.

A thread of the test serves the mount. So use a subprocess for whatever touches the mount while it
holds the GIL, as a mapping does.
"""

import os
import selectors
import socket
import subprocess
import threading
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager
from pathlib import Path
from queue import SimpleQueue

from idunno.sandbox.fuse.filesystem import Filesystem
from idunno.sandbox.fuse.mounting import mount
from idunno.sandbox.fuse.observer import Observer

DEADLINE_S = 30


@contextmanager
def private_mounts():
    """This thread and its new children get their own mounts for a while."""
    namespace, folder = os.open("/proc/thread-self/ns/mnt", os.O_RDONLY), os.getcwd()
    os.unshare(os.CLONE_NEWNS)
    try:
        subprocess.run(["mount", "--make-rprivate", "/"], check=True)
        yield
    finally:
        os.unshare(os.CLONE_FS)
        os.setns(namespace)
        os.close(namespace)
        os.chdir(folder)


class Mount:
    """`call` runs a function in the serving thread, between two requests."""

    def __init__(self, place, exports, mount_points, observer, selector, **options):
        self.path = place
        self.ended = threading.Event()
        self.selector = selector
        self.filesystem = Filesystem(
            mount(str(place)), selector, exports, mount_points, observer, self.ended.set, **options
        )
        self._calls = SimpleQueue()
        self._bell, self._ringer = socket.socketpair()
        selector.register(self._bell, selectors.EVENT_READ, self._take_call)
        self._is_stopped = False
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def call(self, function):
        result = Future()
        self._calls.put((function, result))
        self._ringer.send(b".")
        return result.result(DEADLINE_S)

    def settle(self):
        """Wait for the requests that the kernel sends after their calls have returned."""
        while self.call(lambda: any(key.fileobj is not self._bell for key, _ in self.selector.select(0))):
            pass

    def stop(self):
        self._is_stopped = True
        self._ringer.close()
        self._thread.join(DEADLINE_S)
        self.selector.unregister(self._bell)
        self._bell.close()

    def _take_call(self):
        if self._bell.recv(1):
            function, result = self._calls.get()
            result.set_result(function())

    def _serve(self):
        try:
            while not self._is_stopped:
                for key, _ in self.selector.select():
                    key.data()
        finally:  # after a failure, callers get errors instead of waiting for ever
            self.filesystem.close()


@contextmanager
def mounted(place: Path, exports: dict[str, Path], observer=None, *, mount_points=(), caches=True, **options):
    """Show the folders at `place`, and yield a Mount."""
    place.mkdir(exist_ok=True)
    with ExitStack() as stack:
        stack.enter_context(private_mounts())
        descriptors = {path: os.open(folder, os.O_PATH) for path, folder in exports.items()}
        for descriptor in descriptors.values():
            stack.callback(os.close, descriptor)
        selector = stack.enter_context(selectors.DefaultSelector())
        served = Mount(place, descriptors, mount_points, observer or Observer(), selector, **options)
        stack.callback(served.stop)
        if caches:
            served.call(served.filesystem.begin_caching)
        yield served
