"""What the client of each cell does, and how it judges the outcome."""

import fcntl
import json
import socket
import struct
import termios
import time
import zlib
from collections.abc import Callable
from contextlib import closing, contextmanager, nullcontext
from typing import NamedTuple
from urllib.parse import urlencode

from tests.containers.transfers.bodies import digest, events, pieces, texts
from tests.containers.transfers.http1 import BINARY, close_frame, frame, messages

STORED_SEED = 0
"""Of the file and the job's result, which all their cells download."""
ENDLESS_BYTES = 10**12
LEAD_BYTES = {"container-unbuffered": 4_500_000, "files": 1_100_000}
"""These uploads begin with so much at full speed, since a smaller body would be buffered."""
LAST_PAUSE_BYTES = 200_000
"""So much is left at the second pause, so the server may have written all."""
HELD_BYTES_PER_S = 50_000
FRESH_S, CONNECTS_MAX = 1.0, 5
FORM = {"content-type": "multipart/form-data; boundary=b0und"}
JSON = {"content-type": "application/json"}
UPGRADE = {
    "connection": "Upgrade",
    "upgrade": "websocket",
    "sec-websocket-version": "13",
    "sec-websocket-key": "dGhlIHNhbXBsZSBub25jZQ==",
}


class Scale(NamedTuple):
    """The sizes and times of a run."""

    download_bytes: int
    upload_bytes: int
    slow_upload_bytes: int
    spanning_bytes: int
    buffer_bytes: int
    """Of a client's socket, in each direction."""
    slow_s: float
    closing_s: float
    spanning_s: float
    """How long a download goes on after the deploy, or after the signal to stop."""
    pause_s: float
    patience_s: float
    """The longest wait for anything, also for the app to notice that its client has vanished."""


class Way(NamedTuple):
    """How a client reaches its target."""

    connect: Callable
    connect_aside: Callable
    """For questions about the transfer."""
    prefix: str
    """Of the target's paths. For the stored file and result, the whole path."""
    headers: dict
    losing_packets: Callable | None = None
    """Makes a context in which the client's packets are dropped."""
    is_held: Callable = lambda: False
    """Asked after each piece. While it is true, the download only trickles."""


class Fault(Exception):
    """A transfer has ended in the wrong way."""


