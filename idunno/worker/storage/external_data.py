"""Finds the external data of an ONNX file, without parsing it."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

PIECE_BYTES: Final = 1024 * 1024
_LOCATION: Final = re.compile(rb"\n\x08location\x12([\x01-\x7f])")
"""The key of a tensor's external data in protobuf, and the length of its value."""


def external_data(graph: Path) -> Iterator[Path]:
    """The files that an ONNX file names. The names are the user's, so they may lead anywhere."""
    with open(graph, "rb") as file:
        piece = b""
        while more := file.read(PIECE_BYTES):
            piece = piece[-256:] + more  # a key and its value are shorter
            for match in _LOCATION.finditer(piece):
                yield graph.parent / os.fsdecode(piece[match.end() : match.end() + match[1][0]])
