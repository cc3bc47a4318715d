"""As much of WebSocket framing (RFC 6455, 5.2) as it takes to add a close frame to a stream."""

from __future__ import annotations

from typing import Final

CLOSE_FOR_CLIENT: Final = b"\x88\x02" + (1012).to_bytes(2)
"""The code means "service restart", so a client may connect again."""
CLOSE_FOR_APP: Final = b"\x88\x82" + bytes(4) + (1001).to_bytes(2)
"""The code means "going away". A client's frame needs a mask, and zeros change nothing."""
_HEAD_BYTES_MAX: Final = 14
_LENGTH_BYTES: Final = {126: 2, 127: 8}
_CLOSE_OPCODE: Final = 8


class Framing:
    """The position in one direction of a WebSocket. Payloads are skipped."""

    def __init__(self) -> None:
        self._head = b""  # of a frame whose size is not known yet
        self._left = 0  # of the current frame
        self._has_closed = False

    @property
    def may_close(self) -> bool:
        """Within a frame, a close frame would be taken for payload."""
        return not (self._head or self._left or self._has_closed)

    @property
    def is_finished(self) -> bool:
        """Whether a whole close frame has passed, which nothing may follow."""
        return self._has_closed and not self._left

    def feed(self, data: bytes) -> None:
        data, position = self._head + data, self._left
        while size := _frame_size(data[position : position + _HEAD_BYTES_MAX]):
            self._has_closed |= data[position] & 0x0F == _CLOSE_OPCODE
            position += size
        self._head, self._left = data[position:], max(0, position - len(data))


def _frame_size(start: bytes) -> int:
    """That of the frame which begins so, with its head. 0: it takes more bytes to tell."""
    if len(start) < 2:
        return 0
    length, mask_bytes = start[1] & 0x7F, 4 if start[1] & 0x80 else 0
    length_end = 2 + _LENGTH_BYTES.get(length, 0)
    if len(start) < length_end:
        return 0
    if length in _LENGTH_BYTES:
        length = int.from_bytes(start[2:length_end])
    return length_end + mask_bytes + length
