# Matches a table's columns to a model's inputs.
from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from shlex import quote
from typing import TYPE_CHECKING, Final
from unicodedata import normalize

from idunno.base.errors import InvalidArgument
from idunno.formats.table_parts import Value
from idunno.inputs.common.cells import is_number
from idunno.models.columns import by_position, listed
from idunno.models.options import NO_OPTIONS, Options
from idunno.models.signature import (
    ARRAY,
    TEXT,
    TOKENS,
    Signature,
    declared_columns,
    row_size,
    takes_frame,
    takes_media,
    takes_raw,
)

if TYPE_CHECKING:  # it imports NumPy, which the client must not load
    from idunno.inputs.common.rows import Reader

TEXT_NAMES: Final = frozenset(
    (
        *("text", "texts", "sentence", "sentences", "review", "reviews", "comment", "comments", "message", "messages"),
        *("content", "title", "question", "tweet", "query", "prompt", "body", "headline", "document", "abstract"),
        *("summary", "description", "input", "utterance", "feedback", "selftext", "fulltext"),
    )
)
"""Common names of a string column."""
_COUNT_PREFIXES: Final = frozenset(("num", "number", "no", "nr", "n", "count", "total"))
"""Prefixes that make such a name a count: num_comments."""
_BRACKETS: Final = re.compile(r"(?<!\s)\s*[(\[][^)\]]{0,200}[)\]]\s*$")
"""A unit at the end of a name. The bound and the lookbehind keep a search linear."""
_NOT_ALPHANUMERIC: Final = re.compile(r"[^a-z0-9]+")


class MissingColumns(InvalidArgument):
    """A table lacks columns that the model or the user has named."""

    def __init__(self, message: str, *, features: Sequence[str] = (), kept: str = "") -> None:
        super().__init__(message)
        self.features, self.kept = features, kept


@dataclass(frozen=True, slots=True)
class ColumnSpec:
    """The cells that a model expects in one row, in the order of the model's inputs."""

    model: str  # the inputs as shown in error messages
    inputs: tuple[str, ...]
    width: int | None  # the cell count; None: any number
    text_mask: tuple[bool, ...]  # whether each is text; a single entry applies to all
    names: tuple[str, ...] = ()  # (): columns are matched by position
    is_nested: bool = False  # a flat line cannot be mapped to the inputs, as with sequences of rows
    keep: tuple[str, ...] = ()  # this and the next two are as in Options
    keep_all: bool = False
    drop: tuple[str, ...] = ()
    is_open: bool = False  # the model names no columns, and gets all under their own names
    is_literal: bool = False  # and it has no fields either, so it gets the table as pandas reads it
    keeps_index: bool = False  # the unnamed one that pandas stores in Parquet
    is_chosen: bool = False  # the caller has given the name, not the model
    is_untyped: bool = False  # the cells stay strings, and `text_mask` is a guess from the first rows
    inferred: frozenset[int] = frozenset()  # the columns of such a table whose types the model does not declare
    separator: str = ""  # of delimited text; "": the one that fits the model
    constants: tuple[tuple[str, Value], ...] = ()  # more columns, unless the file has them: those of its folders
    columnar: Callable[..., Reader] | None = None  # opens a Parquet file in place of Columnar
    header: tuple[str, ...] = ()  # the columns of a table that does not name them
    is_sparse: bool = False  # it is a part of a table, so JSON may lack a field in all its rows

    @property
    def is_one_text(self) -> bool:
        return self.width in (1, None) and self.text_mask == (True,) and not self.names

    def is_text(self, index: int) -> bool:
        return self.text_mask[0] if len(self.text_mask) == 1 else self.text_mask[index]

    def without(self, names: Iterable[str]) -> ColumnSpec:
        """For a table that lacks these kept or dropped columns."""
        lacking = set(map(fold_name, names))
        keep, drop = (tuple(one for one in some if fold_name(one) not in lacking) for some in (self.keep, self.drop))
        return replace(self, keep=keep, drop=drop)

    def numbers(self, indices: Sequence[int]) -> list[int]:
        """The positions of the columns that the model declares as numbers. `indices`: of all."""
        return [index for at, index in enumerate(indices) if not self.is_text(at) and at not in self.inferred]


