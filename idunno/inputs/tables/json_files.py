# Reads JSON Lines, and whole JSON documents.
from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import IO, Annotated, Any, Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.column_matching import ColumnSpec
from idunno.inputs.common.decompression import read_all
from idunno.inputs.common.record_file import RecordFile
from idunno.inputs.common.rows import HEAD_ROWS, MEMBER_BYTES_MAX, ArrowRows, Bad, Budget, Chunk, NoRows, RowList
from idunno.inputs.tables import plain_text
from idunno.inputs.tables.objects import LATE_FIELDS_MAX, Objects, rows
from idunno.models.plans import Index, Plan
from idunno.models.signature import Signature

HEAD_BYTES: Final = 1024 * 1024
EAGER_BYTES_MAX: Final = 16 * 1024 * 1024
"""The most bytes of lines to decode at once; their values take up to ten times as much. Larger
chunks are decoded lazily."""
_BLANKS: Final = re.compile(r"\s*")
_JSON_START: Final = re.compile(rb"""\{|(\[\s*)+([{"']|-?[\d.]+[, ]\s*-?[\d.])|\[[ \r]*\n""")
"""The start of valid or damaged JSON. It does not match text like "[deleted]" or "[1] See"."""
_COMMENTED: Final = re.compile(rb"((//[^\n]*\n|/\*[^\0]*?\*/)\s*)[{\[]")
_WHOLE: Final = int | Annotated[float, msgspec.Meta(multiple_of=1, gt=-(2**53), lt=2**53)] | None


class NotJson(InvalidArgument):
    """The file is not JSON."""


class JsonLines(RecordFile):
    """One value a line. Empty lines are skipped."""

    def __init__(self, file: IO[bytes], signature: Signature, want: ColumnSpec, index: Index | None = None) -> None:
        super().__init__(file, file.tell(), index)
        self._value = (lambda line: _with_constants(_value(line), want)) if want.constants else _value
        head: list[object] = []
        size, later = 0, None
        for line in self._lines(self._offset):
            if line.strip():
                head.append(self._value(line))
                size += len(line)
                if len(head) == HEAD_ROWS or size > HEAD_BYTES:
                    later = self._names_from(self._offset) if index is None else index.late_fields
                    break
        if not head:
            raise NoRows
        self._objects = Objects(head, signature, want, later)
        self._arrow_types, self._fields = self._objects.arrow_types(head, want)
        self.note, self.used, self.absent = self._objects.note, self._objects.keys, self._objects.absent
        if any(name in self.used for name, _ in want.constants):
            self._arrow_types = {}

    def _names_from(self, offset: int) -> Iterator[str]:
        """The field names in the rest of the file. Only a block with a new one is decoded."""
        names: dict[str, None] = {}
        check = _decoder_of(names)
        for block in self._blocks(offset):
            if not _passes(check, block):
                yield from (found := dict.fromkeys(_names_in(map(_value, block.splitlines()))))
                if len(names) < LATE_FIELDS_MAX:
                    check = _decoder_of(names := names | found)

    def first_values(self, names: set[str]) -> Iterator[Any]:
        """The kept columns of the blocks in which these kept fields first have a value."""
        return self._first_other_than(type(None), names)

    def first_fractions(self, names: set[str]) -> Iterator[Any]:
        """The same for their first values that are not whole numbers."""
        return self._first_other_than(_WHOLE, names)

    def _first_other_than(self, usual: Any, names: set[str]) -> Iterator[Any]:
        check, blocks = _decoder_of(names, usual), self._blocks(self._first)
        while names and (block := next(blocks, b"")):
            if not _passes(check, block):
                yield (kept := self._objects.keep(map(self._value, block.splitlines())))
                names = {name for name in names if _are_all(usual, kept[name].to_pylist())}
                check = _decoder_of(names, usual)

    def plan(self) -> Plan:
        return Plan(index=replace(self._index(), late_fields=self._objects.late))

    def _skip_records(self, lines: Iterator[bytes]) -> Iterator[bool]:
        for line in lines:
            if line.strip():
                yield True

    def _count_plain(self, block: bytes) -> int | None:
        return plain_text.count_lines(block)

    def _parse_plain(self, block: bytes) -> Any:
        return plain_text.parse_objects(block, self._arrow_types, self._fields) if self._arrow_types else None

    def _chunk_of(self, ids: range, table: Any) -> Chunk:
        keys, kept = list(self._objects.keys), list(self._objects.kept)
        return Chunk(ids, ArrowRows(table.select(keys)), table.select(kept) if kept else None)

    def read_arrow(self, first: int, last: int, budget: Budget) -> Chunk:
        return (super().read_arrow if self._arrow_types else self.read)(first, last, budget)

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        to_row = self._objects.to_row
        lines = list(islice((line for line in self._lines_from(first) if line.strip()), last - first))
        self._next = (first + len(lines), self._offset)
        values = (to_row(self._value(line)) for line in lines)
        ids, kept = range(first, first + len(lines)), self._objects.keep(map(self._value, lines))
        return Chunk(ids, values if sum(map(len, lines)) > EAGER_BYTES_MAX else list(values), kept)


