"""Lets an event loop fork a node's gateway, transfers and plain runners from a fork server.

A forked runner runs the launcher, and so has the real sandbox and limits. But it is no child of
its node, has another command line, and has imported pandas and pyarrow before its sandbox. A test
that depends on any of this starts real ones.
"""

from __future__ import annotations

import asyncio
import json
import os
import socket
import sys
from asyncio.base_subprocess import BaseSubprocessTransport
from subprocess import DEVNULL, PIPE

import uvloop

from idunno.base.tasks import RUN_MODULE
from idunno.sandbox.child import launcher
from tests.cluster.forks import Forked, constants

MODULES = ("idunno.gateway.process", "idunno.features.locations.main")
LOOPS = (uvloop.Loop, asyncio.SelectorEventLoop)
STREAMS = ("stdin", "stdout", "stderr")


def install(server: socket.socket, set_attribute=setattr) -> None:
    """From now on, all loops of this process fork what they can."""
    for loop_class in LOOPS:
        set_attribute(loop_class, "subprocess_exec", _forking(loop_class.subprocess_exec, server))


def _forking(start_real, server: socket.socket):
    async def subprocess_exec(loop, protocol_factory, *command, **options):
        if (args := _arguments_of_fork(tuple(map(os.fspath, command)))) is None:
            return await start_real(loop, protocol_factory, *command, **options)
        protocol, process = protocol_factory(), _fork(server, args, options)
        await _readable(loop, process.reports)
        connected = loop.create_future()
        transport = _Transport(loop, protocol, process, False, *map(options.get, STREAMS), 0, connected)
        try:
            await connected
        except BaseException:
            transport.close()
            raise
        return transport, protocol

    return subprocess_exec


def _arguments_of_fork(command: tuple[str, ...]) -> list[str] | None:
    """None: the command needs a new interpreter."""
    if command[: len(RUN_MODULE)] == RUN_MODULE and command[len(RUN_MODULE)] in MODULES:
        return list(command[len(RUN_MODULE) :])
    runner = (sys.executable, *launcher.FLAGS, launcher.__file__, "idunno.runner.main")
    if command[: len(runner)] != runner:
        return None
    plan = launcher.Plan(*json.loads(command[len(runner)]))
    # These need other packages, other namespaces, or a node that may trace them.
    is_special = plan.environment or plan.gpu_path or plan.container or plan.ports or not plan.is_confined
    return None if is_special else [launcher.__name__, *command[len(runner) - 1 :]]


def _fork(server: socket.socket, args: list[str], options: dict) -> Forked:
    """Its streams are sockets, as those of uvloop's processes are."""
    pairs, descriptors = {}, {}
    for number, how in enumerate(map(options.get, STREAMS)):
        if how == PIPE:
            pairs[number] = socket.socketpair()
            descriptors[number] = pairs[number][1].fileno()
        elif how != DEVNULL:
            descriptors[number] = number if how is None else how
    descriptors |= {number: number for number in options.get("pass_fds", ())}
    environment = {**(options.get("env") or os.environ), **constants.passed_on()}
    process = Forked(server, args, environment, options.get("cwd") or os.getcwd(), descriptors)
    for number, name in enumerate(STREAMS):
        setattr(process, name, pairs[number][0] if number in pairs else None)
    for _, theirs in pairs.values():
        theirs.close()
    return process


async def _readable(loop: asyncio.AbstractEventLoop, reports: socket.socket) -> None:
    is_readable = asyncio.Event()
    loop.add_reader(reports.fileno(), is_readable.set)
    try:
        await is_readable.wait()
    finally:
        loop.remove_reader(reports.fileno())


class _Transport(BaseSubprocessTransport):
    """asyncio's own, around a process that has been forked already."""

    def _start(self, args: Forked, **_: object) -> None:
        self._proc = process = args

        def on_exit() -> None:
            loop.remove_reader(process.reports.fileno())
            self._process_exited(process.wait())

        loop = self._loop
        assert process.pid  # the next report is the exit status
        loop.add_reader(process.reports.fileno(), on_exit)
