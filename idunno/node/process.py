# Runs one node as a process, from its start to its end, with its lock, its
# log and its signals.
from __future__ import annotations

import asyncio
import logging
import os
import signal
import sys
import time
from pathlib import Path
from typing import Final

from idunno.base.errors import Conflict, Incompatible
from idunno.base.malloc import give_back_free_memory, use_one_arena
from idunno.base.open_files import raise_limit
from idunno.base.tasks import Tasks, until_beat_s
from idunno.features.watched_folder.service import follow_folder
from idunno.grep.log_tail import LogTail
from idunno.node.app_stops import KILLS_FILE, kills_at_stop
from idunno.node.directory.config import NodeConfig
from idunno.node.directory.holder import EXIT_AND_RESTART, EXIT_AS_CLONE
from idunno.node.directory.identity import DirectoryLock, Identity
from idunno.node.members.self_fencing import has_left, left_message
from idunno.node.node import Node
from idunno.node.platform import real_platform
from idunno.node.services import announcements
from idunno.node.services.announcements import Say, silent, waits_for
from idunno.node.system.logs import start_logging
from idunno.node.system.loop_delay import BUSY_S, IDLE_S, SNAPSHOT_S, watch

log = logging.getLogger("idunno.node")

SAME_SIGNAL_S: Final = 0.5
"""A second signal within this time is a duplicate: some programs (timeout, launchers, terminals)
signal both a process and its group. A user does not press Ctrl-C twice that fast."""
TRIM_S: Final = 30.0
"""How often free memory is returned to the system. That takes about a millisecond."""


async def _keep_trimming() -> None:
    """Blocks and messages leave holes between lasting objects, which glibc would keep for ever."""
    while True:
        await asyncio.sleep(until_beat_s(TRIM_S))
        await asyncio.to_thread(give_back_free_memory)


def _pause_s(node: Node) -> float:
    """The pause until the loop delay is checked again."""
    if node.slowdown > 1:  # frequent samples of all its nodes would be a large part of the delay
        return node.slowdown * IDLE_S
    if node.driver.busy_with_snapshot:
        return SNAPSHOT_S
    return BUSY_S if node.datanode.busy else IDLE_S


async def run_node(
    directory: Path,
    config: NodeConfig,
    identity: Identity,
    seed: str | None,
    *,
    verbose: bool,
    say: Say = silent,
    attended: bool = False,
) -> int:
    """Run a node until SIGINT or SIGTERM. A second signal, later, ends the process at once.

    SIGHUP does not end the node, because logrotate and a closing terminal send it. It only causes a
    line in the log, which begins a new file if the old one was renamed. `say` reports the
    state of the node. `attended`: the end of standard input stops the node, too. Returns the exit
    status. Raises IdunnoError when the node cannot start or continue.
    """
    lock = DirectoryLock(directory)
    lock.take()
    raise_limit()
    use_one_arena()
    (directory / "logs").mkdir(exist_ok=True)
    (directory / KILLS_FILE).unlink(missing_ok=True)
    level = logging.getLevelNamesMapping()[config.log_level.upper()]
    tail = LogTail(run=time.time_ns())
    start_logging(str(directory / "logs" / "node.jsonl"), config.name, level=level, also_stderr=verbose, tail=tail)
    loop = asyncio.get_running_loop()
    wanted = asyncio.Event()
    first_s = 0.0

    def signalled() -> None:
        nonlocal first_s
        if not wanted.is_set():
            say(announcements.stopping(config.name))
            first_s = loop.time()
            wanted.set()
        elif loop.time() - first_s >= SAME_SIGNAL_S:
            os._exit(1)

    def read() -> None:
        if not os.read(0, 4096):
            loop.remove_reader(0)
            signalled()

    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, signalled)
    if attended:
        loop.add_reader(0, read)
    loop.add_signal_handler(signal.SIGHUP, lambda: log.warning("hangup: the node keeps running"))
    tasks = Tasks()
    tasks.begin(follow_folder(directory, lambda: node.slowdown), "folder of models")
    tasks.begin(_keep_trimming(), "return of free memory")
    while True:
        node = Node(config, real_platform(directory, config, identity, tail), seed)
        try:
            ended = await _until(wanted, node, say)
        except Conflict as error:
            if not node.is_clone:
                raise
            lock.release()
            sys.stderr.write(f"error: {error}\n")
            return EXIT_AS_CLONE
        if not node.again or wanted.is_set() or not ended:
            break
    await tasks.end()
    sys.stderr.writelines(f"warning: {line}\n" for line in kills_at_stop(directory))
    gone = has_left(directory)
    status = EXIT_AND_RESTART if node.exits and not (wanted.is_set() or gone or node.problem) else 0
    lock.release(for_good=not status)
    if node.problem:
        raise Incompatible(node.problem)
    say(left_message(config.name, identity.cluster, directory) if gone else announcements.stopped(config.name))
    if status:  # `doctor` shows this line if nothing starts the node again
        sys.stderr.write(f"an admin asked the node to exit; its exit status is {status}\n")
    if not ended:
        if node.again and not wanted.is_set():  # the user did not stop it
            sys.stderr.write("error: the node could not restart, because it did not stop in time: start it again\n")
            os._exit(1)
        # Threads that hang would hold up the normal end of the interpreter. Everything that can be
        # closed is closed.
        os._exit(status)
    return status


async def _until(wanted: asyncio.Event, node: Node, say: Say = silent) -> bool:
    """Start the node, run it until `wanted` is set or it fails, then stop it.

    Returns the same as Node.stop.
    """
    node.signalled = wanted
    waiting = asyncio.create_task(wanted.wait())
    starting = asyncio.create_task(node.start())
    try:
        await asyncio.wait([starting, waiting], return_when=asyncio.FIRST_COMPLETED)
        if not starting.done():  # a signal came during the start, and `start` itself stops the parts
            starting.cancel()
            await asyncio.wait([starting])
            return not node.is_late
        await starting
        failing = asyncio.create_task(node.failed.wait())
        watching = asyncio.create_task(watch(node.loop_delay, lambda: _pause_s(node)))
        telling = asyncio.create_task(
            announcements.announce(
                node.config.name,
                node.config.address,
                node.platform.identity.cluster,
                lambda: waits_for(node.me, node.driver, node.known, node.membership),
                say,
            )
        )
        await asyncio.wait([waiting, failing], return_when=asyncio.FIRST_COMPLETED)
        for task in (failing, watching, telling):
            task.cancel()
        return await node.stop(hurry=bool(node.problem))
    finally:
        waiting.cancel()
