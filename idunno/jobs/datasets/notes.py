"""The notes of splits, by cause.

Readers, models and plugins give their notes as sentences. Two have the same *cause* if they differ
only in numbers and quoted values. The counts in "3 of 8 strings ..." and "3 cells ..." add up.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Iterable
from typing import Annotated, Final, TypeAlias

import msgspec

from idunno.base.text import NOTE_CHARACTERS_MAX, masked, one_line

CAUSES_MAX: Final = 16
"""Of a split, and of a run, for harmless notes and for warnings each."""
_QUOTED: Final = r"""(?<!\w)(?:'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*")"""
_SENTENCE: Final = re.compile(rf"(?:{_QUOTED}|[^;]|;(?! ))+")
_EXAMPLE: Final = re.compile(rf", such as .*|{_QUOTED}|(?<!for )-?\b\d[\d,.]*")  # "for 3" names a column
_COUNT: Final = re.compile(r"(?:^|(?<=: ))(\d[\d,]{0,14})(?: of [\d,]+(?= )|(?= (?:cells|rows|strings|numbers) ))")


class Note(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, gc=False):
    """One sentence about a split. The ledger stores the first of each cause."""

    text: str
    is_warning: bool = False  # results may be wrong


CountedNotes: TypeAlias = Annotated[list[tuple[Note, int]], msgspec.Meta(max_length=2 * CAUSES_MAX + 1)]
LEFT_OUT: Final = Note("there are more notes than a run keeps: an ordinary job on such a file shows its own")


def sentences(joined: str) -> list[str]:
    """The notes that were joined with semicolons."""
    return [sentence.strip() for sentence in _SENTENCE.findall(joined)]


def cause_of(text: str) -> str:
    """A short id, which stands for the text in receipts and parts."""
    return f"{zlib.crc32(_EXAMPLE.sub('', with_count(text, 0)).encode()):08x}"


def with_count(text: str, count: int) -> str:
    """The text with this count in the place of its own, if it has one."""
    return _COUNT.sub(f"{count:,}", text, count=1)


def has_room(kept: Iterable[Note], new: Note) -> bool:
    """Whether another cause is kept. Harmless notes cannot displace a warning."""
    return sum(note.is_warning == new.is_warning for note in kept) < CAUSES_MAX


class Notes:
    """The notes of one split: the first of each cause, and the sum of their counts."""

    def __init__(self) -> None:
        self.first: dict[str, Note] = {}
        self.counts: dict[str, int] = {}

    def add(self, text: str, *, is_warning: bool = False, count: int | None = None) -> None:
        """Add one sentence. `count` replaces the one in its text."""
        note = Note(one_line(text, characters_max=NOTE_CHARACTERS_MAX), is_warning)
        if count is None:
            count = int(match[1].replace(",", "")) if (match := _COUNT.search(note.text)) else 0
        if (cause := cause_of(note.text)) not in self.first and not has_room(self.first.values(), note):
            cause, note, count = cause_of(LEFT_OUT.text), LEFT_OUT, 0
        self.first.setdefault(cause, note)
        self.counts[cause] = min(max(0, self.counts.get(cause, 0) + count), 1 << 50)

    def add_joined(self, joined: str, *, is_warning: bool = False) -> None:
        """Add the note of a reader or a model, which has any number of sentences."""
        for sentence in sentences(masked(joined)):
            self.add(sentence, is_warning=is_warning)

    def extend(self, counted: CountedNotes, prefix: str = "") -> None:
        """Add what another process has `counted`."""
        for note, count in counted:
            self.add(prefix + note.text, is_warning=note.is_warning, count=count)

    def counted(self) -> CountedNotes:
        return [(note, self.counts[cause]) for cause, note in self.first.items()]
