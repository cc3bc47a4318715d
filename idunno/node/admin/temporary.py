"""The process that owns the nodes and the folder of an `idunno.local_cluster()`.

It prints the folder once the cluster is ready. On SIGTERM, or when its parent is gone, it lets
apps shut down, kills all its descendants and deletes the folder. A pipe would not show the parent's
end, because forked children keep it open. With the arguments `remove FOLDER`, it deletes what a
killed one has left.
"""

from __future__ import annotations

import ctypes
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from idunno.base.errors import IdunnoError, Unavailable
from idunno.node.admin.background import spawn
from idunno.node.admin.local_ports import HOST
from idunno.node.admin.readiness import until_ready
from idunno.node.admin.up_and_down import WARM_NODES_MAX, create_nodes, stop_nodes, stop_state
from idunno.node.admin.up_directory import empty_directory, existing_nodes
from idunno.node.directory.config import NodeConfig
from idunno.node.run import run_async
from idunno.node.system.cores import usable_cores
from idunno.sandbox.containers.podman import remove_all
from idunno.sandbox.host import folders
from idunno.sdfs.core.environment_names import PACKAGE_CACHE, TRIAL_HTTP

POLL_S: Final = 0.1
STARTS_MAX: Final = 3
"""Another program may take a free port before the node does."""
_PR_SET_CHILD_SUBREAPER: Final = 36


def keep(parent: int, nodes: int) -> None:
    # Orphans become children of this process, so that none escapes.
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    ending: list[int] = []
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda received, _: ending.append(received))
    directory = Path(tempfile.mkdtemp(prefix="idunno-cluster-"))
    try:
        _processes = _start(directory, nodes)  # the nodes stop when these pipes close
        os.write(1, os.fsencode(directory) + b"\n")
        while os.getppid() == parent and not ending:
            time.sleep(POLL_S)
        if PACKAGE_CACHE not in os.environ:  # a trial has nothing to save
            _stop_apps(existing_nodes(directory))
    finally:
        _kill_descendants()
        _remove(directory)


def _stop_apps(nodes: list[Path]) -> None:
    """An app may save to a server outside the cluster. Without any, a kill is faster."""
    if any(run_async(stop_state(node)).has_apps for node in nodes):
        stop_nodes(nodes)


def _remove(directory: Path) -> None:
    try:
        for node in directory.glob("n*"):
            remove_all(node)
    finally:
        folders.remove(str(directory))


def _start(directory: Path, count: int, tries: int = STARTS_MAX) -> list[subprocess.Popen[bytes]]:
    processes = {node: spawn(node, attended=True) for node in create_nodes(directory, _configs(count))}
    try:
        run_async(until_ready(list(processes), dict(processes)))
    except Unavailable:
        if tries == 1:
            raise
        _kill_descendants()
        empty_directory(directory)
        return _start(directory, count, tries - 1)
    return list(processes.values())


def _configs(count: int) -> list[NodeConfig]:
    with ExitStack() as held:

        def free_address() -> str:
            return f"{HOST}:{held.enter_context(socket.create_server((HOST, 0))).getsockname()[1]}"

        cores, is_warm = max(1, usable_cores() // count), count <= WARM_NODES_MAX
        is_trial = PACKAGE_CACHE in os.environ  # its model may have secrets, and is for nobody else
        return [
            NodeConfig(
                name=f"n{at + 1}",
                listen=free_address(),
                http="off" if is_trial and not os.environ.get(TRIAL_HTTP) else f"{free_address()}+",
                model_network="trusted" if is_trial else "granted",  # its user has no node.toml to edit
                cores=cores,
                warm_runner=is_warm,
            )
            for at in range(count)
        ]


def _kill_descendants() -> None:
    """A child's id stays reserved until it is reaped here, so no other process can be hit."""
    while children := list(_children()):
        for pid in children:
            os.kill(pid, signal.SIGKILL)
        for pid in children:
            os.waitpid(pid, 0)


def _children() -> Iterator[int]:
    for name in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError):  # it has ended, or is another user's
            if int(Path("/proc", name, "stat").read_bytes().rpartition(b")")[2].split()[1]) == os.getpid():
                yield int(name)


if __name__ == "__main__":
    try:
        if sys.argv[1] == "remove":
            _remove(Path(sys.argv[2]))
        else:
            keep(int(sys.argv[1]), int(sys.argv[2]))
    except (IdunnoError, OSError) as error:
        sys.exit(str(error))
