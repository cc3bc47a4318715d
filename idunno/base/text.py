# Text that comes from elsewhere: bounds for a model's error message, and the decoding of documents.
from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

NOTE_CHARACTERS_MAX: Final = 300
"""The length of a warning about how an input was read. A job stores it in the replicated log."""


def escaped(text: str) -> str:
    """`text` on one line, with control characters escaped."""
    if text.isprintable():
        return text
    return "".join(
        letter if letter.isprintable() or letter == "\t" else letter.encode("unicode_escape").decode()
        for letter in text
    )


MASKS: Final[list[Callable[[str], str]]] = []
"""Only the process of a model with secrets has one."""


def masked(text: str) -> str:
    """`text` without this process's secrets. Call it before a text is cut."""
    for mask in MASKS:
        text = mask(text)
    return text


def one_line(text: str, *, characters_max: int = 500) -> str:
    """`text` as one printable line of bounded length, for errors that quote text from elsewhere.

    A long text is cut in the middle: an error says what failed at its beginning, and why at its
    end.
    """
    text = masked(text)
    if len(text) > 8 * characters_max:
        text = f"{text[: 4 * characters_max]} {text[-4 * characters_max :]}"
    line = " ".join("".join(c if c.isprintable() else " " for c in text).split())
    if len(line) <= characters_max:
        return line
    tail = characters_max // 2
    return f"{line[: characters_max - tail - 5].rstrip()} ... {line[-tail:].lstrip()}"


def join_notes(*notes: str) -> str:
    """Several warnings for a client as one, without those that are empty or repeated."""
    return "; ".join(dict.fromkeys(filter(None, notes)))


def some_of(names: Sequence[str], most: int = 6) -> str:
    """The first names, and how many more there are."""
    more = f" and {len(names) - most:,} more" if len(names) > most else ""
    return ", ".join(names[:most]) + more


def document_text(content: bytes, errors: str = "strict") -> str:
    """A text file as editors and shells save it: UTF-8, UTF-16 or UTF-32, with or without a byte
    order mark. Every document that users write is decoded here. Raises UnicodeDecodeError."""
    import json  # most programs that import this module read no document

    return content.decode(json.detect_encoding(content), errors)


def sentence(text: str) -> str:
    """The text with a capital and a full stop. One that begins with a name keeps its case."""
    first = text.partition(" ")[0]
    return f"{text[:1].upper() + text[1:] if first.isalpha() else text}{'' if text.endswith('.') else '.'}"
