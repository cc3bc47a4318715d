# The process of `idunno up --restart`, which restarts the crashed nodes of one directory.
#
# Rule 1: a node that was stopped, that has left, or that reported a fatal error stays down. One
#         that was asked to exit over the network is started again, at once and any number of times.
# Rule 2: the pause before a start doubles while a node keeps dying. After STARTS_MAX such
#         starts it stays down until the next `up`, and `doctor` shows its last output.
# Rule 3: when the restarter has ended, no node is about to start. So `down` finds them all.
from __future__ import annotations

import fcntl
import math
import signal
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from idunno.base.errors import Conflict
from idunno.base.ids import without_login
from idunno.base.os_errors import exists
from idunno.node.admin.background import spawn
from idunno.node.admin.up_directory import RESTARTER_FILE, existing_nodes
from idunno.node.directory.holder import ELSEWHERE, EXIT_AND_RESTART, find_holder, has_died, signal_holder

POLL_S: Final = 0.5
PAUSE_MAX_S: Final = 30.0
STEADY_S: Final = 60.0
"""A node that dies later than this after its start is started again at once."""
STARTS_MAX: Final = 10
"""They take two and a half minutes, in which a taken port may have become free."""
STOP_S: Final = 15.0
"""The restarter ends at once, unless it waits for a node that it has just started."""


@dataclass(slots=True)
class Backoff:
    """When one node may be started again (rule 2)."""

    started_s: float = -math.inf
    starts: int = 0

    def take(self, now_s: float) -> bool:
        """Whether the node may be started now. If so, that start is counted."""
        passed_s = now_s - self.started_s
        if self.starts >= STARTS_MAX or passed_s < min(2 ** (self.starts - 1), PAUSE_MAX_S):
            return False
        self.started_s, self.starts = now_s, self.starts + 1
        return True

    def runs(self, now_s: float) -> None:
        """The node was not found dead."""
        if now_s - self.started_s > STEADY_S:
            self.starts = 0


def start_restarter(directory: Path) -> None:
    """Start it in the background. It inherits its lock, so `down` finds it from this moment on."""
    with open(directory / RESTARTER_FILE, "w", encoding="ascii") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        process = subprocess.Popen(
            [sys.executable, "-m", "idunno.node.admin.restarter", str(directory)],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            pass_fds=[lock.fileno()],
            start_new_session=True,
            cwd="/",
            env=without_login(),
        )
        lock.write(f"{process.pid}\n")


def stop_restarter(directory: Path) -> bool:
    """Stop it, and wait until it has ended. Returns whether it ran. Raises Conflict."""
    holder = find_holder(directory, RESTARTER_FILE)
    if holder is None:
        return False
    if holder.pid is None:
        raise Conflict(f"the nodes of {directory} are restarted by a process that runs {ELSEWHERE}: stop them there")
    for what in (signal.SIGTERM, signal.SIGKILL):
        signal_holder(directory, holder.pid, what, RESTARTER_FILE)
        end_s = time.monotonic() + STOP_S
        while time.monotonic() < end_s:
            if find_holder(directory, RESTARTER_FILE) is None:
                (directory / RESTARTER_FILE).unlink(missing_ok=True)
                return True
            time.sleep(0.01)
    raise Conflict(f"process {holder.pid} restarts the nodes of {directory}, and does not exit: try again")


def watch(directory: Path) -> None:
    """Restart nodes until SIGTERM comes, or the directory is deleted."""
    ending: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _: ending.append(number))
    backoffs: dict[Path, Backoff] = {}
    started: dict[Path, subprocess.Popen[bytes]] = {}
    while not ending and exists(directory / RESTARTER_FILE):
        for node, process in list(started.items()):
            if process.poll() is not None and started.pop(node).returncode == EXIT_AND_RESTART:
                backoffs[node] = Backoff()
        for node in existing_nodes(directory):
            try:
                backoff = backoffs.setdefault(node, Backoff())
                if not has_died(node):
                    backoff.runs(time.monotonic())
                elif node not in started and backoff.take(time.monotonic()):
                    started[node] = _start_again(node)
            except OSError:  # memory or disk is short, so nothing can be written either: rule 2
                continue
        time.sleep(POLL_S)
    for node, process in started.items():
        if find_holder(node) is None:  # rule 3
            process.kill()
            process.wait()


def _start_again(node: Path) -> subprocess.Popen[bytes]:
    process = spawn(node)
    with open(node / "logs" / "stderr.log", "a", encoding="ascii") as output:
        output.write(f"{time.strftime('%Y-%m-%dT%H:%M:%SZ', time.gmtime())} the node had died, and is started again\n")
    return process


if __name__ == "__main__":
    watch(Path(sys.argv[1]))
