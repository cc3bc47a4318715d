"""A blocking client for one request of HTTP/1.x, and the frames of a WebSocket."""

import struct

READ_BYTES = 16 * 1024
BINARY, CLOSE = 2, 8
MASK = b"\x37\xfa\x21\x3d"


class Http1:
    """As many clients do, it takes an orderly close for the end, whatever Content-Length said."""

    def __init__(self, sock, host, version="1.1"):
        self.sock, self.file = sock, sock.makefile("rb")
        self._host, self._version = host, version
        self._sends_chunks = self._gets_chunks = False
        self._left = None  # of the response, or of its current chunk

    def begin(self, method, path, headers, length):
        """`length`: None for a body of unknown length."""
        self._sends_chunks = length is None
        framing = {"transfer-encoding": "chunked"} if length is None else {"content-length": length} if length else {}
        lines = "".join(f"{name}: {value}\r\n" for name, value in {"host": self._host, **headers, **framing}.items())
        self.sock.sendall(f"{method} {path} HTTP/{self._version}\r\n{lines}\r\n".encode())

    def send(self, data):
        self.sock.sendall(b"%x\r\n%b\r\n" % (len(data), data) if self._sends_chunks else data)

    def end(self):
        if self._sends_chunks:
            self.sock.sendall(b"0\r\n\r\n")

    def status(self):
        status, headers = int(self._line().split()[1]), {}
        while line := self._line().lower():
            name, _, value = line.partition(b":")
            headers[name] = value.strip()
        self._gets_chunks = headers.get(b"transfer-encoding") == b"chunked"
        if self._gets_chunks and self._version == "1.0":
            raise ValueError("chunks for a client of HTTP/1.0")
        if b"content-length" in headers:
            self._left = int(headers[b"content-length"])
        return status

    def read(self):
        """The next piece of the body, or b"" at its end. Raises OSError if it is visibly cut."""
        if self._gets_chunks:
            return self._read_chunk()
        if self._left is None:
            return self.file.read1(READ_BYTES)
        piece = self.file.read1(min(READ_BYTES, self._left))
        self._left -= len(piece)
        return piece

    def close(self):
        self.file.close()
        self.sock.close()

    def _read_chunk(self):
        self._left = self._left or int(self._line(), 16)
        piece = exactly(self.file, min(READ_BYTES, self._left))
        self._left -= len(piece)
        if not self._left:
            self._line()
        return piece

    def _line(self):
        line = self.file.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("closed within a head or between chunks")
        return line[:-2]


def exactly(file, size):
    data = file.read(size)
    if len(data) < size:
        raise ConnectionError("closed within a chunk or frame")
    return data


def frame(opcode, data, *, is_masked):
    """`data` has less than 64 KiB."""
    flag = 0x80 * is_masked
    length = bytes([flag | len(data)]) if len(data) < 126 else struct.pack("!BH", flag | 126, len(data))
    return bytes([0x80 | opcode]) + length + (MASK + _masked(data, MASK) if is_masked else data)


def messages(file):
    """Those of a WebSocket. Raises OSError unless a close frame with the code 1000 ends them."""
    while True:
        first, second = exactly(file, 2)
        size = int.from_bytes(exactly(file, 2)) if second & 0x7F == 126 else second & 0x7F
        mask = exactly(file, 4) if second & 0x80 else None
        data = _masked(exactly(file, size), mask) if mask else exactly(file, size)
        if first & 0xF != CLOSE:
            yield data
        elif (code := int.from_bytes(data[:2])) == 1000:
            return
        else:
            raise ConnectionError(f"closed with the code {code}")


def close_frame(*, is_masked):
    return frame(CLOSE, (1000).to_bytes(2), is_masked=is_masked)


def _masked(data, mask):
    repeated = (mask * (len(data) // 4 + 1))[: len(data)]
    return (int.from_bytes(data) ^ int.from_bytes(repeated)).to_bytes(len(data))
