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
from functools import cached_property
from pathlib import Path
from typing import Any, Final

from idunno.sandbox.child.container import KILLED, send
from idunno.sandbox.child.exec_messages import DESCRIPTORS, PACKET_BYTES_MAX, RESIZED, STARTED, Exit, Run
from idunno.sandbox.child.pidfds import pidfd_open
from idunno.sandbox.containers.creation import NAME
from idunno.sandbox.containers.enclosure import HOME, Enclosure
from idunno.sandbox.containers.stopping import parents_in, read_file, send_signal

POLL_S: Final = 0.005
WATCH_MS: Final = 200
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
        self._marks = itertools.count((2**31 if own_limit == resource.RLIM_INFINITY else own_limit) - 1, -1)
        self._running: set[int] = set()  # their marks

    def serve(self, channel: socket.socket, measure: Callable[[], None]) -> None:
        """Returns when the node has closed the channel. `measure` is called after each command."""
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

    def _serve(self, control: socket.socket, streams: Sequence[int], measure: Callable[[], None]) -> None:
        mark = next(self._marks)
        self._running.add(mark)
        with control, ExitStack() as at_end:
            at_end.callback(self._running.discard, mark)
            try:
                command = self._begin(control, streams, mark, at_end)
                outcome = command.follow()
                measure()
            except Exception as error:  # noqa: BLE001 - the node gets it, and it must not end the container
                outcome = Exit(None, error=str(error) or repr(error))
            is_killed_with_container = outcome.status == KILLED and not os.path.exists(self._first / "root")
            send(control, Exit(None) if is_killed_with_container else outcome)

    def _begin(self, control: socket.socket, streams: Sequence[int], mark: int, at_end: ExitStack) -> _Command:
        enclosure, description, pid_file = self._enclosure, f"{HOME}/command-{mark}", f"{HOME}/command-{mark}.pid"
        for file in (description, pid_file):
            at_end.callback(_remove, enclosure.path(file))
        try:
            run = Run(*json.loads(control.recv(PACKET_BYTES_MAX)))
            name, own_process = self._container
            enclosure.write(description, json.dumps(described(own_process, run, mark)))
            options = (f"--process={description}", f"--pid-file={pid_file}", *(["--tty"] if run.terminal else []))
            runtime = enclosure.begin_runtime("exec", *options, name, streams=streams)
        finally:
            _close(streams)
        at_end.callback(runtime.wait)  # after the report: a slow reader may delay it
        return _Command(control, runtime, enclosure.path(pid_file), self._first.parent, mark)

    @cached_property
    def _container(self) -> tuple[str, dict[str, Any]]:
        """Its name for the runtime, and the description of its first process."""
        found = self._enclosure.podman("container", "inspect", "--format={{.Id}} {{.OCIConfigPath}}", NAME)
        name, path = found.split()
        return name, json.loads(self._enclosure.path(path).read_bytes())["process"]


def described(own_process: dict[str, Any], run: Run, mark: int) -> dict[str, Any]:
    """The OCI description of a command: that of the container's first process, with its words."""
    limits = [*own_process.get("rlimits", ()), {"type": "RLIMIT_LOCKS", "hard": mark, "soft": mark}]
    process = own_process | {"args": list(run.words), "terminal": bool(run.terminal), "rlimits": limits}
    if run.terminal:
        process["env"] = [*(one for one in own_process["env"] if not one.startswith("TERM=")), f"TERM={run.terminal}"]
        process["consoleSize"] = {"height": run.rows, "width": run.columns}
    return process


class _Command:
    """One command, whose runtime has been started. `processes`: the enclosure's /proc."""

    def __init__(
        self, control: socket.socket, runtime: subprocess.Popen[bytes], pid_file: Path, processes: Path, mark: int
    ) -> None:
        self._control, self._runtime, self._pid_file = control, runtime, pid_file
        self._processes, self._mark = processes, mark
        self._left_running = 0

    def follow(self) -> Exit:
        """Returns when none of its processes is left. Raises OSError."""
        try:
            while self._runtime.poll() is None and not self._pid_file.exists():
                time.sleep(POLL_S)
            if not self._pid_file.exists():
                return Exit(self._runtime.returncode)
            send(self._control, STARTED)
            if not self._watch(self._processes / self._pid_file.read_text().strip()):
                return Exit(None)
            self._end_stragglers()
            status = self._runtime.wait()
            return Exit(status if status >= 0 else None, self._left_running)
        finally:
            self._kill()

    def _watch(self, first: Path) -> bool:
        """Pass signals on until the runtime exits. False: the node has ended the command."""
        if self._runtime.returncode is not None:
            return True
        with os.fdopen(pidfd_open(self._runtime.pid), "rb", buffering=0) as runtime:
            events = select.poll()
            events.register(runtime, select.POLLIN)
            events.register(self._control, select.POLLIN)
            while runtime.fileno() not in (ready := dict(events.poll(WATCH_MS))):
                if ready and not self._obey_node():
                    return False
                if not first.exists():  # the runtime waits for all that have the command's outputs
                    self._end_stragglers()
        return True

    def _obey_node(self) -> bool:
        """Returns False if it has closed the socket."""
        try:
            number = int(self._control.recv(PACKET_BYTES_MAX) or 0)
        except ConnectionError:
            return False
        if number == RESIZED:
            os.killpg(self._runtime.pid, RESIZED)
        elif number:
            for process in self._tree():
                send_signal(process, number)
        return bool(number)

    def _end_stragglers(self) -> None:
        deadline_s = time.monotonic() + STRAGGLERS_S
        while (left := self._tree()) and time.monotonic() < deadline_s:
            time.sleep(10 * POLL_S)
        self._left_running += len(left)
        self._kill()

    def _kill(self) -> None:
        deadline_s = time.monotonic() + KILL_S
        while left := self._tree():
            if time.monotonic() > deadline_s:
                raise OSError(f"{len(left)} of its processes did not end within {KILL_S:g} s of their kill")
            for process in left:
                send_signal(process, signal.SIGKILL)
            time.sleep(POLL_S)

    def _tree(self) -> list[Path]:
        return _marked(self._processes, {self._mark})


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
