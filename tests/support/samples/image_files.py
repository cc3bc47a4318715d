# Picture files that Pillow cannot write, made by hand.
from __future__ import annotations

import io
import struct
import zlib
from typing import Any

import numpy as np
from PIL import Image


def saved(image: Image.Image, kind: str, **options: Any) -> bytes:
    """The image as a file of that format."""
    out = io.BytesIO()
    image.save(out, kind, **options)
    return out.getvalue()


def png_16(pixels: np.ndarray, clear: tuple[int, ...] = ()) -> bytes:
    """16-bit values [height, width, channels] as PNG. `clear` is the value that is transparent."""

    def chunk(name: bytes, data: bytes) -> bytes:
        return struct.pack(">I", len(data)) + name + data + struct.pack(">I", zlib.crc32(name + data))

    height, width, channels = pixels.shape
    kind = {1: 0, 2: 4, 3: 2, 4: 6}[channels]
    lines = b"".join(b"\0" + line.astype(">u2").tobytes() for line in pixels)
    return (
        b"\x89PNG\r\n\x1a\n"
        + chunk(b"IHDR", struct.pack(">IIBBBBB", width, height, 16, kind, 0, 0, 0))
        + (chunk(b"tRNS", struct.pack(f">{len(clear)}H", *clear)) if clear else b"")
        + chunk(b"IDAT", zlib.compress(lines))
        + chunk(b"IEND", b"")
    )


def tiff(pixels: np.ndarray, photometric: int, planar: bool = False, **tags: int) -> bytes:
    """An uncompressed TIFF with one strip, or if `planar` one for each channel; `tags` are further
    ones as t254=1."""
    height, width = pixels.shape[:2]
    channels = pixels.shape[2] if pixels.ndim == 3 else 1
    data = (np.moveaxis(pixels, -1, 0) if planar else pixels).tobytes()
    size, strips = pixels.dtype.itemsize * 8, channels if planar else 1
    form = {"u": 1, "i": 2, "f": 3}[pixels.dtype.kind]
    entries: dict[int, tuple[int, ...]] = {
        256: (width,),
        257: (height,),
        258: (size,) * channels,
        259: (1,),
        262: (photometric,),
        273: tuple(8 + len(data) // strips * strip for strip in range(strips)),
        277: (channels,),
        278: (height,),
        279: (len(data) // strips,) * strips,
        284: (1 + planar,),
        339: (form,) * channels,
    }
    entries |= {int(name[1:]): (value,) for name, value in tags.items()}
    directory = 8 + len(data) + len(data) % 2
    more = directory + 2 + 12 * len(entries) + 4
    heads, tail = b"", b""
    for tag, values in sorted(entries.items()):
        packed = struct.pack(f"<{len(values)}H", *values) if max(values) < 65536 else struct.pack("<I", *values)
        kind = 3 if max(values) < 65536 else 4
        if len(packed) > 4:
            heads += struct.pack("<HHII", tag, kind, len(values), more + len(tail))
            tail += packed
        else:
            heads += struct.pack("<HHI", tag, kind, len(values)) + packed.ljust(4, b"\0")
    body = data + b"\0" * (len(data) % 2)
    return b"II*\0" + struct.pack("<I", directory) + body + struct.pack("<H", len(entries)) + heads + bytes(4) + tail


def bmp_32(pixels: np.ndarray) -> bytes:
    """RGBA as a BMP that names its alpha, as Windows writes screenshots."""
    height, width = pixels.shape[:2]
    data = pixels[::-1, :, [2, 1, 0, 3]].astype(np.uint8).tobytes()
    masks = struct.pack("<IIII", 0xFF0000, 0xFF00, 0xFF, 0xFF000000)
    head = struct.pack("<IiiHHIIiiII", 108, width, height, 1, 32, 3, len(data), 2835, 2835, 0, 0) + masks
    head = head.ljust(108, b"\0")
    return b"BM" + struct.pack("<IHHI", 14 + len(head) + len(data), 0, 0, 14 + len(head)) + head + data
