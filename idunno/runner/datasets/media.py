"""Finds the paths in a column of media, and where a WebDataset shard can be divided."""

from __future__ import annotations

import os
import tarfile
from contextlib import closing
from typing import Final

import pyarrow as pa

from idunno.base.errors import InvalidArgument
from idunno.formats.detection import GZIP
from idunno.formats.members import from_tar, in_shards, is_input, media_of
from idunno.inputs.common.record_file import PART_BYTES
from idunno.inputs.common.rows import base_of
from idunno.inputs.images.archives import Shard, tar_entry, tar_members
from idunno.inputs.media import MediaColumn
from idunno.inputs.tables.columnar import Columnar
from idunno.ipc.control import FRAME_BYTES_MAX, Inspect
from idunno.jobs.datasets.pieces import Layout, TextRange
from idunno.models import options
from idunno.runner.datasets.reading import SplitReader

ENTRY_BYTES: Final = 16
"""More than a response needs for a path beside its text."""
WHOLE_BYTES_MAX: Final = 4 * 1024**3
"""A node copies no more for one split."""


def paths_in(request: Inspect) -> dict[str, int]:
    """As in Inspected. Raises InvalidArgument."""
    assert request.signature is not None
    paths, size = dict[str, int](), 0
    with closing(SplitReader(request.path, request.piece, request.signature, options.decode(request.options))) as split:
        if not isinstance(split.source, MediaColumn) or _has_only_bytes(split):
            return {}
        for row, path in split.source.paths(split.rows):
            paths.setdefault(path, row - split.rows.start)
            if (size := size + len(path.encode()) + ENTRY_BYTES) > FRAME_BYTES_MAX:
                raise InvalidArgument(
                    "it has too many paths for one split: score the input into a new output, with --batch-size 1000"
                )
    return paths


def _has_only_bytes(split: SplitReader) -> bool:
    """Whether a footer shows that no cell is a path. Then the files need not be decoded twice."""
    if not isinstance(table := base_of(split), Columnar):
        return False
    (field,) = table.schemas()[0]
    groups = (
        chunks for rows, chunks in table.row_groups() if rows.start < split.rows.stop and split.rows.start < rows.stop
    )
    found = [one.statistics for chunks in groups for one in chunks if one.path_in_schema == f"{field.name}.bytes"]
    is_filled = bool(found) and all(one is not None and one.null_count == 0 for one in found)
    return is_filled or field.type in (pa.binary(), pa.large_binary())


def shard_layout(request: Inspect) -> Layout | None:
    """The runs of members that begin in the copy, which is a prefix or a window of a shard. Each
    run is an archive by itself. None: more bytes are needed, and for a window all.
    Raises InvalidArgument."""
    size, span, media = request.piece.files[0][1], request.piece.span, in_shards(media_of(request.signature))
    start = span.text.start if span is not None and span.text is not None else 0
    is_cut = start + os.path.getsize(request.path) < size
    rows, sizes, end = [0], [0], 0
    with open(request.path, "rb") as file:
        if not start and file.peek(2).startswith(GZIP):
            return None if is_cut else _undivided(request)
        try:
            for member, member_end in tar_members(file):
                entry = tar_entry(member)
                has_content = entry.kind == "file" or (entry.is_link and not entry.is_repeat)
                is_row = has_content and is_input(from_tar(entry.name), media)
                if is_row and entry.is_link and size <= WHOLE_BYTES_MAX:  # its target may be anywhere
                    return None if is_cut or start else _undivided(request)
                if is_row and rows[-1] and sizes[-1] >= PART_BYTES:
                    rows.append(0)
                    sizes.append(0)
                rows[-1] += is_row
                sizes[-1] += member_end - end
                end = member_end
        except InvalidArgument:
            raise
        except (tarfile.TarError, ValueError, OverflowError) as error:
            if not (is_cut and end and start + end < size):  # else the next window begins there
                raise InvalidArgument(f"it is not a tar archive, or it is truncated: {error}") from error
    return None if is_cut and not (start or rows[0]) else Layout(rows, sizes, TextRange(0, start, start + end, 0))


def _undivided(request: Inspect) -> Layout:
    """One block, so each split gets all of the shard's bytes."""
    name, size = request.piece.files[0]
    with closing(Shard(request.path, name, media_of(request.signature))) as shard:
        return Layout([shard.count()], [size])
