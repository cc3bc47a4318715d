"""What all HTTP/2 connections share: frames, flow control, and their end.

Rule 1: the streams that have data take turns, one frame at a time.
Rule 2: a connection ends gracefully (RFC 9113, 6.8). A first GOAWAY tells the client to start no
        more streams. A round trip later, a second one names the last stream that is served, so the
        client knows that all later ones are safe to repeat.
Rule 3: h2 has read a whole batch of frames before its events are handled, and accepts no response
        on a stream that has ended meanwhile. So resets are handled first.
Rule 4: a client sends frames while it reads, which fails once the socket is closed, even if its
        kernel has all bytes. So the close waits for its answer to a ping behind the last response.
"""

from __future__ import annotations

import asyncio
import struct
from typing import Any, Final, Literal, Protocol, cast

import h2.errors
import h2.events
import h2.exceptions

from idunno.base.sockets.delivery import Delivery, keep_alive, limit_queue
from idunno.gateway.http import config
from idunno.gateway.http.output import Output
from idunno.gateway.http.site import Site
from idunno.gateway.http2.frames import CREDIT_PER_S, RESPONSE_CREDIT, Frames

WINDOW_BYTES: Final = 1024 * 1024
"""The flow-control window. With HTTP/2's default of 64 KB, an image would take ten round trips."""
FRAME_BYTES: Final = 16 * 1024
QUEUE_BYTES: Final = 256 * 1024
"""What may wait in the kernel, where a download would delay all other streams."""
CONTROL_BYTES_MAX: Final = 256 * 1024
"""Heads and acknowledgements do not wait for room. With so many unsent, nothing more is read."""
LAST_STREAM: Final = 2**31 - 1
_GOAWAY: Final = struct.Struct(">2xBB5xI4x")
"""A frame without an error: its length, type and last stream."""
_GOAWAY_PING: Final = b"goaway\0\0"
_LAST_PING: Final = b"last\0\0\0\0"


class Stream(Protocol):
    number: int
    unsent: memoryview


