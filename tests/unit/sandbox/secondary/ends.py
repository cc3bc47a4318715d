"""A stream, a receiver and a gate in one process, and the folders that tests compare."""

import os
import selectors
import socket
import stat
import threading
import time
from contextlib import ExitStack, closing
from pathlib import Path
from types import SimpleNamespace

from idunno.sandbox.secondary import messages, records
from idunno.sandbox.secondary.disk import Disk
from idunno.sandbox.secondary.receiver import Receiver
from idunno.sandbox.secondary.stream import Stream
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import FILES

KEY = bytes(range(32))
WAIT_S = 20


def status(mode=0o644, user=0, modified_ns=10**18, root_id=None) -> bytes:
    fields = SimpleNamespace(st_mode=mode, st_uid=user, st_gid=user, st_mtime_ns=modified_ns)
    return records.packed_status(fields, root_id)


def record(operation, name, number=0, data=b"") -> bytes:
    return records.HEADER.pack(operation, len(name), len(data), number) + name + data


def tree(top: Path) -> dict[str, tuple]:
    """The mode of each name, its content, and the first name of the same file."""
    listed, first_names = {}, {}
    for found in trees.walk(top):
        path, mode = top / found.path, found.status.st_mode
        content = None if stat.S_ISDIR(mode) else os.readlink(path) if stat.S_ISLNK(mode) else path.read_bytes()
        listed[found.path] = mode, content, first_names.setdefault(found.status.st_ino, found.path)
    return listed


def tcp_pair() -> tuple[socket.socket, socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return socket.create_connection(server.getsockname()), server.accept()[0]


class Secondary(ExitStack):
    """A receiver in a thread. The test is its node."""

    def __init__(self, folder: Path, connected: socket.socket, reserve_bytes=0, key=KEY):
        super().__init__()
        self.files = folder / FILES
        self.files.mkdir(parents=True)
        self.node, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.node.settimeout(WAIT_S)
        self.enter_context(theirs)
        disk = self.enter_context(closing(Disk(folder, reserve_bytes)))
        disk._sync = lambda: None  # it would wait for the writes of all other tests
        disk._writeback._work = disk._sync
        thread = threading.Thread(target=Receiver(theirs, disk, None).run)
        thread.start()
        self.callback(thread.join)
        self.enter_context(self.node)
        with connected:
            messages.send(self.node, messages.PAIR, key.hex(), descriptor=connected.fileno())

    def hear(self) -> list:
        return messages.receive(self.node)[0]

    def stop(self) -> list:
        messages.send(self.node, messages.STOP)
        while (message := self.hear())[0] in (messages.SILENT, messages.HEARD):
            pass
        return message


class Holder(ExitStack):
    """A stream with its loop. Its clock stands still, unless the test moves it."""

    def __init__(self):
        super().__init__()
        self.now_ns = time.clock_gettime_ns(time.CLOCK_BOOTTIME) + 3_600 * 10**9  # so no lease ends by itself
        self.filled, self.broken = [], []
        self.selector = self.enter_context(selectors.DefaultSelector())
        self.stream = Stream(self.selector, lambda: self.filled.append(True), self.broken.append, lambda: self.now_ns)
        self.callback(self.stream._gates.page.close)
        self.callback(self.stream.close)

    def turn(self, timeout_s=0.0):
        self.stream.tick()
        for key, _ in self.selector.select(timeout_s):
            key.data()
        self.stream.tick()

    def run_until(self, condition):
        deadline_s = time.monotonic() + WAIT_S
        while not condition():
            assert time.monotonic() < deadline_s, self.broken
            self.turn(0.002)

    def pass_time(self, seconds):
        self.now_ns += int(seconds * 1e9)
        self.stream.tick()

    def waiter(self) -> list:
        """It gets an item when all that is logged now may leave."""
        done = []
        self.stream.when_safe(lambda: done.append(True))
        return done

    def settle(self):
        done = self.waiter()
        self.run_until(lambda: done)

    def pair(self, connected: socket.socket):
        self.stream.open(connected, KEY)
        self.stream.end_fill()
        self.run_until(lambda: self.filled)

    def write(self, name: bytes, content: bytes):
        self.stream.log(records.FILE, name, data=status())
        for offset in range(0, len(content), 100_000):
            self.stream.log(records.WRITE, name, offset, content[offset : offset + 100_000])
