# Matches a table's columns to a model's inputs.
from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final
from unicodedata import normalize

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.cells import is_number
from idunno.models.columns import by_position, listed
from idunno.models.signature import TEXT, TOKENS, Signature, row_size

TEXT_NAMES: Final = frozenset(
    (
        *("text", "texts", "sentence", "sentences", "review", "reviews", "comment", "comments", "message", "messages"),
        *("content", "title", "question", "tweet", "query", "prompt", "body", "headline", "document", "abstract"),
        *("summary", "description", "input", "utterance", "feedback", "selftext", "fulltext"),
    )
)
"""Common names of a string column."""
_COUNTS: Final = frozenset(("num", "number", "no", "nr", "n", "count", "total"))
"""Prefixes that make such a name a count: num_comments."""
_BRACKETS: Final = re.compile(r"\s*[(\[][^)\]]*[)\]]\s*$")


@dataclass(frozen=True, slots=True)
class Wanted:
    """The cells of one row, in the order of the model's inputs."""

    model: str  # the inputs, for errors
    inputs: tuple[str, ...]
    width: int | None  # how many; None: any number
    texts: tuple[bool, ...]  # whether each is text; a single entry applies to all
    names: tuple[str, ...] = ()  # (): columns are matched by position
    unclear: bool = False  # a flat line cannot be mapped to the inputs, as with sequences of rows

    @property
    def one_text(self) -> bool:
        return self.width in (1, None) and self.texts == (True,) and not self.names

    def is_text(self, place: int) -> bool:
        return self.texts[0] if len(self.texts) == 1 else self.texts[place]


def wanted(signature: Signature) -> Wanted:
    specs = signature.inputs
    sizes = [row_size(spec) for spec in specs]
    width = None if None in sizes else sum(size or 0 for size in sizes)
    kinds = {spec.type == TEXT for spec in specs}
    texts = tuple(kinds)
    if len(kinds) > 1:
        texts = tuple(spec.type == TEXT for spec, size in zip(specs, sizes, strict=True) for _ in range(size or 1))
    names: tuple[str, ...] = ()
    if all(spec.columns or (size == 1 and len(specs) > 1) for spec, size in zip(specs, sizes, strict=True)):
        names = tuple(name for spec in specs for name in spec.columns or (spec.name,))
    model = ", ".join(map(str, specs))
    unclear = sizes.count(None) > 1 or any(None in spec.row_shape and len(spec.row_shape) > 1 for spec in specs)
    return Wanted(model, tuple(spec.name for spec in specs), width, texts, names, unclear)


@dataclass(frozen=True, slots=True)
class Found:
    """The columns to read, in the order of the model's inputs, and a warning for the user."""

    places: tuple[int, ...]
    note: str = ""


def find(header: Sequence[str], want: Wanted) -> Found:
    """The wanted columns among those of a table with names. Raises InvalidArgument."""
    if want.unclear:
        check_tokens(header, want.inputs)
        raise InvalidArgument(f"a table's cells cannot be mapped to the model's input: use .jsonl for {want.model}")
    if want.names:
        return Found(_by_name(header, want))
    if want.width == len(want.inputs) == 1 and len(header) > 1:
        named = _places(header, spelled).get(spelled(want.inputs[0]), [])
        if len(named) == 1:
            others = any(name for name in header if name != header[named[0]])
            return Found((named[0],), f"the model expects one column: {header[named[0]]} was taken" if others else "")
    if want.one_text and len(header) > 1:
        return _text_column(header)
    if len(header) == want.width and len(header) > 1 and is_index(header[0]) and all(header[1:]):
        raise InvalidArgument(
            f"the first column has no name, as an index has none, and the input has {len(header) - 1} others "
            f"({listed(header[1:])}); the model expects {want.width}: {want.model}. Name that column if the model needs it"
        )
    places = tuple(range(len(header)))
    while len(places) > (want.width or 1) and is_index(header[places[0]]):
        places = places[1:]
        if want.width is None:
            note = "the first column has no name and was skipped"
            return Found(places, "; ".join(filter(None, (note, by_position(header[1:])))))
    if want.width not in (None, len(places)):
        raise InvalidArgument(
            f"the input has {len(places)} columns ({listed(header)}), the model expects {want.width}: {want.model}. "
            "Omit the others, or name the required ones in the model's .toml: columns = [...]"
        )
    return Found(places, by_position([header[place] for place in places]) if len(places) > 1 else "")