def column_spec(signature: Signature, options: Options = NO_OPTIONS) -> ColumnSpec:
    """Raises InvalidArgument for a chosen column that the model cannot use."""
    specs = signature.inputs
    sizes = [row_size(spec) for spec in specs]
    width = None if None in sizes else sum(size or 0 for size in sizes)
    kinds = {spec.type == TEXT for spec in specs}
    text_mask = tuple(kinds)
    if len(kinds) > 1:
        text_mask = tuple(spec.type == TEXT for spec, size in zip(specs, sizes, strict=True) for _ in range(size or 1))
    names: tuple[str, ...] = ()
    if all(spec.columns or (size == 1 and len(specs) > 1) for spec, size in zip(specs, sizes, strict=True)):
        names = tuple(name for spec in specs for name in spec.columns or (spec.name,))
    is_open = takes_raw(signature) and not names and not options.column and specs[0].meaning != ARRAY
    width, training = None if specs[0].meaning == ARRAY else width, signature.training
    if is_open and takes_frame(signature) and training and (training.width or int in map(type, training.categories)):
        is_open, width = False, training.width or None  # an estimator that was fitted on an array of objects
    model = ", ".join(map(str, specs))
    is_nested = sizes.count(None) > 1 or any(None in spec.row_shape and len(spec.row_shape) > 1 for spec in specs)
    if options.column:
        if takes_media(signature):
            text_mask = (True,)
        elif not signature.stepwise and (len(specs) > 1 or text_mask != (True,) or width not in (1, None)):
            raise InvalidArgument(f"--column is for a model of one string, image or file, but the model takes {model}")
        names, width, is_nested = (options.column,), 1, False
    inputs = tuple(spec.name for spec in specs)
    return ColumnSpec(
        model,
        inputs,
        width,
        text_mask,
        names,
        is_nested,
        options.keep,
        options.keep_all,
        options.drop,
        is_open,
        is_open and not signature.stepwise and (takes_frame(signature) or not declared_columns(signature)),
        is_chosen=bool(options.column),
        header=options.names,
    )


@dataclass(frozen=True, slots=True)
class ColumnMatch:
    """The columns to read, in the order of the model's inputs, and a warning for the user."""

    indices: tuple[int, ...]
    note: str = ""


def match_columns(header: Sequence[str], want: ColumnSpec) -> ColumnMatch:
    """Find the expected columns in a table's header. Raises InvalidArgument."""
    if want.is_nested:
        check_tokenized(header, want.inputs)
        raise InvalidArgument(f"a table's cells cannot be mapped to the model's input: use .jsonl for {want.model}")
    if want.names:
        return ColumnMatch(_match_names(header, want))
    if want.width == len(want.inputs) == 1 and len(header) > 1:
        named = _index_by(header, fold_name).get(fold_name(want.inputs[0]), [])
        if len(named) == 1:
            others = any(name for name in header if name != header[named[0]])
            return ColumnMatch(
                (named[0],), f"the model expects one column: {header[named[0]]} was taken" if others else ""
            )
    if want.is_one_text and len(header) > 1:
        return _text_column(header)
    if (want.keep or want.drop) and not want.is_one_text:
        rest = _features(header, want)
        found = match_columns([header[index] for index in rest], replace(want, keep=(), drop=()))
        return ColumnMatch(tuple(rest[index] for index in found.indices), found.note)
    if len(header) == want.width and len(header) > 1 and is_index(header[0]) and all(header[1:]):
        raise InvalidArgument(
            f"the first column has no name, as an index has none, and the input has {len(header) - 1} others "
            f"({listed(header[1:])}); the model expects {want.width}: {want.model}. Name that column if the model needs it"
        )
    indices = tuple(range(len(header)))
    while len(indices) > (want.width or 1) and is_index(header[indices[0]]):
        indices = indices[1:]
        if want.width is None:
            note = "the first column has no name and was skipped"
            return ColumnMatch(indices, "; ".join(filter(None, (note, by_position(header[1:])))))
    if want.width not in (None, len(indices)):
        raise InvalidArgument(
            f"the input has {len(indices)} columns ({listed(header)}), the model expects {want.width}: {want.model}. "
            "Omit the others, or name the required ones in the model's .toml: columns = [...]"
        )
    return ColumnMatch(indices, by_position([header[index] for index in indices]) if len(indices) > 1 else "")


