# The stages that split texts into words, and count them.
from __future__ import annotations

import re
import struct
from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from itertools import chain
from typing import Annotated, Final, TypeAlias

import msgspec
import numpy as np

from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.sparkml import tables, vectors
from idunno.plugins.runtimes.sparkml.columns import STRINGS, VECTORS, WORDS, Builder, Column, Slot
from idunno.plugins.runtimes.sparkml.patterns import Untranslatable, translate
from idunno.plugins.runtimes.sparkml.vectors import DENSE_WIDTH_MAX, Vectors

HASHES_KEPT: Final = 1 << 16
KEPT_LENGTH_MAX: Final = 40
"""Longer words are rare, and would let the cache of hashes grow without a bound."""
_SPACE: Final = re.compile(r"\s", re.ASCII)
_MARKS: Final = r"[\u0300-\u036f]*"
_LETTERS: Final = rf"(?:[^\W\d_\u3005\u3041-\u30ff\u4e00-\u9fff]{_MARKS})+"
_DIGITS: Final = rf"(?:\d{_MARKS})+"
_WORD: Final = re.compile(
    rf"""(?:{_LETTERS}(?:[-_.'"\u2010-\u2015\u2027]{_LETTERS})*|{_DIGITS}(?:[.,'"]{_DIGITS})*)+"""
)
"""What Java's BreakIterator keeps together."""
_OWN_CASE_RULES: Final = ("tr", "az", "lt")
_MASK: Final = 0xFFFF_FFFF

Words: TypeAlias = Sequence[Sequence[str]]
_Positive: TypeAlias = Annotated[int, msgspec.Meta(ge=1, le=2**31 - 1)]


def split(pattern: re.Pattern[str], text: str) -> list[str]:
    """As Java does: without empty strings at the end, unless nothing matches."""
    parts = pattern.split(text)
    while text and parts and not parts[-1]:
        parts.pop()
    return parts


def lower(text: str) -> str:
    """As Java does: a sigma is final if it is the last of several cased letters in its word. Python
    looks only at its neighbours."""
    return (_WORD.sub(_with_final_sigma, text).replace("Σ", "σ") if "Σ" in text else text).lower()


def _with_final_sigma(match: re.Match[str]) -> str:
    word = match[0]
    cased = [at for at, letter in enumerate(word) if letter.islower() or letter.istitle()]
    return f"{word[: cased[-1]]}ς{word[cased[-1] + 1 :]}" if len(cased) > 1 and word[cased[-1]] == "Σ" else word


def _tokenizer(slot: Slot) -> Column:
    return slot.made(WORDS, lambda texts: [split(_SPACE, lower(text)) for text in texts], slot.source(STRINGS))


def _regex_tokenizer(slot: Slot) -> Column:
    stage = slot.stage
    given, shortest = stage.param("pattern", str), stage.param("minTokenLength", int)
    try:
        pattern = translate(given)
    except Untranslatable as error:
        raise stage.unsupported(
            f"the pattern {given[:80]}",
            f"it has {error}; see `idunno docs spark-ml-and-jvm` for what a pattern may have",
        ) from None
    tokens = partial(split, pattern) if stage.param("gaps", bool) else pattern.findall
    case: Callable[[str], str] = lower if stage.param("toLowercase", bool) else str

    def words(text: str) -> list[str]:
        return [word for word in tokens(case(text)) if len(word) >= shortest or _utf16_length(word) >= shortest]

    return slot.made(WORDS, lambda texts: list(map(words, texts)), slot.source(STRINGS))


def _utf16_length(word: str) -> int:
    return len(word) + sum(character > "\uffff" for character in word)


def _stop_words(slot: Slot) -> Column:
    stage = slot.stage
    is_exact, locale = stage.param("caseSensitive", bool), stage.param("locale", str)
    if not is_exact and re.split("[-_]", locale.lower())[0] in _OWN_CASE_RULES:
        raise stage.unsupported(f"the locale {locale[:20]}", "set another locale, or caseSensitive")
    case: Callable[[str], str] = str if is_exact else lower
    stops = frozenset(map(case, stage.param("stopWords", list[str])))

    def compute(rows: Words) -> Words:
        return [[word for word in words if case(word) not in stops] for words in rows]

    return slot.made(WORDS, compute, slot.source(WORDS))