def check_tokens(names: Sequence[str], inputs: Sequence[str]) -> None:
    """Raises InvalidArgument for strings where the model takes its tokenizer's output."""
    if TOKENS in inputs and TOKENS not in names:
        has = f"the input has {listed(names)}; " if any(names) else ""
        raise InvalidArgument(
            f"{has}the model takes {listed(inputs)}, the numbers that its tokenizer makes of a string: tokenize the strings "
            "first, and give what the tokenizer returns, as .jsonl"
        )


def is_index(name: str) -> bool:
    """Whether a first column of this name is one that pandas or R added."""
    return re.fullmatch(r"(Unnamed: 0(\.\d+)?)?", name.strip()) is not None


def plain(name: str) -> str:
    """A name by its letters and digits alone, without a unit in brackets."""
    return "".join(filter(str.isalnum, _composed(_BRACKETS.sub("", name) or name)))


def spelled(name: str) -> str:
    """A name in lower case, without the separators between its words."""
    return re.sub(r"[\s_.()\[\]-]", "", _composed(name))


def _exported(name: str) -> str:
    """The name that skl2onnx gives to the input for a column: "rate %" is rate__."""
    return re.sub(r"^(?=\d)|[^\w+]", "_", name)


def _composed(name: str) -> str:
    """In lower case and NFC: macOS writes an umlaut as a vowel and a combining mark."""
    return name.casefold() if name.isascii() else normalize("NFC", name.casefold())


def _by_name(header: Sequence[str], want: Wanted) -> tuple[int, ...]:
    """Match exactly, then ignoring case and separators, then without a unit that one side lacks."""
    exact, exported, whole, bare = (_places(header, key) for key in (str, _exported, spelled, plain))
    required, required_bare = (Counter(map(key, want.names)) for key in (spelled, plain))
    places: list[int] = []
    lacking: list[str] = []
    for name in want.names:
        found = (
            exact.get(name)
            or exported.get(name)
            or (whole.get(spelled(name)) if required[spelled(name)] == 1 else None)
        )
        if not found and required_bare[plain(name)] == 1:
            has_unit = _BRACKETS.search(name) is not None
            found = [at for at in bare.get(plain(name), ()) if not (has_unit and _BRACKETS.search(header[at]))]
        if not found:
            lacking.append(name)
        elif len(found) > 1:
            raise InvalidArgument(f"the input has several columns that could be {name}: {listed(header)}")
        else:
            places.append(found[0])
    if lacking:
        raise InvalidArgument(
            f"the input has no column {listed(lacking)}: it has {listed(header)}; the model expects {listed(want.names, 9)}"
        )
    return tuple(places)


def _places(header: Sequence[str], key: Callable[[str], str]) -> dict[str, list[int]]:
    """The columns' positions by `key` of their names."""
    found: dict[str, list[int]] = {}
    for place, name in enumerate(header):
        if key(name):
            found.setdefault(key(name), []).append(place)
    return found


def names_some(names: Sequence[str], want: Wanted) -> bool:
    """Whether a record has names that the model expects, so that it is a header."""
    wanted = set(map(plain, want.names))
    return any(plain(name) in wanted and not is_number(name) for name in names if plain(name))


def is_text_name(name: str) -> bool:
    """Whether this is a common name of a string column."""
    words = re.sub(r"(?<=[a-z])(?=[A-Z])|[_.-]", " ", name.strip()).casefold().split()
    return 0 < len(words) < 3 and words[-1] in TEXT_NAMES and words[0] not in _COUNTS


def names_text(word: str, want: Wanted) -> bool:
    """Whether the first line is the name of the text column. "Great content" may be data."""
    word = word.strip()
    return word in want.inputs or (is_text_name(word) and len(word.split()) == 1 and word[-1].isalnum())


def _text_column(header: Sequence[str]) -> Found:
    usual = [place for place, name in enumerate(header) if plain(name) == "text"] or [
        place for place, name in enumerate(header) if is_text_name(name)
    ]
    if len(usual) != 1:
        which = "none of them has" if not usual else f"{listed([header[place] for place in usual])} have"
        raise InvalidArgument(
            f"the model expects one string, the input has the columns {listed(header)}, and {which} a common name for it: "
            "name that column text"
        )
    return Found((usual[0],), f"the model expects one string: it was taken from the column {header[usual[0]]!r}")
