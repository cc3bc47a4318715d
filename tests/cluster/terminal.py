# Runs `idunno` on a pseudo-terminal, and shows what a user would see.
#
# Each command is forked from one process that has imported the command line. Hundreds of new
# interpreters would take minutes.
from __future__ import annotations

import contextlib
import errno
import importlib
import json
import os
import re
import select
import signal
import socket
import subprocess
import sys
import termios
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

TIMEOUT_S = 60.0
PRELOADED = (
    "idunno.cli.common.bar",
    "idunno.cli.root",
    "idunno.cli.common.shell",
    "idunno.cli.commands.top_loop",
    "idunno.client.api",
    "idunno.client.connection.dial",
    "idunno.client.deploy.steps",
    "idunno.node.admin.init_and_join",
    "idunno.node.admin.restore",
    "idunno.node.admin.up_and_down",
    "idunno.sdfs.client.file_client",
    "prompt_toolkit",
)
_CONTROL = re.compile(r"\x1b\[(\??[0-9;]*) ?([A-Za-z])|([\r\n\b])|([^\x1b\r\n\b]+)")


def screen_of(output: str) -> str:
    """The text that stays after the cursor movements and erasures in `output`. Long lines are not
    wrapped."""
    lines, row, column = [""], 0, 0
    for number, command, control, text in _CONTROL.findall(output):
        count = int(number) if number.isdigit() else 1
        if text:
            lines[row] = lines[row][:column].ljust(column) + text + lines[row][column + len(text) :]
            column += len(text)
        row = max(0, row + {"\n": 1, "A": -count, "B": count}.get(control or command, 0))
        column = max(0, column + {"\r": -column, "\b": -1, "C": count, "D": -count}.get(control or command, 0))
        lines += [""] * (row + 1 - len(lines))
        if command in ("J", "K"):
            lines[row] = "" if number == "2" else lines[row][:column]
        if command == "J":
            del lines[row + 1 :]
        if command == "H":
            row = column = 0
    return "\n".join(line.rstrip() for line in lines).strip("\n")


class Process:
    """A command whose controlling terminal and three standard streams are one pseudo-terminal."""

    def __init__(self, pid: int, master: int, server: socket.socket) -> None:
        self.pid, self._master, self._server, self._output = pid, master, server, b""
        self.status: int | None = None

    @property
    def screen(self) -> str:
        return screen_of(self._output.decode(errors="replace"))

    def type(self, keys: str) -> None:
        if "\x03" in keys:
            self._wait_until_blocked()
        os.write(self._master, keys.encode())

    def expect(self, pattern: str, timeout_s: float = TIMEOUT_S) -> None:
        end_s = time.monotonic() + timeout_s
        while not re.search(pattern, self.screen):
            assert self._read(end_s), f"it ended without showing {pattern!r}:\n{self.screen}"

    def wait(self) -> int:
        end_s = time.monotonic() + TIMEOUT_S
        while self._read(end_s):
            pass
        self._server.send(json.dumps(self.pid).encode())
        self.status = int(self._server.recv(100))
        return self.status

    def _wait_until_blocked(self) -> None:
        """Python misses a signal that arrives after it has printed a prompt and before it reads."""
        end_s, stat = time.monotonic() + TIMEOUT_S, Path(f"/proc/{self.pid}/stat")
        while stat.exists() and stat.read_text().rpartition(")")[2].split()[0] in "RD":
            assert time.monotonic() < end_s, f"it never waits:\n{self.screen}"
            time.sleep(0.005)

    def _read(self, end_s: float) -> bool:
        """False when no process has the terminal open any more."""
        left_s = end_s - time.monotonic()
        is_ready = left_s > 0 and select.select([self._master], [], [], left_s)[0]
        assert is_ready, f"timeout:\n{self.screen}"
        try:
            self._output += (piece := os.read(self._master, 65536))
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            return False
        return bool(piece)


def terminal_environment(environment: Mapping[str, str]) -> dict[str, str]:
    # These would override the terminal's own size and abilities.
    overrides = ("COLUMNS", "LINES", "NO_COLOR", "FORCE_COLOR", "TTY_COMPATIBLE", "TTY_INTERACTIVE")
    variables = {name: value for name, value in environment.items() if name not in overrides}
    return variables | {"TERM": "xterm", "LC_ALL": "C.UTF-8", "PROMPT_TOOLKIT_NO_CPR": "1", "PAGER": "cat"}


class Terminals:
    """Starts commands in `folder`. Use as a context manager."""

    def __init__(self, folder: Path, environment: Mapping[str, str]) -> None:
        variables = terminal_environment(environment)
        self._server, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._server.settimeout(TIMEOUT_S)
        with theirs:
            self._process = subprocess.Popen([sys.executable, "-P", __file__], stdin=theirs, cwd=folder, env=variables)

    def __enter__(self) -> Terminals:
        return self

    def __exit__(self, *_: object) -> None:
        self._server.close()
        self._process.kill()
        self._process.wait(TIMEOUT_S)

    @contextlib.contextmanager
    def start(self, words: Sequence[str], columns: int) -> Iterator[Process]:
        master, slave = os.openpty()
        with open(master, "rb"):
            with open(slave, "rb"):
                termios.tcsetwinsize(slave, (50, columns))
                socket.send_fds(self._server, [json.dumps(words).encode()], [slave])
            process = Process(int(self._server.recv(100)), master, self._server)
            try:
                yield process
            finally:
                if process.status is None:
                    os.killpg(process.pid, signal.SIGKILL)


def _serve() -> None:
    """A request with a terminal starts a command; one without waits for a process. Returns only in
    the process of a command."""
    with socket.socket(fileno=os.dup(0)) as test:
        while True:
            message, terminals, *_ = socket.recv_fds(test, 65536, 1)
            if not message:
                sys.exit()
            if not terminals:
                test.send(b"%d" % os.waitstatus_to_exitcode(os.waitpid(json.loads(message), 0)[1]))
            elif pid := os.fork():
                os.close(terminals[0])
                test.send(b"%d" % pid)
            else:
                os.login_tty(terminals[0])
                sys.argv[1:] = json.loads(message)
                return


if __name__ == "__main__":
    import gc

    from idunno.cli.main import main

    for module in PRELOADED:
        importlib.import_module(module)
    sys.modules["idunno.node.admin.up_and_down"].WARM_NODES_MAX = 0  # as in the harness
    gc.freeze()
    _serve()
    sys.stdin, sys.stdout, sys.stderr = (open(n, "w" if n else "r", 1, closefd=False) for n in range(3))  # noqa: SIM115
    try:
        main()
    except SystemExit as end:  # main has flushed the output; to tear down the modules would double the time
        os._exit(end.code)
