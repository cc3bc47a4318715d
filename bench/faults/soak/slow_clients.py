"""Slow uploads and slow downloads through a gateway, which are compared byte for byte."""

from __future__ import annotations

import random
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

import requests

from bench.faults.soak.clients import Excused
from bench.faults.soak.hosts import Host
from bench.faults.soak.journal import Violation, expect
from bench.faults.soak.loads import Load
from bench.faults.soak.volumes import RECOVERY_S
from tests.containers.engine import write_files

APP: Final = """import random

from fastapi import FastAPI, Request, Response
from fastapi.responses import StreamingResponse

PIECE = 100_000
app = FastAPI()


@app.get("/download")
def download(seed: int, size: int, chunked: bool):
    content = random.Random(seed).randbytes(size)
    pieces = (content[at : at + PIECE] for at in range(0, size, PIECE))
    return StreamingResponse(pieces) if chunked else Response(content)


@app.post("/echo")
async def echo(request: Request):
    return Response(await request.body())
"""
SIZES: Final = (50_000, 3_000_000, 12_000_000)
"""The last is more than a gateway takes from an app at once."""
PIECES: Final = 50
PIECE_S: Final = 0.15
"""So a transfer takes at least 7.5 s, and most fit between two faults."""


@dataclass(frozen=True)
class Transfer:
    """The content of one request or response, and its framing."""

    seed: int
    size: int
    is_chunked: bool

    def content(self) -> bytes:
        return random.Random(self.seed).randbytes(self.size)

    def __len__(self) -> int:
        """`requests` sends it as the Content-Length."""
        return self.size

    def __iter__(self) -> Iterator[bytes]:
        """The content, slowly."""
        content, piece_bytes = self.content(), self.size // PIECES
        for at in range(0, self.size, piece_bytes):
            time.sleep(PIECE_S)
            yield content[at : at + piece_bytes]


class SlowClient(Load):
    """A transfer may break off only during a fault, and only with an error. No byte may differ."""

    def send(self, host: Host, transfer: Transfer) -> Iterator[bytes]:
        """The response's body, which must be the transfer's content."""
        raise NotImplementedError

    def step(self, turn: int) -> None:
        transfer = Transfer(seed=turn, size=SIZES[turn % len(SIZES)], is_chunked=bool(turn % 2))
        host, began, received = self.clients.healthy_host(), time.monotonic(), bytearray()
        try:
            for piece in self.send(host, transfer):
                received += piece
        except requests.RequestException as error:
            expect(transfer.content().startswith(received), True, transfer=transfer, received=len(received))
            details = {"node": host.name, "transfer": transfer, "received": len(received), "error": repr(error)}
            if self.journal.was_calm(began - RECOVERY_S):
                raise Violation("FAILED", **details) from None
            self.journal.note(f"{self.name}: broken off during a fault", **details)
            raise Excused from None
        expect(received == transfer.content(), True, transfer=transfer, received=len(received))

    def finish(self) -> None:
        """No fault excuses these, which have each size and both framings."""
        for turn in range(len(SIZES)):
            self.step(turn)


class SlowDownloads(SlowClient):
    """It also deploys the app."""

    def set_up(self) -> None:
        project = write_files(self.inputs.folder / "files", {"main.py": APP, "requirements.txt": "fastapi\n"})
        self.clients.command("deploy", "files", project, "--web", "main:app")

    def send(self, host: Host, transfer: Transfer) -> Iterator[bytes]:
        query = {"seed": transfer.seed, "size": transfer.size, "chunked": transfer.is_chunked}
        with self.clients.send(host, "GET", "/web/files/download", params=query, stream=True) as response:
            response.raise_for_status()
            began, received_bytes = time.monotonic(), 0
            for piece in response.iter_content(transfer.size // PIECES):
                yield piece
                received_bytes += len(piece)
                due = began + PIECES * PIECE_S * received_bytes / transfer.size
                time.sleep(max(0, due - time.monotonic()))


class SlowUploads(SlowClient):
    """The app returns what it has got."""

    def send(self, host: Host, transfer: Transfer) -> Iterator[bytes]:
        body = iter(transfer) if transfer.is_chunked else transfer
        response = self.clients.send(host, "POST", "/web/files/echo", data=body)
        response.raise_for_status()
        yield response.content
