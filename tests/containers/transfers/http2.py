"""A blocking client for one request of HTTP/2, with the interface of Http1."""

from collections import deque

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import ProtocolError
from h2.settings import SettingCodes

from tests.containers.transfers.http1 import READ_BYTES

STREAM = 1
WIDE_BYTES = 16 * 1024 * 1024


class _Connection(H2Connection):
    """After an orderly GOAWAY it finishes its stream, as browsers do. h2 itself does not."""

    def _receive_goaway_frame(self, frame):
        if frame.error_code == 0 and frame.last_stream_id >= STREAM:
            return [], []
        return super()._receive_goaway_frame(frame)


class Http2:
    """It reads its socket, and gives credit, only as its caller reads."""

    def __init__(self, sock, host, *, is_wide):
        self.sock, self._host = sock, host
        self._status, self._data, self._has_ended = None, deque(), False
        self._h2 = _Connection(H2Configuration(client_side=True))
        self._h2.initiate_connection()
        if is_wide:
            self._h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: WIDE_BYTES})
            self._h2.increment_flow_control_window(WIDE_BYTES)
        self._has_body = False

    def begin(self, method, path, headers, length):
        if self.sock.selected_alpn_protocol() != "h2":
            raise ValueError("the server does not offer HTTP/2")
        self._has_body = length != 0
        head = {":method": method, ":scheme": "https", ":authority": self._host, ":path": path, **headers}
        if length:
            head["content-length"] = str(length)
        self._h2.send_headers(STREAM, list(head.items()), end_stream=not self._has_body)
        self._flush()

    def send(self, data):
        while data and self._status is None:
            room = min(self._h2.local_flow_control_window(STREAM), self._h2.max_outbound_frame_size)
            if room > 0:
                self._h2.send_data(STREAM, data[:room])
                data = data[room:]
                self._flush()
            else:
                self._receive()

    def end(self):
        if self._has_body and self._status is None:
            self._h2.end_stream(STREAM)
            self._flush()

    def status(self):
        while self._status is None:
            self._receive()
        return self._status

    def read(self):
        while not self._data and not self._has_ended:
            self._receive()
        if not self._data:
            return b""
        event = self._data.popleft()
        if not self._has_ended:
            self._h2.acknowledge_received_data(event.flow_controlled_length, STREAM)
        return event.data

    def close(self):
        self.sock.close()

    def _receive(self):
        self._flush()
        if not (data := self.sock.recv(READ_BYTES)):
            raise ConnectionError("closed before the end of the stream")
        try:
            received = self._h2.receive_data(data)
        except ProtocolError as error:  # such as a body that is shorter than its length
            raise ConnectionError(repr(error)) from error
        for event in received:
            match event:
                case events.ResponseReceived():
                    self._status = int(dict(event.headers)[b":status"])
                case events.DataReceived() if event.data:
                    self._data.append(event)
                case events.StreamEnded():
                    self._has_ended = True
                case events.StreamReset() | events.ConnectionTerminated() if not self._has_ended:
                    raise ConnectionError(repr(event))

    def _flush(self):
        if data := self._h2.data_to_send():
            self.sock.sendall(data)
