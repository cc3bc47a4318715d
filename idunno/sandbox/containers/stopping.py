"""Brings a container's stop signal to its servers, and lets them finish.

A signal to process 1 is not enough. The kernel drops it if that has no handler, and a shell does
not pass it on. So the topmost processes with a handler get it. Those without one follow when these
have ended, since a server may need them, as it does `tee`. Shells then end by themselves.
"""

from __future__ import annotations

import os
import re
import signal
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from idunno.sandbox.child.pidfds import pidfd_send_signal
from idunno.sandbox.containers.exit_hold import ExitHold

ENDED: Final = (FileNotFoundError, ProcessLookupError)
"""The errors from the folder of a process that has just ended."""
POLL_S: Final = 0.05
PASSED_ON_S: Final = 5.0
"""A server that outlives a shell with a trap gets the signal only after this long: the trap has
probably passed it on, and a second one could interrupt the handler."""
_is_shell: Final = re.compile(rb"([^\0]*/)?(a|ba|da|k|z)?sh\0").match
_is_launcher: Final = re.compile(rb"([^\0]*/)?(tini(-static)?|dumb-init|catatonit|npm|uv|su|runuser)[\0 ]").match
"""These pass a signal on to their child. If that is a shell, it would end there."""


class Process(NamedTuple):
    """A process of the container, as it was before the stop. A handler may remove itself."""

    folder: Path  # in /proc
    command: bytes
    children: Sequence[Process]
    is_wrapper: bool  # a shell, or the launcher of one
    handled: int  # the stop signal, or else SIGTERM, if it has a handler for that; 0: for neither
    foreground: Sequence[Process]  # the children for which a shell defers its trap

    def tree(self) -> Iterator[Process]:
        yield self
        for child in self.children:
            yield from child.tree()


def signal_number(text: str) -> int:
    """Of "15", "TERM", "SIGTERM" or "SIGRTMIN+3". Any other text stands for SIGTERM."""
    found = re.fullmatch(r"(?:SIG)?([A-Z]+[12]?)?([+-]?[0-9]{1,2})?", text.upper())
    number = getattr(signal, f"SIG{found[1]}", 0) + int(found[2] or 0) if found else 0
    return number if number in signal.valid_signals() else signal.SIGTERM


def terminate(folder: Path, number: int, on_kill: Callable[[], None]) -> None:
    """Stop the container whose process 1 has this folder. Call it in a thread of its own. It may
    last as long as the container, which ends with the runner at the stop timeout.

    `on_kill` is called before process 1 is killed because no handler is left to wait for.
    """

    def kill() -> None:
        on_kill()
        send_signal(folder, signal.SIGKILL)

    with suppress(*ENDED):
        parents = parents_in(folder.parent)
        first = _read_tree(folder, parents, number, read_file(folder / "fdinfo/0"))
        if first.children and (first.is_wrapper or not first.handled):
            _stop_in_order(first, set(parents), _hold_at_exit(folder), kill)
        elif first.handled:
            send_signal(folder, first.handled)
        else:
            kill()


def _stop_in_order(first: Process, before: set[Path], is_at_exit: Callable[[], bool], kill: Callable[[], None]) -> None:
    """`before`: all processes of the enclosure, when the stop began."""
    passed_on_s, signaled = time.monotonic() + PASSED_ON_S, set[Path]()
    while True:
        living = parents_in(first.folder.parent).keys() - ({first.folder} if is_at_exit() else set())
        due = _receivers([first], living)
        if not any(one.handled for one in due):
            if first.folder not in living:
                return
            if not first.is_wrapper or _has_restarted(first, living - before):
                kill()
                return
        may_have_it = bool(signaled) and time.monotonic() < passed_on_s
        for one in due:
            if one.folder not in signaled and not (one.handled and may_have_it):
                send_signal(one.folder, one.handled or signal.SIGTERM)
                signaled.add(one.folder)
        time.sleep(POLL_S)


