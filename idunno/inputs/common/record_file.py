# Text files of consecutive records, of any size.
#
# Rule 1: memory holds the records of one chunk, and an index of the file's parts.
# Rule 2: the subclass's careful reader defines what a record is. A part that is plainly regular is
#         counted by numpy and parsed by pyarrow instead, with the same result.
# Rule 3: reading moves forward. In a compressed file, each step back starts at its beginning.
from __future__ import annotations

import io
from collections.abc import Iterator
from itertools import chain, islice
from typing import IO, Any, Final

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.decompression import DAMAGE_ERRORS
from idunno.inputs.common.rows import CELLS_AT_ONCE, MEMBER_BYTES_MAX, ROWS_MAX, Budget, Chunk, Reader
from idunno.models.plans import Index, Plan

PART_BYTES: Final = 256 * 1024
"""pyarrow parses this much in a millisecond, and the careful reader in twenty."""
PARTS_MAX: Final = 1024
"""A larger file has larger parts, so that its index fits into a plan."""
RUN_BYTES: Final = 8 * CELLS_AT_ONCE
"""The most that pyarrow parses at once, unless one part is larger."""
HEAD_BYTES_MAX: Final = 2 * 1024 * 1024
"""Format detection reads less than this, unless records are very large."""


class RecordFile(Reader):
    """Finds and counts the records of a file. Its subclasses know what a record is."""

    def __init__(self, file: IO[bytes], first: int, index: Index | None = None, sampled: int = 0) -> None:
        """`first`: the offset of the first record. `index`: from `plan` of the same input.
        `sampled`: the offset up to which its format was detected."""
        self._file, self._first, self._known = file, first, index
        self._head_end = max(HEAD_BYTES_MAX, sampled)
        self._offset, self._line = first, b"\n"  # the line that was read last, and its end
        self._next = (0, first)  # the record after the last one that was read, and its offset
        self._window = (first, b"")  # the bytes that were read last as a block, and their offset
        self._parsed: tuple[int, Any] | None = None  # the unread rest of pyarrow's last table, and its first row
        self._run_parts = PARTS_MAX  # how many parts pyarrow gets at once
        # A record's end was found only by reading on, so a part cannot be read without the others.
        self._has_looked_ahead = False

    def begin_at(self, offset: int) -> None:
        """Skip the records before this offset. Call it before any are counted."""
        self._first = self._offset = offset
        self._next = (0, offset)

    @property
    def has_offsets(self) -> bool:
        """Whether offsets are those of the stored bytes: it is neither compressed nor recoded."""
        return isinstance(getattr(self._file, "raw", None), io.FileIO)

    def _skip_records(self, lines: Iterator[bytes]) -> Iterator[bool]:
        """Skip each record, and yield whether it holds anything."""
        raise NotImplementedError

    def _count_plain(self, block: bytes) -> int | None:
        """The records in these lines, if they are plainly regular and the last holds anything."""
        raise NotImplementedError

    def _parse_plain(self, block: bytes) -> Any:
        """These records as an Arrow table. None: they need the careful reader."""
        raise NotImplementedError

    def _chunk_of(self, ids: range, table: Any) -> Chunk:
        raise NotImplementedError

    def read_arrow(self, first: int, last: int, budget: Budget) -> Chunk:
        """As `read`, but the rows are ArrowRows wherever pyarrow can parse them."""
        index = self._index()
        last = min(last, index.rows[-1])
        if len(index.rows) < 3 or first >= last:  # for one part, importing pyarrow takes longer
            return self.read(first, last, budget)
        import pyarrow

        start, table = self._parsed or (0, None)
        if table is not None and start <= first < start + len(table):
            start, table, end = first, table.slice(first - start), start + len(table)
        else:
            table = None
            start = end = index.rows[index.parts(first, last).start]
        keep = index.offsets[index.parts(first, last).start]
        if end < last and (more := self._parse_parts(index.parts(end, last), keep)) is not None:
            table = more if table is None else pyarrow.concat_tables([table, more])
        if table is None:
            return self.read(first, min(last, index.rows[index.parts(first, last).start + 1]), budget)
        # Only later rows are kept. The probes that size a job's tasks all begin at its first row,
        # and must pay for the parser's cost per call, which is large for a wide table.
        self._parsed, table = (
            (last, table.slice(min(len(table), last - start))),
            table.slice(first - start, last - first),
        )
        return self._chunk_of(range(first, first + len(table)), table)

    def _parse_parts(self, parts: range, keep: int) -> Any:
        """The first of these parts, and as many more as are likely to be regular. The bytes from
        `keep` on stay in memory, in case the careful reader needs them."""
        rows, offsets = self._index().rows, self._index().offsets
        parts = parts[: self._run_parts]
        while len(parts) > 1 and offsets[parts.stop] - offsets[parts.start] > RUN_BYTES:
            parts = parts[:-1]
        table = self._parse_plain(self._block(keep, offsets[parts.stop])[offsets[parts.start] - keep :])
        if table is not None and len(table) == rows[parts.stop] - rows[parts.start]:
            self._run_parts = min(2 * self._run_parts, PARTS_MAX)
            return table
        self._run_parts = 1
        return self._parse_parts(parts, keep) if len(parts) > 1 else None

    def _block(self, start: int, end: int, *, to_line_end: bool = False) -> bytes:
        at, data = self._window
        data = data[start - at :] if at <= start <= at + len(data) else b""
        try:
            self._file.seek(start + len(data))
            data += self._file.read(max(0, end - start - len(data)))
            if to_line_end and not data.endswith(b"\n"):
                data += self._file.readline(MEMBER_BYTES_MAX + 1)
        except DAMAGE_ERRORS as error:
            raise InvalidArgument(f"the input is truncated or damaged: {error}") from error
        self._window = start, data
        return data if to_line_end else data[: end - start]

    def _blocks(self, offset: int) -> Iterator[bytes]:
        """The rest of the file, in blocks of whole lines."""
        while block := self._block(offset, offset + PART_BYTES, to_line_end=True):
            offset += len(block)
            yield block

    def _lines(self, offset: int) -> Iterator[bytes]:
        """The lines from offset `offset` on. `self._offset` is where the next one begins."""
        self._offset, (at, data) = offset, self._window
        window = io.BytesIO(data if at <= offset < at + len(data) else b"")
        window.seek(max(0, offset - at))

        def rest() -> Iterator[bytes]:
            self._file.seek(at + len(data) if window.getvalue() else offset)
            yield from iter(lambda: self._file.readline(MEMBER_BYTES_MAX + 1), b"")

        try:
            for line in chain(window, rest()):
                if len(line) > MEMBER_BYTES_MAX:
                    raise InvalidArgument(f"a line of the input has more than {MEMBER_BYTES_MAX} bytes")
                self._offset, self._line = self._offset + len(line), line
                yield line
        except DAMAGE_ERRORS as error:
            raise InvalidArgument(f"the input is truncated or damaged: {error}") from error

    def _lines_from(self, number: int) -> Iterator[bytes]:
        """The lines from record `number` on."""
        index, (at, offset) = self._index(), self._next
        part = index.parts(number, number + 1).start
        if not index.rows[part] <= at <= number:
            at, offset = index.rows[part], index.offsets[part]
        if at < number:
            for _ in islice(self._skip_records(self._lines(offset)), number - at):
                pass
            offset = self._offset
        return self._lines(offset)

    def _index(self) -> Index:
        if self._known is None:
            self._known = self._scan()
        return self._known

    def _scan(self) -> Index:
        """Records count up to the last one that holds anything."""
        rows, offsets = [0], [self._first]
        count, offset, part_bytes = 0, self._first, PART_BYTES
        while block := self._block(offset, offset + PART_BYTES, to_line_end=True):
            stop, end = offset + len(block), None
            plain = self._count_plain(block) if PART_BYTES <= len(block) <= MEMBER_BYTES_MAX else None
            if plain is not None:
                count, offset, end = count + plain, stop, (count + plain, stop)
            else:
                for has_content in self._skip_records(self._lines(offset)):
                    count += 1
                    end = (count, self._offset) if has_content else end
                    if self._offset >= stop:
                        break
                offset = self._offset
            if count > ROWS_MAX:
                raise InvalidArgument(f"the input has more than {ROWS_MAX} rows: split it")
            if end is not None:
                if len(rows) > 1 and offsets[-1] - offsets[-2] < part_bytes:
                    del rows[-1], offsets[-1]
                rows.append(end[0])
                offsets.append(end[1])
            if len(rows) > PARTS_MAX:
                rows, offsets, part_bytes = rows[::2], offsets[::2], 2 * part_bytes
        head = next((at for row, at in zip(rows, offsets, strict=True) if row > 3 and at > self._head_end), offset)
        return Index(rows, offsets, [(0, head)] if self.has_offsets and not self._has_looked_ahead else None)

    def count(self) -> int:
        return self._index().rows[-1]

    def plan(self) -> Plan:
        return Plan(index=self._index())

    def close(self) -> None:
        self._file.close()
