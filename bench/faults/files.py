"""Checked puts, gets and deletions on real nodes that are killed and frozen all along.

    python -m bench faults files [MINUTES=12 [NODES=6]]

Three users put, get and delete files of 100 bytes to 30 MB. Each has names of their own, and so
knows what a get may return. Meanwhile one or two nodes at a time are killed (kill -9) or frozen.
Each node's memory and open files are printed every minute. At the end every file is read once
more, all are deleted, the trash is emptied, and what is left on the disks is printed.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import random
import signal
import sys
import tempfile
import threading
import time
from collections import Counter
from pathlib import Path

import idunno
from idunno.base.errors import IdunnoError, NotFound
from idunno.client.sync import Cluster as Client
from tests.cluster.harness import Cluster, until

SIZES, WEIGHTS = [100, 4_096, 60_000, 900_000, 9_000_000, 30_000_000], [30, 30, 20, 10, 6, 4]
NAMES = 25
NOTHING = ""
"""The digest of a file that is not there."""


class User(threading.Thread):
    """`may`: the digests that a get of each name may find; more than one after a change that may
    have happened."""

    def __init__(self, number: int, cluster: Cluster, scratch: Path) -> None:
        super().__init__(name=f"user {number}", daemon=True)
        self._where, self._path = str(cluster.directory), scratch / str(number)
        self._rng, self.over = random.Random(number), threading.Event()
        self.may = {f"soak/{number}/{name}": {NOTHING} for name in range(NAMES)}
        self.counts: Counter[str] = Counter()
        self.wrong: list[str] = []

    def run(self) -> None:
        with idunno.connect(self._where, timeout_s=60.0) as client:
            while not self.over.is_set():
                name = self._rng.choice(list(self.may))
                act = self._rng.choices([self.put, self.get, self.delete], [5, 5, 1])[0]
                try:
                    act(client, name)
                    self.counts[act.__name__] += 1
                except IdunnoError as error:
                    self.counts[f"{act.__name__}: {error.code}"] += 1

    def put(self, client: Client, name: str) -> None:
        content = self._rng.randbytes(self._rng.choices(SIZES, WEIGHTS)[0])
        self._path.write_bytes(content)
        with _Change(self.may, name, hashlib.sha256(content).hexdigest()):
            client.put(self._path, name)

    def delete(self, client: Client, name: str) -> None:
        with _Change(self.may, name, NOTHING):
            try:
                client.delete(name)
            except NotFound:
                self._found(name, NOTHING)

    def get(self, client: Client, name: str) -> None:
        try:
            client.get(name, self._path)
            self._found(name, hashlib.sha256(self._path.read_bytes()).hexdigest())
        except NotFound:
            self._found(name, NOTHING)

    def _found(self, name: str, digest: str) -> None:
        if digest not in self.may[name]:
            self.wrong.append(f"{name} is {digest[:8] or 'not there'}, not {[may[:8] for may in self.may[name]]}")
        self.may[name] = {digest}


class _Change:
    """A name has its new content after this, the old one if the change certainly was not done, and
    else one of both."""

    def __init__(self, may: dict[str, set[str]], name: str, digest: str) -> None:
        self._may, self._name, self._digest, self._before = may, name, digest, may[name]

    def __enter__(self) -> None:
        self._may[self._name] = self._before | {self._digest}

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if error is None:
            self._may[self._name] = {self._digest}
        elif isinstance(error, IdunnoError) and not error.may_have_happened:
            self._may[self._name] = self._before


def strike(cluster: Cluster, over: threading.Event, counts: Counter[str]) -> None:
    """Until `over`: one or two nodes are killed and started again, or frozen for a while."""
    rng = random.Random(99)
    while not over.wait(rng.uniform(3, 15)):
        victims = rng.sample(cluster.names(), rng.choice([1, 1, 2]))
        if rng.random() < 0.7:
            counts["killed"] += len(victims)
            for name in victims:
                cluster.kill(name)
            over.wait(rng.choice([0.5, 5, 20]))
            for name in victims:
                cluster.start_node(name)
            until(lambda: len(cluster.living()) == cluster.nodes, "the start of who was killed")
        else:
            counts["frozen"] += len(victims)
            pids = [cluster.pid(name) for name in victims]
            for pid in pids:
                os.kill(pid, signal.SIGSTOP)
            over.wait(rng.uniform(1, 12))
            for pid in pids:
                os.kill(pid, signal.SIGCONT)


def tell_nodes(cluster: Cluster) -> None:
    nodes = [
        f"{name} {cluster.resident_mb(name):.0f} MB, {len(os.listdir(f'/proc/{cluster.pid(name)}/fd'))} files"
        for name in cluster.living()
    ]
    print(time.strftime("%T"), "; ".join(nodes), flush=True)


def bytes_of_blocks(cluster: Cluster) -> int:
    total = 0
    for path in cluster.directory.glob("n*/blocks/*/*"):
        with contextlib.suppress(FileNotFoundError):  # a node removes it just now
            total += path.stat().st_size
    return total


def judge(cluster: Cluster, users: list[User]) -> None:
    with idunno.connect(str(cluster.directory), timeout_s=60.0) as client:
        until(lambda: client.status().copies_missing == 0 and client.status().healthy, "all copies", timeout_s=180.0)
        for user in users:
            for name in user.may:
                user.get(client, name)
        print(f"blocks: {bytes_of_blocks(cluster) / 1e6:,.0f} MB on all disks")
        for row in client.ls("soak/"):
            client.delete(row.name)
        client.empty_trash()
        until(lambda: bytes_of_blocks(cluster) == 0, "the blocks of what was deleted to be gone", timeout_s=180.0)
        print("and none after all was deleted")
    tell_nodes(cluster)


def main(minutes: float = 12, nodes: float = 6) -> None:
    with Cluster(int(nodes)) as cluster, tempfile.TemporaryDirectory() as scratch:
        over, struck = threading.Event(), Counter[str]()
        users = [User(number, cluster, Path(scratch)) for number in range(3)]
        striking = threading.Thread(target=strike, args=(cluster, over, struck), daemon=True)
        for thread in (*users, striking):
            thread.start()
        end_s = time.monotonic() + minutes * 60
        while time.monotonic() < end_s:
            time.sleep(min(60.0, max(0.0, end_s - time.monotonic())))
            tell_nodes(cluster)
        over.set()
        striking.join()
        for user in users:
            user.over.set()
            user.join(timeout=120.0)
            assert not user.is_alive(), "an operation did not end within its time"
        judge(cluster, users)
        wrong = [line for user in users for line in user.wrong]
        print(f"{dict(struck)}; {dict(sum((user.counts for user in users), Counter()))}; wrong: {wrong or 'none'}")
        if wrong:
            sys.exit(1)


if __name__ == "__main__":
    main(*(float(word) for word in sys.argv[1:]))