def _receivers(tops: Sequence[Process], living: Collection[Path]) -> list[Process]:
    """Those in these trees whose turn it is."""

    def with_handler(one: Process) -> Iterator[Process]:
        if one.handled and one.folder in living:
            yield one
            yield from _receivers(one.foreground, living)
        elif one.is_wrapper or not one.handled:  # a server stops its own workers
            for child in one.children:
                yield from with_handler(child)

    others = [one for top in tops for one in top.tree() if one.folder in living and not one.is_wrapper]
    return [one for top in tops for one in with_handler(top)] or [one._replace(handled=0) for one in others]


def _has_restarted(first: Process, new: set[Path]) -> bool:
    """Whether a shell's loop runs a server again, or only programs that ran before. A last step
    may take its time, also beside another `tee`."""
    handled = {one.command: one.handled for one in first.tree()}
    commands = (read_file(folder / "cmdline") for folder in new)
    programs = {command for command in commands if command and not _is_shell(command)}
    return any(map(handled.get, programs)) or (bool(programs) and programs <= handled.keys())


def _hold_at_exit(first: Path) -> Callable[[], bool]:
    try:
        return ExitHold(first).poll
    except OSError as error:  # the signal matters more
        os.write(2, f"idunno: the container ends with its first process, even if others still run: {error}\n".encode())
        return lambda: False


def parents_in(processes: Path) -> dict[Path, Path]:
    """The parent of each living process."""
    parents = {}
    for name in filter(str.isdigit, os.listdir(processes)):
        state, parent, _ = _stat(processes / name)
        if state not in "ZX":
            parents[processes / name] = processes / parent
    return parents


def _stat(process: Path) -> list[str]:
    """Its state, parent and process group."""
    return read_file(process / "stat").rpartition(b")")[2].decode().split()[:3] or ["X", "", ""]


def _read_tree(folder: Path, parents: Mapping[Path, Path], number: int, stdin: bytes) -> Process:
    """`stdin`: the container's."""
    children = [_read_tree(child, parents, number, stdin) for child, parent in parents.items() if parent == folder]
    command = read_file(folder / "cmdline")
    is_shell = bool(_is_shell(command))
    starts_shell = bool(_is_launcher(command)) and any(child.is_wrapper for child in children)
    handled = 0 if starts_shell else _handled(folder, number, is_shell=is_shell)
    foreground = _foreground(folder, children, stdin) if is_shell else []
    return Process(folder, command, children, is_shell or starts_shell, handled, foreground)


def _foreground(shell: Path, children: Sequence[Process], stdin: bytes) -> list[Process]:
    """A background command has another stdin, or after `set -m` another process group. The head of
    a pipeline in bash has neither, but its filter ignores SIGQUIT."""
    background_inputs = {_opened(one.folder, 0) for one in children if _masks(one.folder, b"SigIgn", signal.SIGQUIT)}
    return [
        one
        for one in children
        if read_file(one.folder / "fdinfo/0") == stdin
        and _stat(one.folder)[2] == _stat(shell)[2]
        and _opened(one.folder, 1) not in background_inputs - {os.devnull}
    ]


def _handled(process: Path, number: int, *, is_shell: bool) -> int:
    if number == signal.SIGKILL or b"sigtimedwait" in read_file(process / "wchan"):  # no mask has what tini waits for
        return number
    names = b"SigCgt" if is_shell else b"SigCgt|SigBlk"  # a shell blocks signals while it forks
    return next((one for one in (number, signal.SIGTERM) if _masks(process, names, one)), 0)


def _masks(process: Path, names: bytes, number: int) -> bool:
    """Whether one of these masks has the signal."""
    masks = re.findall(rb"\n(?:%b):\s(\w+)" % names, read_file(process / "status"))
    return any(int(mask, 16) >> (number - 1) & 1 for mask in masks)


def _opened(process: Path, descriptor: int) -> str:
    with suppress(*ENDED, PermissionError):
        return os.readlink(process / f"fd/{descriptor}")
    return os.devnull


def read_file(file: Path) -> bytes:
    """Empty if its process has ended."""
    with suppress(*ENDED, PermissionError):  # the last one during an exec or exit
        return file.read_bytes()
    return b""


def send_signal(process: Path, number: int) -> None:
    with suppress(*ENDED):
        descriptor = os.open(process, os.O_RDONLY)
        try:
            pidfd_send_signal(descriptor, number)
        finally:
            os.close(descriptor)