def _names_in(values: Iterable[object]) -> Iterator[str]:
    return chain.from_iterable(value for value in values if isinstance(value, dict))


def _passes(check: msgspec.json.Decoder[Any], block: bytes) -> bool:
    try:
        check.decode_lines(block)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return False
    return True


def _are_all(kind: Any, values: list[object]) -> bool:
    try:
        msgspec.convert(values, list[kind])
    except msgspec.ValidationError:
        return False
    return True


def _decoder_of(names: Iterable[str], kind: Any = msgspec.Raw) -> msgspec.json.Decoder[Any]:
    """A decoder that skips the values of these fields, and fails at any other field. With a
    `kind`, it skips the others, and fails at a value of these that has another type."""
    plain = (name for name in names if name.isprintable() and not {'"', "\\"} & set(name))  # as msgspec requires
    rename = {f"field{at}": name for at, name in enumerate(plain)}
    fields = [(name, kind, None) for name in rename]
    record = msgspec.defstruct("Known", fields, rename=rename, forbid_unknown_fields=kind is msgspec.Raw, gc=False)
    return msgspec.json.Decoder(record)


def _with_constants(value: object, want: ColumnSpec) -> object:
    if not isinstance(value, dict):
        return value
    return value | {name: cell for name, cell in want.constants if name not in value}


def _value(line: bytes) -> Any:
    try:
        return msgspec.json.decode(line)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        try:
            return json.loads(line)  # Python and pandas write NaN, which JSON lacks
        except (ValueError, RecursionError):
            return Bad(f"is not valid JSON: {error}")


class JsonDocument(RowList):
    """A file that is one value, or several over many lines."""

    def __init__(self, file: IO[bytes], signature: Signature, want: ColumnSpec) -> None:
        content = read_all(file, "JSON document", "save it with one row a line, as .jsonl")
        values = _values(content)
        found = rows(values[0], signature) if len(values) == 1 else values
        if not found:
            raise NoRows
        if want.constants:
            found = [_with_constants(value, want) for value in found]
        objects = Objects(found[:HEAD_ROWS], signature, want, _names_in(found) if len(found) > HEAD_ROWS else None)
        self.note, self.used, self.absent = objects.note, objects.keys, objects.absent
        super().__init__([objects.to_row(value) for value in found], objects.keep(found))
        file.close()


def _values(content: bytes) -> list[Any]:
    """The values of a document, usually one. Raises InvalidArgument."""
    try:
        return [msgspec.json.decode(content)]
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        pass  # it may have NaN, or several values
    try:
        text = content.decode()
        decoder, at, found = json.JSONDecoder(), _after_blanks(text, 0), []
        while at < len(text):
            value, end = decoder.raw_decode(text, at)
            found.append(value)
            at = _after_blanks(text, end)
        return found
    except (ValueError, RecursionError) as error:
        raise NotJson(f"the input is not valid JSON: {error}") from error


def _after_blanks(text: str, at: int) -> int:
    found = _BLANKS.match(text, at)
    return at if found is None else found.end()


def looks_like_json(sample: bytes) -> bool:
    """Whether a file with this start that fails to parse is invalid JSON, not a table or text."""
    return _JSON_START.match(sample) is not None


def check_top(sample: bytes) -> None:
    """Raises InvalidArgument for what users copy along with JSON. It would pass for a table, or for
    one string per line."""
    if sample.startswith(b"```"):
        raise InvalidArgument("the input begins with ```, as code in Markdown does: remove its first and last line")
    if _COMMENTED.match(sample):
        raise InvalidArgument("the input begins with a comment, which JSON lacks: remove it")


def is_lines(file: IO[bytes], *, broken: bool = False) -> bool:
    """Whether each line is a value of its own. `file` stays where it is. `broken`: the first line
    may be damaged."""
    start = file.tell()
    lines = (line for line in iter(lambda: file.readline(MEMBER_BYTES_MAX), b"") if line.strip())
    first, second = next(lines, b""), next(lines, b"")
    file.seek(start)
    if not second or first.strip() in (b"[", b"{"):
        return False
    return not isinstance(_value(first), Bad) or (broken and not isinstance(_value(second), Bad))