def _ngrams(slot: Slot) -> Column:
    n = slot.stage.param("n", _Positive)

    def compute(rows: Words) -> Words:
        return [[" ".join(words[at : at + n]) for at in range(len(words) - n + 1)] for words in rows]

    return slot.made(WORDS, compute, slot.source(WORDS))


def murmur3(word: str, is_old: bool) -> int:
    """MurmurHash3 in 32 bits with Spark's seed, as a signed number. `is_old`: Spark 2 mixed each of
    the last bytes as if it were a whole block."""
    data, state = word.encode(errors="replace"), 42
    whole = len(data) // 4
    blocks, tail = struct.unpack_from(f"<{whole}I", data), data[4 * whole :]
    for block in chain(blocks, struct.unpack(f"{len(tail)}b", tail) if is_old else ()):
        state = (_rotated(state ^ _scrambled(block), 13) * 5 + 0xE6546B64) & _MASK
    if not is_old:
        state ^= _scrambled(int.from_bytes(tail, "little"))
    state ^= len(data)
    state = (state ^ state >> 16) * 0x85EBCA6B & _MASK
    state = (state ^ state >> 13) * 0xC2B2AE35 & _MASK
    state ^= state >> 16
    return state - (state >> 31 << 32)


def _scrambled(block: int) -> int:
    return _rotated(block * 0xCC9E2D51 & _MASK, 15) * 0x1B873593 & _MASK


def _rotated(value: int, bits: int) -> int:
    return (value << bits | value >> 32 - bits) & _MASK


def _counter(slot: Slot, width: int, column_of: Callable[[str], int], least: float = 0.0) -> Column:
    """`column_of` gives -1 for a word that is not counted. `least`: the count below which a word is
    dropped, or its share of the row's words."""
    is_binary = slot.stage.param("binary", bool)

    def compute(given: Words) -> Vectors:
        lengths = np.fromiter(map(len, given), np.int64, len(given))
        columns: Array = np.fromiter(map(column_of, chain.from_iterable(given)), np.int64)
        cells = np.arange(len(given)).repeat(lengths) * width + columns
        cells, counts = np.unique(cells[columns >= 0], return_counts=True)
        rows, columns = np.divmod(cells, width)
        kept = counts >= (least if least >= 1 else lengths[rows] * least)
        values = np.ones(len(counts)) if is_binary else counts.astype(float)
        return vectors.of_cells(rows[kept], columns[kept], values[kept], (len(given), width))

    return slot.made(VECTORS, compute, slot.source(WORDS), width=width, is_sparse=width > DENSE_WIDTH_MAX)


def _hashing(slot: Slot) -> Column:
    width: int = slot.stage.param("numFeatures", _Positive)
    is_old = slot.stage.release < (3, 0)

    def column_of(word: str) -> int:
        return murmur3(word, is_old) % width

    kept = lru_cache(HASHES_KEPT)(column_of)
    return _counter(slot, width, lambda word: kept(word) if len(word) <= KEPT_LENGTH_MAX else column_of(word))


def _counting(slot: Slot) -> Column:
    (words,) = tables.learnt(slot.stage, vocabulary=Annotated[list[str], msgspec.Meta(min_length=1)])
    columns = {word: at for at, word in enumerate(words)}
    return _counter(slot, len(words), lambda word: columns.get(word, -1), slot.stage.param("minTF", float))


BUILDERS: Final[dict[str, Builder]] = {
    "CountVectorizerModel": _counting,
    "HashingTF": _hashing,
    "NGram": _ngrams,
    "RegexTokenizer": _regex_tokenizer,
    "StopWordsRemover": _stop_words,
    "Tokenizer": _tokenizer,
}
