"""The two ways to observe and reach the server of a started container."""

from __future__ import annotations

import asyncio
import os
import re
import socket
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from idunno.base.errors import ModelFailed
from idunno.client.connection.base import Deadline
from idunno.client.containers.engine import QUERY_S
from idunno.client.containers.processes import piped_command, run_command
from idunno.client.fetching.start import STEP_S

type Address = tuple[str, int]
type Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]
LOOPBACK: Final = "127.0.0.1"
_RECENT_PYTHON: Final = re.compile(r".*/python3\.([7-9]|\d\d)/os\.pyc?")


class Observed(msgspec.Struct, frozen=True):
    """What a container does now."""

    listening: list[Address]
    activity: int  # about the bytes that it has moved
    may_download: bool = False  # it has a connection, and a file open for writing


@dataclass(frozen=True, slots=True)
class FromInside:
    """Uses the image's Python, so the container publishes no port."""

    engine: str
    container: str
    python: str
    network: str  # its mode

    async def observe(self) -> Observed:
        """Raises ModelFailed."""
        outcome = await run_command(self._words("report", self.network), Deadline(None, QUERY_S))
        for line in outcome.lines:
            with suppress(msgspec.MsgspecError):  # a warning of the engine
                return msgspec.json.decode(line, type=Observed)
        raise ModelFailed(f"{self.python} does not run in the container: check the image\n\n{outcome.indented}")

    @asynccontextmanager
    async def connect(self, address: Address) -> AsyncIterator[Streams]:
        async with piped_command(self._words("relay", *map(str, address))) as streams:
            yield streams

    async def run_python(self, code: str, on_line: Callable[[str], None]) -> str:
        outcome = await run_command(self._words("run", code), Deadline(None, STEP_S), on_line)
        errors = [line for line in outcome.lines if re.match(r"[\w.]+(Error|Exception)\b", line)]
        return "" if outcome.succeeded else (errors or outcome.lines or ["it was killed"])[-1]

    def _words(self, *arguments: str) -> list[str]:
        program = Path(__file__).with_name("inside.py").read_text()
        return [self.engine, "exec", "--interactive", self.container, self.python, "-ISBc", program, *arguments]


@dataclass(frozen=True, slots=True)
class FromOutside:
    """For an image without Python. Its ports are on this machine, and were free before it ran."""

    engine: str
    container: str
    ports: Sequence[int]

    async def observe(self) -> Observed:
        words = [self.engine, "container", "inspect", "--size", "--format", "{{json .SizeRw}}", self.container]
        outcome = await run_command(words, Deadline(None, QUERY_S))
        size = sum(int(line) for line in outcome.lines if line.isdecimal())
        listening = []
        for port in self.ports:
            with suppress(OSError):
                async with self.connect((LOOPBACK, port)):
                    listening.append((LOOPBACK, port))
        return Observed(listening, size)

    @asynccontextmanager
    async def connect(self, address: Address) -> AsyncIterator[Streams]:
        reader, writer = await asyncio.wait_for(asyncio.open_connection(*address), QUERY_S)
        with closing(writer):
            yield reader, writer

    async def run_python(self, code: str, on_line: Callable[[str], None]) -> str:
        return "the image has no Python 3.7 or later"


def python_among(files: Collection[str], search_path: str) -> str:
    """An image's interpreter that can run inside.py, or ""."""
    if not any(map(_RECENT_PYTHON.fullmatch, files)):
        return ""
    found = sorted(f"/{path}" for path in files if re.search(r"(^|/)bin/python3(\.\d+)?$", path))
    on_path = [path for folder in search_path.split(":") for path in found if path.startswith(f"{folder}/")]
    return next(iter(on_path or found), "")


def bound_port(port: int = 0) -> int:
    """That port of this machine, or with 0 any, if a server could listen there. Raises OSError."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, os.name == "posix")
        probe.bind((LOOPBACK, port))
        return int(probe.getsockname()[1])
