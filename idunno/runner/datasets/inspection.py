"""Finds where a table can be divided, and which of its bytes a split needs."""

from __future__ import annotations

import os
from bisect import bisect_right
from contextlib import closing
from itertools import pairwise
from typing import Any

from idunno.base.errors import InvalidArgument
from idunno.formats.detection import GZIP, HEAD_BYTES, ZSTD, check_not_orc, kind_of_bytes
from idunno.inputs.common import decompression
from idunno.inputs.common.record_file import HEAD_BYTES_MAX, RecordFile
from idunno.inputs.common.rows import HEAD_ROWS, NoRows, Reader, base_of
from idunno.inputs.common.text_head import read_head
from idunno.inputs.tables.columnar import Columnar
from idunno.inputs.tables.json_files import NotJson
from idunno.ipc.control import Inspect, Inspected
from idunno.jobs.datasets.pieces import Layout, Span, TextRange
from idunno.models import options
from idunno.runner.datasets.input_types import schema_of
from idunno.runner.datasets.kept_columns import kept_schemas, misfits
from idunno.runner.datasets.media import paths_in, shard_layout
from idunno.runner.datasets.reading import open_table


def inspect(request: Inspect) -> Inspected:
    """Raises InvalidArgument."""
    if request.finds_paths:
        return Inspected(paths=paths_in(request))
    if request.piece.kind == "shards":
        return Inspected(shard_layout(request))
    try:
        if request.wanted:
            return _misfits(request)
        return _footer(request) if request.tail else Inspected(_text(request))
    except NoRows:
        return Inspected(Layout(), misfits=[])


def _misfits(request: Inspect) -> Inspected:
    """With an empty span, only the footer is there."""
    with closing(_open(request)) as table:
        if not isinstance(table, Columnar):  # the schemas of text say themselves what it needs
            return Inspected(misfits=[])
        return Inspected(misfits=misfits(table, schema_of(request.wanted), has_values=request.piece.span is None))


def _open(request: Inspect) -> Reader:
    assert request.signature is not None
    return base_of(open_table(request.path, request.piece, request.signature, options.decode(request.options)))


def _kept(request: Inspect, table: Reader) -> list[bytes]:
    chosen = options.decode(request.options)
    return kept_schemas(table, request.piece) if chosen.keep or chosen.keep_all else []


def _footer(request: Inspect) -> Inspected:
    size = os.path.getsize(request.path)
    with open(request.path, "rb") as file:
        check_not_orc("it", head := file.read(HEAD_BYTES))
        is_parquet = kind_of_bytes(head) == "parquet"
        file.seek(max(0, size - 8))
        length, magic = int.from_bytes(file.read(4), "little") + 8, file.read(4)
    if not is_parquet and not request.piece.kind:
        return Inspected()
    if not is_parquet or magic not in (b"PAR1", b"PARE") or length > size:
        raise InvalidArgument("it is not a Parquet file, or it is truncated")
    if length > request.tail:
        return Inspected(ranges=[(size - length, size)])
    with closing(_open(request)) as table:
        assert isinstance(table, Columnar)
        kept = [] if request.piece.span else _kept(request, table)
        span = request.piece.span or Span(0, table.count())
        groups = [
            (rows, list(chunks))
            for rows, chunks in table.row_groups()
            if max(rows.start, span.first) < min(rows.stop, span.last)
        ]
    needed = [chunk for _, chunks in groups for chunk in chunks]
    sizes = [sum(chunk.total_compressed_size for chunk in chunks) for _, chunks in groups]
    return Inspected(Layout([len(rows) for rows, _ in groups], sizes, kept=kept), _ranges(needed))


def _ranges(chunks: list[Any]) -> list[tuple[int, int]]:
    """Neighbours are joined. Some writers put a few bytes of metadata between them."""
    ranges: list[tuple[int, int]] = []
    starts = (min(filter(None, (one.dictionary_page_offset, one.data_page_offset)), default=0) for one in chunks)
    for start, size in sorted(zip(starts, (chunk.total_compressed_size for chunk in chunks), strict=True)):
        is_next = bool(ranges) and start <= ranges[-1][1] + HEAD_BYTES
        ranges.append((ranges.pop()[0] if is_next else start, start + size))
    return ranges


def _text(request: Inspect) -> Layout | None:
    """The copy has a prefix of the file, or a TextRange that may end anywhere. None: the file can
    only be read as a whole."""
    window = request.piece.span.text if request.piece.span is not None else None
    copied, size = os.path.getsize(request.path), request.piece.files[0][1]
    shift = 0 if window is None else window.start - window.head
    is_cut = copied + shift < size
    head = _head_bytes(request.path, request.piece.kind) if window is None else window.head
    if is_cut and not head:
        return None
    try:
        table = _open(request)
    except NotJson:
        if is_cut:
            return None
        raise
    with closing(table):
        if not head or not isinstance(table, RecordFile) or not table.has_offsets:
            return None if is_cut else Layout([table.count()], [size], kept=_kept(request, table))
        index, kept = table.plan().index, _kept(request, table)
    assert index is not None
    ends = len(index.offsets)
    if is_cut:  # the last record is incomplete, and with an open quotation mark it looks like many
        ends = min(ends - 1, bisect_right(index.offsets, copied if index.shared else copied // 2))
        if ends < 2:
            return None
    rows, offsets = index.rows[:ends], index.offsets[:ends]
    text = TextRange(head, offsets[0] + shift, offsets[-1] + shift, 0)
    return Layout([b - a for a, b in pairwise(rows)], [b - a for a, b in pairwise(offsets)], text, kept)


def _head_bytes(path: str, kind: str) -> int:
    """More lines than the detection of a format reads. 0: there are no more, or they are
    compressed or recoded."""
    with open(path, "rb") as file:
        if file.peek(4).startswith((GZIP, *ZSTD, b"PK")) or decompression.text(file) is not file:
            return 0
        sampled = read_head(file).end if kind == "csv" else 0
        for count, line in enumerate(line for line in file if line.strip()):
            start = file.tell() - len(line)
            if start >= sampled and (count > HEAD_ROWS or (count > 3 and start > HEAD_BYTES_MAX)):
                return file.tell() if line.endswith(b"\n") else 0
    return 0