def _features(header: Sequence[str], want: ColumnSpec) -> list[int]:
    """The columns that are neither dropped nor kept, for an array. Only its width can show that a
    kept column is no feature. Raises InvalidArgument."""
    dropped, kept = ({find_column(header, name) for name in names} for names in (want.drop, want.keep))
    rest = [index for index in range(len(header)) if index not in dropped and index not in kept]
    if (unsure := [header[index] for index in sorted(kept - dropped)]) and len(rest) < (want.width or len(header)):
        fault = f"needs {want.width} columns" if want.width else "takes any number of columns"
        advice = "" if want.width else f"give --drop {quote(','.join(unsure))} to leave them out, or "
        raise InvalidArgument(
            f"the model {fault} by position, so it may need the kept {listed(unsure)}: {advice}use --keep-all to "
            "pass every column"
        )
    if not rest:
        raise InvalidArgument("--drop leaves no column for the model")
    return rest


def find_column(header: Sequence[str], name: str) -> int:
    """The position of a column that a user has named. Raises InvalidArgument."""
    found = _index_by(with_unnamed(header), str).get(name) or _index_by(header, fold_name).get(fold_name(name), [])
    found = found or _index_by(header[:1], lambda first: fold_name(first.lstrip("# "))).get(fold_name(name), [])
    if len(found) != 1:
        what = "several columns that could be" if found else "no column"
        message = f"the input has {what} {name[:80]}: it has {listed(header, 9)}"
        raise InvalidArgument(message) if found else MissingColumns(message, kept=name)
    return found[0]


def with_unnamed(header: Sequence[str]) -> list[str]:
    """With the names that pandas gives to columns without one."""
    return [name or f"Unnamed: {index}" for index, name in enumerate(header)]


def numbered(header: Sequence[str]) -> list[str]:
    """As `with_unnamed`, and with the names that pandas gives to repeated ones: a, a.1, a.2.
    Columns without a name come last."""
    names, counts = with_unnamed(header), Counter[str]()
    taken = set(names)
    for index in sorted(range(len(names)), key=lambda at: not header[at]) if len(taken) < len(names) else ():
        name = names[index]
        while counts[name] and names[index] in taken:
            names[index], counts[name] = f"{name}.{counts[name]}", counts[name] + 1
        counts[name] = counts[name] or 1
        taken.add(names[index])
    return names


def check_tokenized(names: Sequence[str], inputs: Sequence[str]) -> None:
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


def bare_name(name: str) -> str:
    """A name by its letters and digits alone, without a unit in brackets."""
    return "".join(filter(str.isalnum, _fold_case(_BRACKETS.sub("", name) or name)))


def fold_name(name: str) -> str:
    """A name in lower case, without the separators between its words."""
    return re.sub(r"[\s_.()\[\]-]", "", _fold_case(name))


def _onnx_name(name: str) -> str:
    """The name that skl2onnx gives to the input for a column: "rate %" is rate__."""
    return re.sub(r"^(?=\d)|[^\w+]", "_", name)


def _fold_case(name: str) -> str:
    """In lower case and NFC: macOS writes an umlaut as a vowel and a combining mark."""
    return name.casefold() if name.isascii() else normalize("NFC", name.casefold())