class Http2Connection[S: Stream](asyncio.Protocol):
    """A subclass makes the streams, and handles their events."""

    def __init__(self, site: Site, streams_max: int) -> None:
        self.site, self.h2 = site, Frames(streams_max)
        self.transport, self.output = cast(asyncio.Transport, None), cast(Output, None)  # until connection_made
        self.streams: dict[int, S] = {}
        self.moved_at = site.now  # when data of any stream last got further
        self._ready: dict[S, None] = {}  # those with something to send, in their turns
        self._blocked: dict[S, None] = {}  # those that wait for the client's window
        self._is_sending = False
        self._control_bytes = 0  # written since the output became full
        self._is_reading = True
        self._data_bytes = 0  # sent so far
        self._idle_since = self._phase_since = self._checked_at = site.now
        self._phase: Literal["open", "warned", "draining", "drained", "closed"] = "open"  # rules 2 and 4

    # -- what a subclass implements ----------------------------------------------------------------

    def _on_request(self, event: Any) -> None:
        """Add a stream to `streams`."""
        raise NotImplementedError

    def _acknowledge(self, event: Any) -> None:
        """Return the windows for received data. Its stream may have ended."""
        raise NotImplementedError

    def _on_data(self, stream: S, data: bytes) -> None:
        raise NotImplementedError

    def _on_end(self, stream: S) -> None:
        """The request is complete."""
        raise NotImplementedError

    def _on_sent(self, stream: S) -> None:
        """Nothing is unsent."""
        raise NotImplementedError

    def _on_closed(self, stream: S) -> None:
        raise NotImplementedError

    def _check_stream(self, stream: S) -> None:
        """Enforce its deadlines."""
        raise NotImplementedError

    def _on_draining(self) -> None:
        """No more streams are taken. End those that would never end."""

    def forgive_reset(self) -> None:
        """A stream that was cancelled for a good reason counts as if it had got a response."""
        self.h2.earn(RESPONSE_CREDIT)

    # -- called by the transport -------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        site, self.transport = self.site, cast(asyncio.Transport, transport)
        self.output = Output(self.transport, site, Delivery(self.transport, site.now))
        site.connections.add(self)
        if len(site.connections) > site.connections_max:
            self.abort()
            return
        keep_alive(transport)
        limit_queue(transport, QUEUE_BYTES)
        self.h2.initiate_connection()
        self.h2.increment_flow_control_window(WINDOW_BYTES)
        if site.is_stopping:
            self.shut_down()
        self.flush()

    def connection_lost(self, error: Exception | None) -> None:
        self._phase = "closed"
        self.site.remove(self)
        self.output.release()
        self.close_streams(*self.streams.values())

    def data_received(self, data: bytes) -> None:
        if self._phase == "closed":
            return
        try:
            events: list[Any] = self.h2.receive_data(data)
        except h2.exceptions.ProtocolError:  # h2 has written the reason for the client
            self._close()
            return
        if any(isinstance(event, h2.events.ConnectionTerminated) and event.error_code for event in events):
            self._close()
            return
        reset = {event.stream_id for event in events if isinstance(event, h2.events.StreamReset)}
        self._is_sending = True  # once for all events
        self.close_streams(*(self.streams[number] for number in reset & self.streams.keys()))
        for event in events:
            if getattr(event, "stream_id", 0) not in reset:
                self._handle_event(event)
            if isinstance(event, h2.events.DataReceived):
                self._acknowledge(event)
        # Only now: h2 counts all streams in `data` as received, so all must be served.
        if self._phase == "warned" and _has_answer(events, _GOAWAY_PING):
            self._drain()
        elif self._phase == "drained" and _has_answer(events, _LAST_PING):
            self._close(config.LINGER_S)
        self._is_sending = False
        self._send_ready()
        if self._is_reading and self._control_bytes > CONTROL_BYTES_MAX:
            self._is_reading = False
            self.transport.pause_reading()

    def pause_writing(self) -> None:
        self.output.on_pause()

    def resume_writing(self) -> None:
        self.output.on_resume()
        if self.output.is_full:
            return
        if not self._is_reading:
            self._is_reading = True
            self.transport.resume_reading()
        self._control_bytes = 0
        self._send_ready()

    # -- called by the server ----------------------------------------------------------------------

    def shut_down(self) -> None:
        """Serve the streams that the client has started, then close."""
        if self._phase == "open" and not self.transport.is_closing():
            self._go_away("warned", LAST_STREAM)
            self.h2.ping(_GOAWAY_PING)
            self.flush()

    def abort(self) -> None:
        self.output.drop()

    @property
    def is_transferring(self) -> bool:
        return self.output.is_sending or bool(self._ready or self._blocked)

    def check_timeouts(self) -> None:
        now, output = self.site.now, self.output
        self.h2.earn((now - self._checked_at) * CREDIT_PER_S)
        self._checked_at = now
        output.check(is_due=False)
        if output.is_sending:
            self.moved_at = max(self.moved_at, output.delivery.since)
        for stream in list(self.streams.values()):
            if stream.number in self.streams:
                self._check_stream(stream)
        if self._phase == "warned" and now - self._phase_since > config.LINGER_S:
            self._drain()
        idle_s = 0.0 if self.streams else now - max(self._idle_since, self.moved_at)
        may_be_reading = self._data_bytes > FRAME_BYTES  # an idle client may answer no ping
        if self._phase == "drained" and idle_s > (config.PAUSE_S if may_be_reading else config.LINGER_S):
            self._close(config.LINGER_S)
        elif idle_s > config.IDLE_S:
            self.shut_down()

    # -- called for the streams --------------------------------------------------------------------

    def send(self, stream: S) -> None:
        """Send what is unsent, as the client has room."""
        if stream not in self._blocked:
            self._ready[stream] = None
        self._send_ready()

    def close_streams(self, *streams: S) -> None:
        """All are gone before the first is told, since the end of one may wake another."""
        for stream in streams:
            del self.streams[stream.number]
            self._ready.pop(stream, None)
            self._blocked.pop(stream, None)
            self._idle_since = self.site.now
        for stream in streams:
            self._on_closed(stream)

    def flush(self) -> None:
        if self._phase == "closed":
            return
        if self._phase == "draining" and not self.streams:
            self._phase = "drained"
            self.h2.ping(_LAST_PING)
        self._write(self.h2.data_to_send())

    # -- inside ------------------------------------------------------------------------------------

    def _handle_event(self, event: Any) -> None:
        if isinstance(event, h2.events.WindowUpdated | h2.events.RemoteSettingsChanged):
            self._ready |= self._blocked
            self._blocked.clear()
        elif isinstance(event, h2.events.ConnectionTerminated):
            self.shut_down()
        elif isinstance(event, h2.events.RequestReceived) and self._phase in ("open", "warned"):
            self._on_request(event)
        elif isinstance(event, h2.events.RequestReceived):
            self.h2.reset_stream(event.stream_id, h2.errors.ErrorCodes.REFUSED_STREAM)
        elif isinstance(event, h2.events.DataReceived) and event.stream_id in self.streams:
            self._on_data(self.streams[event.stream_id], event.data)
        elif isinstance(event, h2.events.StreamEnded) and event.stream_id in self.streams:
            self._on_end(self.streams[event.stream_id])

    def _send_ready(self) -> None:
        if self._is_sending:  # a stream that has got room writes more
            return
        self._is_sending = True
        while self._ready and not self.output.is_full and not self.transport.is_closing():
            stream = next(iter(self._ready))
            del self._ready[stream]
            self._send_frame(stream)
        self._is_sending = False
        self.flush()

    def _send_frame(self, stream: S) -> None:
        if stream.unsent:
            if (room := min(self.h2.local_flow_control_window(stream.number), FRAME_BYTES)) <= 0:
                self._blocked[stream] = None
                return
            self.h2.send_data(stream.number, data := bytes(stream.unsent[:room]))
            self._data_bytes += len(data)
            stream.unsent, self.moved_at = stream.unsent[room:], self.site.now
        self.h2.earn(RESPONSE_CREDIT)
        if stream.unsent:
            self._ready[stream] = None
        else:
            stream.unsent = memoryview(b"")  # an empty slice keeps all its bytes
            self._on_sent(stream)
        self._write(self.h2.data_to_send())  # with the stream's end, if that has followed

    def _write(self, data: bytes) -> None:
        if data:
            self._control_bytes += len(data) * self.output.is_full
            self.output.write(data)

    def _go_away(self, phase: Literal["warned", "draining"], last_stream: int) -> None:
        self._phase, self._phase_since = phase, self.site.now
        self._write(self.h2.data_to_send() + _GOAWAY.pack(8, 7, last_stream))

    def _drain(self) -> None:
        self._go_away("draining", self.h2.highest_inbound_stream_id)
        self._on_draining()
        self.flush()

    def _close(self, linger_s: float | None = None) -> None:
        self._phase = "closed"
        self.close_streams(*self.streams.values())
        self._write(self.h2.data_to_send())
        self.output.close(linger_s)


def _has_answer(events: list[Any], ping: bytes) -> bool:
    return any(isinstance(event, h2.events.PingAckReceived) and event.ping_data == ping for event in events)