def small_socket(sock, scale):
    """Give it the packets and the window of an ordinary network."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, scale.buffer_bytes)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, scale.buffer_bytes)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.settimeout(scale.patience_s)
    return sock


def fresh(connect):
    """A new connection. On a busy machine, this thread may have left one idle for too long."""
    for _ in range(CONNECTS_MAX - 1):
        began = time.monotonic()
        client = connect()
        if time.monotonic() - began < FRESH_S:
            return client
        client.close()
    return connect()


def ask(way, path, body=b"", headers=JSON):
    """The body of the response to a fast request."""
    with closing(fresh(way.connect_aside)) as client:
        client.begin("POST" if body else "GET", path, way.headers | headers, len(body))
        client.send(body)
        status, content = client.status(), b"".join(iter(client.read, b""))
    if status not in (200, 202):
        raise Fault(f"status {status} for {path}: {content[:200]}")
    return content


def awaited(look, what, within_s):
    """The first value of `look` that is not None."""
    began = time.monotonic()
    while (found := look()) is None:
        if (waited_s := time.monotonic() - began) > within_s:
            raise Fault(f"still waiting for {what}")
        time.sleep(min(2.0, 0.2 + waited_s / 10))
    return found


def form_of(name, content):
    head = b'--b0und\r\ncontent-disposition: form-data; name="%b"%b\r\n\r\n'
    file = head % (b"file", b'; filename="%b"' % name.encode())
    return head % (b"purpose", b"") + b"batch\r\n" + file + content + b"\r\n--b0und--\r\n"


def lines_of(seed, size):
    return "\n".join(texts(seed, size)).encode()


class Transfer:
    """One run of a cell."""

    def __init__(self, cell, way, scale):
        self.cell, self.way, self.scale = cell, way, scale
        self.seed = zlib.crc32(str(cell).encode())
        """It also names the transfer in the target's notes."""
        self.client, self.moved_bytes = None, 0

    def fault(self):
        """What went wrong, or "" if the cell passes."""
        began = time.monotonic()
        try:
            self._run()
        except (Fault, OSError, ValueError) as error:
            return f"after {time.monotonic() - began:.1f} s and {self.moved_bytes:,} bytes: {error!r}"
        finally:
            if self.client:
                self.client.close()
        return ""

    def _run(self):
        cell = self.cell
        if cell.client == "vanished":
            is_upload = cell.direction == "upload" and cell.target != "websocket"
            return self._vanish_in_upload() if is_upload else self._vanish_in_stream()
        if cell.is_broken:
            return self._download_broken()
        if cell.target == "websocket":
            return self._send_messages() if cell.direction == "upload" else self._receive_messages()
        return self._upload() if cell.direction == "upload" else self._download()

    def _download(self):
        is_spanning = self.cell.client in ("deploy", "stop")
        size = self.scale.spanning_bytes if is_spanning else self.scale.download_bytes
        self._request_download(size)
        self._expect(200)
        body = b"".join(self._paced(iter(self.client.read, b""), size))
        match self.cell.target:
            case "model":
                found, expected = json.loads(body)["outputs"], texts(self.seed, size)
            case "results":
                found, expected = json.loads(body)["outputs"], texts(STORED_SEED, size)
            case "model-events":
                found, expected = _chunks_of(body), texts(self.seed, size)
            case "files":
                found, expected = [body], [lines_of(STORED_SEED, size)]
            case "app-events" | "container-events":
                found, expected = [body], events(self.seed, size)
            case _:
                found, expected = [body], pieces(self.seed, size)
        _compare(digest(found), expected)

    def _download_broken(self):
        self._request_download(self.scale.download_bytes, broken=1)
        with _may_be_cut():
            if (status := self.client.status()) != 502:
                digest(self._paced(iter(self.client.read, b""), self.scale.download_bytes))
                raise Fault(f"a broken response looks complete, with status {status}")

    def _upload(self):
        body, expected = self._begin_upload()
        lead = LEAD_BYTES.get(self.cell.target, 0)
        if lead:
            self.client.send(body[:lead])
        for piece in self._paced(self._cut(body[lead:]), len(body) - lead):
            self.client.send(piece)
        self.client.end()
        self._expect(200)
        response = json.loads(b"".join(iter(self.client.read, b"")))
        if self.cell.target == "files":
            response = digest([ask(self.way, f"/v1/files/{response['id']}/content")])
        _compare(response["outputs"][0] if self.cell.target == "model" else response, [expected])

    def _receive_messages(self):
        size = self.scale.download_bytes
        self._open_websocket("/ws-send", size=size)
        _compare(digest(self._paced(messages(self.client.file), size)), pieces(self.seed, size))

    def _send_messages(self):
        """The app reads slowly, so that a fast client has closed long before."""
        body = b"".join(pieces(self.seed, self._upload_bytes))
        self._open_websocket("/ws-receive", bytes_per_s=int(self.scale.upload_bytes / self.scale.spanning_s))
        for piece in self._paced(self._cut(body), len(body)):
            self.client.send(frame(BINARY, piece, is_masked=True))
        self.client.send(close_frame(is_masked=True))
        self.client.close()
        _compare(self._awaited_note(), [body])

    def _vanish_in_stream(self):
        is_quiet = self.cell.target in ("app-events", "container-events", "websocket")
        if self.cell.target != "websocket":
            self._request_download(ENDLESS_BYTES, quiet=int(is_quiet))
            self._expect(200)
            self.client.read()
        else:
            self._open_websocket("/ws-receive", bytes_per_s=ENDLESS_BYTES)
            if self.cell.direction == "upload":
                self.client.send(frame(BINARY, bytes(10_000), is_masked=True)[:5_000])
        if is_quiet and not self.way.losing_packets:  # its kernel would answer for a silent client
            self.client.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self.client.close()
        with (self.way.losing_packets or nullcontext)():
            if (note := self._awaited_note()) != "cut":
                raise Fault(f"the target has noted {note}")

    def _vanish_in_upload(self):
        body, _ = self._begin_upload()
        sent = LEAD_BYTES.get(self.cell.target, 0) + 50_000
        self.client.send(body[:sent])
        if self.way.losing_packets:
            # With lost bytes, the client's kernel would back off, and stay silent for minutes.
            awaited(lambda: _is_acknowledged(self.client.sock) or None, "the start", self.scale.patience_s)
            with self.way.losing_packets():
                time.sleep(self.scale.patience_s)
            self.client.sock.settimeout(self.scale.spanning_s)
        with _may_be_cut():
            self.client.send(body[sent : sent + 1])  # a server that has given up answers with a reset
            if (status := self.client.status()) < 400:
                raise Fault(f"status {status} for half a body")
        is_streamed = self.cell.target == "container-unbuffered"
        if (note := self._awaited_note() if is_streamed else self._note()) not in (None, "cut"):
            raise Fault(f"the target has taken half a body for the whole, and noted {note}")

    def _request_download(self, size, **more):
        target, query = self.cell.target, {"seed": self.seed, "size": size, **more}
        if self.cell.deployment == "model":
            body = json.dumps(query).encode()
            accept = {"accept": "text/event-stream"} if target == "model-events" else {}
            self._begin("POST", "", JSON | accept, len(body))
            self.client.send(body)
        elif self.cell.deployment:
            route = "/events" if target.endswith("events") or size == ENDLESS_BYTES else "/bytes"
            self._begin("GET", f"{route}?{urlencode(query)}", {}, 0)
        else:
            self._begin("GET", "", {}, 0)

    def _begin_upload(self):
        """Sends the head. Returns the body, and the content in it."""
        target = self.cell.target
        size = LEAD_BYTES.get(target, 0) + self._upload_bytes
        if target == "model":
            content = "".join(texts(self.seed, size))
            body = json.dumps({"seed": self.seed, "text": content}).encode()
            self._begin("POST", "", JSON, len(body))
        elif target == "files":
            content = lines_of(self.seed, size)
            body = form_of(str(self.seed), content)
            self._begin("POST", "", FORM, len(body))
        else:
            body = content = b"".join(pieces(self.seed, size))
            self._begin("POST", f"/digest?seed={self.seed}", {}, None if target == "container-unbuffered" else size)
        return body, content

    def _open_websocket(self, route, **query):
        self._begin("GET", f"{route}?{urlencode({'seed': self.seed, **query})}", UPGRADE, 0)
        self._expect(101)

    def _begin(self, method, path, headers, length):
        """It connects only now, since making a body can take longer than the idle time."""
        self.client = fresh(self.way.connect)
        connection = {"connection": "close"} if self.cell.client == "close" else {}
        self.client.begin(method, self.way.prefix + path, self.way.headers | headers | connection, length)

    def _expect(self, expected):
        if (status := self.client.status()) != expected:
            raise Fault(f"status {status}: {self.client.read()[:200]}")

    @property
    def _upload_bytes(self):
        return self.scale.slow_upload_bytes if self.cell.client == "slow" else self.scale.upload_bytes

    def _cut(self, body):
        step = 2_000 if self.cell.client == "slow" else 32_000
        return (body[at : at + step] for at in range(0, len(body), step))

    def _paced(self, parts, size):
        """The parts, as fast as the cell's client moves about `size` bytes."""
        scale, client = self.scale, self.cell.client
        closing_s, spanning_s = scale.closing_s, scale.spanning_s
        times_s = {
            "slow": scale.slow_s,
            "close": closing_s,
            "http10": closing_s,
            "deploy": spanning_s,
            "stop": spanning_s,
        }
        pauses_at = [1, size - LAST_PAUSE_BYTES] if client == "paused" else []
        due_s = time.monotonic()
        for part in parts:
            yield part
            self.moved_bytes += len(part)
            due_s += len(part) * (1 / HELD_BYTES_PER_S if self.way.is_held() else times_s.get(client, 0) / size)
            if pauses_at and self.moved_bytes >= pauses_at[0]:
                del pauses_at[0]
                due_s = time.monotonic() + scale.pause_s
            if (ahead_s := due_s - time.monotonic()) > 0:
                time.sleep(ahead_s)

    def _note(self):
        """What the target has noted at the end of this transfer, or None."""
        if self.cell.target == "files":
            files = json.loads(ask(self.way, "/v1/files"))["data"]
            return next((file["id"] for file in files if file["filename"] == str(self.seed)), None)
        if self.cell.deployment == "model":
            question = json.dumps({"seed": self.seed, "asked_at": time.time()}).encode()
            return json.loads(ask(self.way, self.way.prefix, question))["outputs"][0] or None
        return json.loads(ask(self.way, f"{self.way.prefix}/note?seed={self.seed}"))

    def _awaited_note(self):
        return awaited(self._note, "the target to see the end", self.scale.patience_s)


def _is_acknowledged(sock):
    """Whether the peer has all that was sent."""
    return not any(fcntl.ioctl(sock, termios.TIOCOUTQ, bytes(4)))


@contextmanager
def _may_be_cut():
    """The server may end the connection or the stream in it, but must not leave it waiting."""
    try:
        yield
    except OSError as error:
        if isinstance(error, TimeoutError):
            raise


def _chunks_of(stream):
    """Those of a model's event stream."""
    *chunks, last = stream.removesuffix(b"\n\n").split(b"\n\n")
    if not last.startswith(b"event: done"):
        raise Fault(f"the stream ends with {last[:200]}")
    return [json.loads(chunk.removeprefix(b"data: ")) for chunk in chunks if chunk.startswith(b"data: ")]


def _compare(found, expected_parts):
    if found != digest(expected_parts):
        raise Fault(f"another body has arrived: {found[:12]}")
