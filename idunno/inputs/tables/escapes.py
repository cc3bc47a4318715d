# Decides whether a record doubles its quotation marks, as RFC 4180 does, or escapes them with a
# backslash, as Spark does.
#
# Rule 1: the standard comes first, and it is tried on whole records.
# Rule 2: after a mark that Spark would escape, one reading is inside a cell wherever the other is
#         outside. So at most one of them stays valid, and both are followed until one fails.
# Rule 3: at the end of a record of the right reading, the wrong one has an open cell. So a split
#         that ends there gets the same verdict as the whole file.
from __future__ import annotations

import csv
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import Enum, auto
from itertools import islice, takewhile
from statistics import multimode
from typing import Final, NamedTuple

from idunno.inputs.common.rows import MEMBER_BYTES_MAX

AMBIGUOUS: Final = (
    'has a \\" that may end its cell, or be an escaped quotation mark in a cell of several lines: write the file with '
    "doubled quotation marks (in Spark, set the option escape to one), or as Parquet"
)
_STANDARD_TEXT: Final = r'(?:[^"]++|"")*+'
_SPARK_TEXT: Final = r'(?:[^"\\]++|\\.?)*+'
_TOKEN: Final = re.compile(r'\\[\\"]?|""?')


class Quoting(Enum):
    STANDARD = auto()
    SPARK = auto()
    BOTH = auto()
    NEITHER = auto()


class Verdict(NamedTuple):
    quoting: Quoting
    lines: int  # of the record
    has_run_out: bool  # more lines might have changed it


class _Reading:
    """Follows lines in one quoting."""

    def __init__(self, grammar: re.Pattern[str]) -> None:
        self._grammar, self._seen = grammar, 0
        self.is_valid, self.is_open = True, False
        self.lines = 0
        """Of the first record, once that is complete."""

    def add(self, line: str) -> None:
        self._seen += 1
        if self.is_valid and '"' in line:
            found = self._grammar.fullmatch('"' * self.is_open + line.rstrip("\r\n"))
            self.is_valid, self.is_open = found is not None, found is not None and found["open"] is not None
        if self.is_valid and not self.is_open and not self.lines:
            self.lines = self._seen

    @property
    def is_unfinished(self) -> bool:
        return self.is_valid and not self.lines


class Escapes:
    """The two quotings for one separator. `reader`: the usual one, which also accepts a quotation
    mark inside a cell that does not begin with one."""

    def __init__(self, separator: str, reader: Callable[[Iterable[str]], Iterator[list[str]]], *, spaced: bool) -> None:
        self._reader, self._separator = reader, separator
        between, opening = re.escape(separator), ' *"' if spaced else '"'
        cell = rf'(?:{opening}TEXT"|[^"{between}]*+)'
        line = rf"(?:{cell}{between})*+(?:{cell}|(?P<open>{opening}TEXT))"
        self._standard = re.compile(line.replace("TEXT", _STANDARD_TEXT))
        self._spark = re.compile(line.replace("TEXT", _SPARK_TEXT))

    def judge(self, lines: Iterable[str], width: int = 0) -> Verdict:
        """The quoting of the first record. `width`: the table's, if it is known."""
        standard, spark = _Reading(self._standard), _Reading(self._spark)
        seen, size, has_run_out = [], 0, True
        for line in lines:
            seen.append(line)
            standard.add(line)
            spark.add(line)
            if _is_decided(standard, spark):
                has_run_out = False
                break
            if (size := size + len(line)) > MEMBER_BYTES_MAX:
                break
        if has_run_out:
            for reading in (standard, spark):
                reading.is_valid &= not reading.is_open
        if standard.lines and (standard.is_valid or not spark.is_valid):
            return Verdict(Quoting.STANDARD, standard.lines, has_run_out)
        if not spark.lines:
            return Verdict(Quoting.NEITHER, 1, has_run_out)
        quoting = self._by_width(seen[: spark.lines], width) if 0 < standard.lines < spark.lines else Quoting.SPARK
        return Verdict(quoting, standard.lines if quoting is Quoting.STANDARD else spark.lines, has_run_out)

    def _by_width(self, lines: list[str], width: int) -> Quoting:
        """For one record of Spark that begins with a whole standard one. It may also be several
        rows, of which the last has a stray quotation mark, as in `5" disk`."""
        try:
            first, *_, last = self._reader(lines)
        except csv.Error:
            return Quoting.SPARK
        if not len(first) == len(last) == (width or len(first)):
            return Quoting.SPARK
        escaped = next(self._reader([self.requoted("".join(lines))]))
        return Quoting.BOTH if len(escaped) == len(first) or not width else Quoting.STANDARD

    def is_standard(self, lines: Iterable[str]) -> bool:
        """Whether they are valid by the standard. The last cell may be open."""
        reading = _Reading(self._standard)
        for line in lines:
            reading.add(line)
        return reading.is_valid

    def undecided_from(self, lines: Sequence[str], *, at_eof: bool) -> int | None:
        """The first line of a sample whose quoting depends on later ones, or else the line count.
        None: it has an escape that the standard cannot explain."""
        start, width = 0, self._width_of(lines)
        while start < len(lines):
            verdict = self.judge(islice(lines, start, None), width)
            if verdict.has_run_out and not at_eof and verdict.quoting is not Quoting.STANDARD:
                return start
            if verdict.quoting is Quoting.SPARK or (verdict.quoting is Quoting.NEITHER and '\\"' in lines[start]):
                return None
            start += verdict.lines
        return len(lines)

    def _width_of(self, lines: Iterable[str]) -> int:
        """The usual width of the records before the first escape; 0 if they do not show one."""
        records = self._reader(takewhile(lambda line: '\\"' not in line, lines))
        try:
            widths = multimode(len(record) for record in records if len(record) > 1)
        except csv.Error:
            return 0
        return widths[0] if len(widths) == 1 else 0

    @staticmethod
    def requoted(record: str) -> str:
        """A record of Spark in the standard quoting. Only quoted cells have escapes."""
        return re.sub(f'"{_SPARK_TEXT}"', lambda cell: doubled(cell[0]), record)


def _is_decided(standard: _Reading, spark: _Reading) -> bool:
    if not standard.is_valid:
        return not spark.is_unfinished
    is_alone = not spark.is_valid or not (standard.is_open or spark.is_open)
    return bool(standard.lines) and is_alone


def with_literal_backslashes(lines: Iterable[str], openers: str) -> Iterator[str]:
    """Escaped records in which each backslash outside quoted cells is escaped, unless it escapes a
    quotation mark or a backslash. Spark does not quote a cell that only ends in one. `openers`:
    the characters after which a quotation mark opens a cell."""
    is_open = False

    def literal(token: re.Match[str]) -> str:
        nonlocal is_open
        if token[0] == '"':
            is_open = not is_open and (token.start() == 0 or token.string[token.start() - 1] in openers)
        return token[0] * 2 if token[0] == "\\" and not is_open else token[0]

    for line in lines:
        yield _TOKEN.sub(literal, line) if "\\" in line or line.count('"') % 2 else line


def doubled(text: str) -> str:
    """Escaped text in the standard quoting."""
    return re.sub(r'\\(")|\\(\\)', r"\1\1\2", text)
