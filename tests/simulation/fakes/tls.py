# What stands for TLS on a simulated stream: a handshake of its lengths,
# then bytes as they are.
#
# Rule 1: as in TLS 1.3 the caller has shaken hands with the answer to its hello, the server with
#         what the caller says then.
# Rule 2: who is at the other end is told by `ssl_object`, from the machine that the stream leads
#         to.
from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from tests.simulation.fakes.loop import SimLoop
    from tests.simulation.fakes.network import Stream

HELLO_BYTES: Final = 300
ANSWER_BYTES: Final = 1_200  # with the server's certificate
FINISHED_BYTES: Final = 900  # with the caller's


class Certificate:
    """What TLS would tell of the other side; a newcomer shows no certificate."""

    def __init__(self, certificate: bytes | None) -> None:
        self._certificate = certificate

    def getpeercert(self, binary_form: bool = False) -> bytes | None:
        return self._certificate


class Handshake:
    """The protocol of a stream, between it and the protocol `app`, as asyncio's SSLProtocol."""

    def __init__(self, loop: SimLoop, app: Any, *, server: bool, timeout_s: float) -> None:
        self.app = app
        self._loop, self._server, self._timeout_s = loop, server, timeout_s
        self._stream: Stream
        self._timer: asyncio.TimerHandle
        self._done: asyncio.Future[Secured] = loop.create_future()
        self._awaited = [HELLO_BYTES, FINISHED_BYTES] if server else [ANSWER_BYTES]
        self._answers = [ANSWER_BYTES, 0] if server else [FINISHED_BYTES]
        self._room = memoryview(bytearray(max(HELLO_BYTES, ANSWER_BYTES, FINISHED_BYTES)))
        self._have = 0

    async def secured(self) -> Secured:
        """The caller's transport, once both sides have shaken hands."""
        try:
            return await self._done
        except BaseException:
            self._stream.abort()
            raise

    def connection_made(self, stream: Stream) -> None:
        self._stream = stream
        self._timer = self._loop.call_later(self._timeout_s, self._expire)
        if not self._server:
            stream.write(bytes(HELLO_BYTES))

    def get_buffer(self, sizehint: int) -> Any:
        return self._room[self._have : self._awaited[0]] if self._awaited else self.app.get_buffer(sizehint)

    def buffer_updated(self, nbytes: int) -> None:
        if not self._awaited:
            self.app.buffer_updated(nbytes)
            return
        self._have += nbytes
        if self._have == self._awaited[0]:
            del self._awaited[0]
            self._have = 0
            self._stream.write(bytes(self._answers.pop(0)))
            if not self._awaited:
                self._timer.cancel()
                self._done.set_result(Secured(self._stream))
                self.app.connection_made(self._done.result())

    def pause_writing(self) -> None:
        self.app.pause_writing()

    def resume_writing(self) -> None:
        self.app.resume_writing()

    def eof_received(self) -> bool:
        return False

    def connection_lost(self, error: Exception | None) -> None:
        if not self._awaited:
            self.app.connection_lost(error)
        else:
            self._fail(error or ConnectionResetError("connection reset during the handshake"))

    def _expire(self) -> None:
        self._fail(ConnectionAbortedError("the handshake took too long"))
        self._stream.abort()

    def _fail(self, error: Exception) -> None:
        self._timer.cancel()
        if not self._server and not self._done.done():
            self._done.set_exception(error)


class Secured:
    """The transport that the protocol is given: the stream, telling who is at its other end."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == "ssl_object":
            return Certificate(self._stream.certificate)
        return self._stream.get_extra_info(name, default)
