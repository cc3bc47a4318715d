"""Runs commands in a started container, for `idunno exec` (decision 116)."""

from __future__ import annotations

import itertools
import json
import os
import re
import resource
import select
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from idunno.sandbox.child.container import KILLED, send
from idunno.sandbox.child.exec_messages import DESCRIPTORS, PACKET_BYTES_MAX, STARTED, Exit, Run
from idunno.sandbox.child.pidfds import pidfd_open
from idunno.sandbox.containers.creation import as_started
from idunno.sandbox.containers.enclosure import HOME, Enclosure
from idunno.sandbox.containers.stopping import parents_in, read_file, send_signal

POLL_S: Final = 0.005
CONSOLE_S: Final = 5.0
STRAGGLERS_S: Final = 1.0
"""How long a command's other processes may outlive its first. A `tee` needs that to finish."""
KILL_S: Final = 10.0
_LOCKS: Final = 10  # RLIMIT_LOCKS, which Python does not name
_LOCKS_ROW: Final = re.compile(rb"\nMax file locks +\w+ +(\d+)")


class CommandServer:
    """The commands of one container. `first`: its process 1 in the enclosure's /proc."""

    def __init__(self, enclosure: Enclosure, first: Path) -> None:
        self._enclosure, self._first = enclosure, first
        own_limit = resource.getrlimit(_LOCKS)[1]
        self._mark_max = (2**31 if own_limit == resource.RLIM_INFINITY else own_limit) - 1
        self._marks = itertools.count(self._mark_max, -1)
        self._running: set[int] = set()  # their marks

    def serve(self, channel: socket.socket, measure: Callable[[int], None]) -> None:
        """Returns when the node has closed the channel. `measure` is called after each command,
        with the number of zombies that commands have left."""
        while descriptors := socket.recv_fds(channel, 1, DESCRIPTORS)[1]:
            control, streams = socket.socket(fileno=descriptors[0]), descriptors[1:]
            command = threading.Thread(target=self._serve, args=(control, streams, measure), daemon=True)
            try:
                command.start()
            except RuntimeError as error:  # the machine has no thread left
                _close(streams)
                with control:
                    send(control, Exit(None, error=str(error)))

    def processes(self) -> list[Path]:
        """The folders of all processes of commands."""
        return _marked(self._first.parent, set(self._running))

    def _serve(self, control: socket.socket, streams: Sequence[int], measure: Callable[[int], None]) -> None:
        mark = next(self._marks)
        self._running.add(mark)
        with control, ExitStack() as at_end:
            at_end.callback(self._running.discard, mark)
            try:
                command = self._begin(control, streams, mark, at_end)
                outcome = command.follow()
                measure(self._count_zombies())
            except Exception as error:  # noqa: BLE001 - the node gets it, and it must not end the container
                outcome = Exit(None, error=str(error) or repr(error))
            is_killed_with_container = outcome.status == KILLED and not os.path.exists(self._first / "root")
            send(control, Exit(None) if is_killed_with_container else outcome)

    def _count_zombies(self) -> int:
        """Orphans go to the app's process 1, which may never reap them."""
        processes = self._first.parent
        dead = set(processes.glob("[0-9]*")) - parents_in(processes).keys()
        return sum(mark is not None and mark <= self._mark_max for mark in map(_mark_of, dead))

    def _begin(self, control: socket.socket, streams: Sequence[int], mark: int, at_end: ExitStack) -> _Command:
        enclosure = self._enclosure
        description, pid_file, console = (f"{HOME}/command-{mark}.{kind}" for kind in ("json", "pid", "socket"))
        for file in (description, pid_file, console):
            at_end.callback(_remove, enclosure.path(file))
        try:
            run = Run(*json.loads(control.recv(PACKET_BYTES_MAX)))
            runtime, name, own_process = as_started(enclosure)
            enclosure.write(description, json.dumps(described(own_process, run, mark)))
            options, listener = ["--detach", f"--process={description}", f"--pid-file={pid_file}"], None
            if run.terminal:
                options += ["--tty", f"--console-socket={console}"]
                listener = at_end.enter_context(self._listen(console))
            reaper = enclosure.begin_detached(runtime, "exec", *options, name, pid_file=pid_file, streams=streams)
        finally:
            _close(streams)
        at_end.callback(reaper.wait)
        return _Command(control, reaper, enclosure.path(pid_file), listener, self._first.parent, mark)

    def _listen(self, inside: str) -> socket.socket:
        """The socket to which the runtime sends the master of a terminal."""
        path, root_id = self._enclosure.path(inside), self._enclosure.users.root_id
        listener = socket.socket(socket.AF_UNIX)
        listener.settimeout(CONSOLE_S)
        listener.bind(str(path))
        listener.listen()
        os.chown(path, root_id, root_id)
        return listener


