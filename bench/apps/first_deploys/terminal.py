"""Runs a deploy on a pseudo-terminal, as a user who accepts the first offer."""

from __future__ import annotations

import errno
import os
import re
import select
import signal
import subprocess
import sys
import termios
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NamedTuple, TextIO

from tests.cluster.terminal import screen_of, terminal_environment

IDUNNO = (sys.executable, "-P", "-m", "idunno")  # -P: no module of a checkout may be imported
QUESTION = re.compile(r"\[(y/N|Y/n)\]: $")
OFFER = re.compile(r"\bRun .*\?.* \[(y/N|Y/n)\]: $")
BAR = "━"
ROWS, COLUMNS = 50, 160


class Deploy(NamedTuple):
    """How the command ended."""

    status: int
    seconds: float
    offer_s: float | None  # when it offered another command


def deploy(name: str, folder: Path, variables: Mapping[str, str], transcript: TextIO, limit_s: float) -> Deploy:
    """Other questions get their default answer. After `limit_s`, the command is killed."""
    began, offer_s, line = time.monotonic(), None, b""
    master, slave = os.openpty()
    termios.tcsetwinsize(slave, (ROWS, COLUMNS))
    with open(slave, "rb"):
        words, variables = [*IDUNNO, "deploy", name, "."], terminal_environment(variables)
        command = subprocess.Popen(words, cwd=folder, env=variables, preexec_fn=lambda: os.login_tty(slave))
    with open(master, "rb"), command:
        try:
            for piece in output_of(master, began + limit_s):
                *complete, line = (line + piece).split(b"\n")
                for one in complete:
                    record(transcript, time.monotonic() - began, one)
                text = line.decode(errors="replace")
                if offer_s is None and OFFER.search(text):
                    offer_s = time.monotonic() - began
                    os.write(master, b"y\n")
                elif QUESTION.search(text):
                    os.write(master, b"\n")
        except TimeoutError:
            line += f" (killed after {limit_s:g} s)".encode()
            os.killpg(command.pid, signal.SIGKILL)
        record(transcript, time.monotonic() - began, line)
        return Deploy(command.wait(), time.monotonic() - began, offer_s)


def output_of(terminal: int, end_s: float) -> Iterator[bytes]:
    """Its pieces, until no process has the terminal open. Raises TimeoutError."""
    while (left_s := end_s - time.monotonic()) > 0 and select.select([terminal], [], [], left_s)[0]:
        try:
            yield os.read(terminal, 65536)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            return
    raise TimeoutError


def record(transcript: TextIO, seconds: float, line: bytes) -> None:
    """Progress bars are left out, since they are redrawn ten times a second."""
    if BAR not in (text := screen_of(line.decode(errors="replace"))):
        print(f"{seconds:7.1f}  {text}", file=transcript, flush=True)
