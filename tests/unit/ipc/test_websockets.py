"""Where a close frame may be added to a WebSocket."""

from itertools import accumulate

import pytest

from idunno.base.sockets.websockets import CLOSE_FOR_APP, Framing

FRAMES = [
    b"\x89\x00",
    b"\x01\x82mask\x88\x00",
    b"\x80\x7e\x01\x00" + b"\x88" * 256,
    b"\xc2\xff" + (65_536).to_bytes(8) + b"mask" + bytes(65_536),
]


@pytest.mark.parametrize("step", [1, 3, 10, 270, 100_000])
def test_a_close_frame_fits_only_between_frames_and_only_once(step):
    framing, data, ends = Framing(), b"".join(FRAMES), set(accumulate(map(len, FRAMES)))
    for start in range(0, len(data), step):
        framing.feed(data[start : start + step])
        assert framing.may_close == (min(start + step, len(data)) in ends)
    framing.feed(CLOSE_FOR_APP)
    assert not framing.may_close
