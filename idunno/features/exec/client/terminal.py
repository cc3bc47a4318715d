"""Connects a command to the terminal and the signals of this process."""

from __future__ import annotations

import asyncio
import os
import signal
import termios
import tty
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Final

from idunno.features.exec.api import Interrupt, Size
from idunno.features.exec.client.session import ExecSession

STDIN: Final = 0


def own_terminal() -> str:
    """The value of $TERM for the command; "" unless all three standard streams are a terminal."""
    return (os.environ.get("TERM") or "xterm") if all(map(os.isatty, range(3))) else ""


def own_size() -> Size:
    return Size(*termios.tcgetwinsize(STDIN))


@contextmanager
def with_terminal(session: ExecSession) -> Iterator[None]:
    """The context in which every key goes to the command, as does each new size of the window."""
    before = termios.tcgetattr(STDIN)
    tty.setraw(STDIN, termios.TCSADRAIN)  # what the user has typed ahead is kept
    try:
        with _handled(signal.SIGWINCH, lambda: session.tell(own_size())):
            yield
    finally:
        with suppress(termios.error):  # the terminal has hung up
            termios.tcsetattr(STDIN, termios.TCSADRAIN, before)


@contextmanager
def without_terminal(session: ExecSession) -> Iterator[None]:
    """The context in which the first Ctrl-C goes to the command. A second ends this process."""
    with ExitStack() as until_first:

        def pass_on() -> None:
            session.tell(Interrupt())
            until_first.close()

        until_first.enter_context(_handled(signal.SIGINT, pass_on))
        yield


@contextmanager
def _handled(number: int, handler: Callable[[], None]) -> Iterator[None]:
    loop = asyncio.get_running_loop()
    before = signal.signal(number, lambda *_: loop.call_soon_threadsafe(handler))
    try:
        yield
    finally:
        signal.signal(number, before)