def possible_columns(header: Sequence[str], names: Sequence[str]) -> dict[str, list[int]]:
    """For each name, the positions of the columns that match it: exactly, or else ignoring case and
    separators, or else without a unit that one side lacks."""
    exact = _index_by(with_unnamed(header), str)
    if len(exact) < len(header) and not (set(numbered(header)) - exact.keys()).isdisjoint(names):
        exact = _index_by(numbered(header), str)  # else a repeated name is ambiguous
    if all(name in exact for name in names):  # as usual; an engine asks for each batch
        return {name: exact[name] for name in names}
    exported, folded, bare = (_index_by(header, key) for key in (_onnx_name, fold_name, bare_name))
    required, required_bare = (Counter(map(key, names)) for key in (fold_name, bare_name))
    possible = {}
    for name in names:
        found = (
            exact.get(name)
            or exported.get(name)
            or (folded.get(fold_name(name)) if required[fold_name(name)] == 1 else None)
        )
        if not found and required_bare[bare_name(name)] == 1:
            has_unit = _BRACKETS.search(name) is not None
            found = [i for i in bare.get(bare_name(name), ()) if not (has_unit and _BRACKETS.search(header[i]))]
        possible[name] = found or []
    return possible


def surely_lacks(header: Sequence[str], bare: str) -> bool:
    """A quick test that no column is possible for a name, of which this is the `bare_name`."""
    text = "".join(header)
    return text.isascii() and all(header) and bare not in _NOT_ALPHANUMERIC.sub("", text.lower())


def _match_names(header: Sequence[str], want: ColumnSpec) -> tuple[int, ...]:
    """The one column for each of the model's names. Raises InvalidArgument."""
    possible = possible_columns(header, want.names)
    indices: list[int] = []
    missing: list[str] = []
    for name in want.names:
        found = possible[name]
        if not found:
            missing.append(name)
        elif len(found) > 1:
            raise InvalidArgument(f"the input has several columns that could be {name}: {listed(header)}")
        else:
            indices.append(found[0])
    if missing:
        raise MissingColumns(
            f"the input has no column {listed(missing)}: it has {listed(header)}; the model expects {listed(want.names, 9)}",
            features=missing,
        )
    return tuple(indices)


def _index_by(header: Sequence[str], key: Callable[[str], str]) -> dict[str, list[int]]:
    """The columns' positions by `key` of their names."""
    found: dict[str, list[int]] = {}
    for index, name in enumerate(header):
        if key(name):
            found.setdefault(key(name), []).append(index)
    return found


def has_all_names(record: Sequence[str], names: Sequence[str]) -> bool:
    """Whether a record has all these names, in any order."""
    return set(map(fold_name, names)) <= set(map(fold_name, record))


def has_expected_name(names: Sequence[str], want: ColumnSpec) -> bool:
    """Whether a record has names that the model expects, so that it is a header."""
    expected = set(map(bare_name, want.names))
    return any(bare_name(name) in expected and not is_number(name) for name in names if bare_name(name))


def is_text_name(name: str) -> bool:
    """Whether this is a common name of a string column."""
    words = re.sub(r"(?<=[a-z])(?=[A-Z])|[_.-]", " ", name.strip()).casefold().split()
    return 0 < len(words) < 3 and words[-1] in TEXT_NAMES and words[0] not in _COUNT_PREFIXES


def is_text_header(word: str, want: ColumnSpec) -> bool:
    """Whether the first line is the name of the text column. "Great content" may be data."""
    word = word.strip()
    return word in want.inputs or (is_text_name(word) and len(word.split()) == 1 and word[-1].isalnum())


def _text_column(header: Sequence[str]) -> ColumnMatch:
    hits = [index for index, name in enumerate(header) if bare_name(name) == "text"] or [
        index for index, name in enumerate(header) if is_text_name(name)
    ]
    if len(hits) != 1:
        which = "none of them has" if not hits else f"{listed([header[index] for index in hits])} have"
        raise InvalidArgument(
            f"the model expects one string, the input has the columns {listed(header)}, and {which} a common name for it: "
            "name that column text, or choose it with --column"
        )
    return ColumnMatch((hits[0],), f"the model expects one string: it was taken from the column {header[hits[0]]!r}")