def described(own_process: dict[str, Any], run: Run, mark: int) -> dict[str, Any]:
    """The OCI description of a command: that of the container's first process, with its words."""
    limits = [*own_process.get("rlimits", ()), {"type": "RLIMIT_LOCKS", "hard": mark, "soft": mark}]
    process = own_process | {"args": list(run.words), "terminal": bool(run.terminal), "rlimits": limits}
    if run.terminal:
        process["env"] = [*(one for one in own_process["env"] if not one.startswith("TERM=")), f"TERM={run.terminal}"]
        process["consoleSize"] = {"height": run.rows, "width": run.columns}
    return process


@dataclass(frozen=True)
class _Command:
    """One command, whose runtime has been started."""

    control: socket.socket
    reaper: subprocess.Popen[bytes]
    pid_file: Path
    console: socket.socket | None
    all_processes: Path  # the enclosure's /proc
    mark: int

    def processes(self) -> list[Path]:
        return _marked(self.all_processes, {self.mark})

    def follow(self) -> Exit:
        """Returns when none of its processes is left. Raises OSError."""
        try:
            while self.reaper.poll() is None and not self.pid_file.exists():
                time.sleep(POLL_S)
            if not self.pid_file.exists():
                return Exit(self.reaper.returncode)
            self._report_start()
            if self.reaper.poll() is None and not self._pass_signals():
                return Exit(None)
            status = self.reaper.wait()
            return Exit(status if status >= 0 else None, self._count_stragglers())
        finally:
            self._kill()

    def _report_start(self) -> None:
        terminal: list[int] = []
        if self.console is not None:
            with self.console.accept()[0] as runtime:
                terminal = socket.recv_fds(runtime, PACKET_BYTES_MAX, 1)[1]
        try:
            socket.send_fds(self.control, [STARTED], terminal)
        finally:
            _close(terminal)

    def _pass_signals(self) -> bool:
        """Returns at the exit of its first process. False: the node has ended it before."""
        with os.fdopen(pidfd_open(self.reaper.pid), "rb", buffering=0) as reaper:
            events = select.poll()
            events.register(reaper, select.POLLIN)
            events.register(self.control, select.POLLIN)
            while reaper.fileno() not in dict(events.poll()):
                if not (number := self.control.recv(PACKET_BYTES_MAX)):
                    return False
                self.reaper.send_signal(int(number))
        return True

    def _count_stragglers(self) -> int:
        deadline_s = time.monotonic() + STRAGGLERS_S
        while (left := self.processes()) and time.monotonic() < deadline_s:
            time.sleep(10 * POLL_S)
        return len(left)

    def _kill(self) -> None:
        """All are paused first, or one would take the death of another for the end of its input."""
        deadline_s, paused = time.monotonic() + KILL_S, list[Path]()
        new = self._first_process() + self.processes()
        while new and time.monotonic() < deadline_s:
            for process in new:
                send_signal(process, signal.SIGSTOP)
            paused += new
            new = list(set(self.processes()).difference(paused))
        left = paused
        while left:
            for process in left:
                send_signal(process, signal.SIGKILL)
            time.sleep(POLL_S)
            if (left := self.processes()) and time.monotonic() > deadline_s:
                raise OSError(f"{len(left)} of its processes did not end within {KILL_S:g} s of their kill")

    def _first_process(self) -> list[Path]:
        """Its first process, if that still runs. It may have changed its mark."""
        is_running = self.reaper.poll() is None and self.pid_file.exists()
        return [self.all_processes / self.pid_file.read_text().strip()] if is_running else []


def _marked(processes: Path, marks: set[int]) -> list[Path]:
    """The living processes with one of these marks."""
    return [process for process in parents_in(processes) if _mark_of(process) in marks] if marks else []


def _mark_of(process: Path) -> int | None:
    found = _LOCKS_ROW.search(read_file(process / "limits"))
    return int(found[1]) if found else None


def _close(descriptors: Sequence[int]) -> None:
    for descriptor in descriptors:
        os.close(descriptor)


def _remove(file: Path) -> None:
    with suppress(FileNotFoundError, ProcessLookupError):  # it was not written, or the enclosure has ended
        file.unlink()
