# Turns texts and pairs of texts into token ids, as transformers does.
#
# Rule 1: the limit on the length is the repository's, not the one in tokenizer.json, which is often
#         left over from training.
# Rule 2: the cost of a text is bounded by that limit. Its characters are cut before it is
#         tokenised, and its ids are cut here: tokenizers would make every window of the remainder,
#         and for a pair every combination of two.
from __future__ import annotations

import re
from collections.abc import Generator, Iterable, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeAlias

import numpy as np
from tokenizers import AddedToken, Tokenizer, decoders, models, normalizers, pre_tokenizers, processors

from idunno.plugins.runtimes.encoder.settings import Tokenization
from idunno.plugins.runtimes.encoder.transformer import SPECIAL_TOKENS, WORD_PIECES
from idunno.plugins.runtimes.interface.arrays import Array

Row: TypeAlias = tuple[str, ...]
"""A text, or a pair."""
TOKEN_CHARACTERS_MAX: Final = 64
"""A text is read up to this many characters for each token of the limit. Prose has about five."""
STEP_CHARACTERS: Final = 32_000
"""Tokenising this many takes about 10 ms."""
_SURROGATE: Final = re.compile("[\ud800-\udfff]")
_BERT: Final = {f"{name}_token": f"[{name.upper()}]" for name in ("unk", "cls", "sep", "pad", "mask")}
_MPNET: Final = {
    "unk_token": "[UNK]",
    "cls_token": "<s>",
    "sep_token": "</s>",
    "pad_token": "<pad>",
    "mask_token": "<mask>",
}


class Tokens(NamedTuple):
    ids: list[int]
    types: list[int]
    is_truncated: bool


class Piece(NamedTuple):
    """A token of a text, and where it is among the ids and in the text."""

    position: int
    token: str
    start: int
    end: int


class Located(NamedTuple):
    """For each token of a text: its id, the number of its word, and its start and end."""

    ids: Array
    words: Array
    offsets: Array


class _Part(NamedTuple):
    """Of the template of a row: a text by its number, or special tokens."""

    text: int | None
    ids: list[int]
    type: int


class TextTokenizer:
    def __init__(self, folder: Path, settings: Tokenization) -> None:
        self._tokenizer, self._settings, self.tokens_max = _open(folder, settings), settings, settings.tokens_max
        self._characters_max = settings.tokens_max * TOKEN_CHARACTERS_MAX
        self._templates = {count: self._template(count) for count in (1, 2)}

    def encode(self, rows: Sequence[Row], *, keeps_second: bool = False) -> Generator[None, None, list[Tokens]]:
        """It yields between parts of the work. `keeps_second`: only the first text of a pair is
        truncated, unless the second one leaves no room for it."""
        ids: dict[str, list[int]] = {}
        size = 0
        for text in dict.fromkeys(text for row in rows for text in row):  # a query is in many pairs
            if size > STEP_CHARACTERS:
                size = 0
                yield
            clipped = self._clip(text)
            found = self._tokenizer.encode_batch_fast([clipped], add_special_tokens=False)[0].ids
            ids[text], size = self._cut(found, 2 * self.tokens_max), size + len(clipped)
        return [self._join(row, [ids[text] for text in row], keeps_second) for row in rows]

    def may_truncate(self, row: Row) -> bool:
        """ASCII has at most a token for each character, and one for a space before the first."""
        return sum(len(text) + 1 for text in row) > self.room(len(row)) or not all(map(str.isascii, row))

    def prompt_length(self, prompt: str) -> int:
        """The number of tokens before those of the text that follows it."""
        ids = self._tokenizer.encode(self._clip(prompt), add_special_tokens=False).ids
        return self._specials_before_last(1) + len(ids) if prompt else 0

    def pieces(self, text: str) -> list[Piece]:
        """The tokens that `encode` keeps of this text. An unknown one is its characters."""
        clipped = self._clip(text)
        found = self._tokenizer.encode(clipped, add_special_tokens=False)
        unknown = getattr(self._tokenizer.model, "unk_token", None) or "<unk>"
        kept = self._cut(list(zip(found.tokens, found.offsets, strict=True)), self.room(1))
        skipped = len(text) - len(clipped) if self._settings.keeps_end else 0
        return [
            Piece(position, clipped[start:end] if token == unknown else token, skipped + start, skipped + end)
            for position, (token, (start, end)) in enumerate(kept, self._specials_before_last(1))
        ]

    def locate(self, text: str) -> Located:
        """All tokens, so the caller must bound the text."""
        found = self._tokenizer.encode(_SURROGATE.sub("\ufffd", text), add_special_tokens=False)
        return Located(*(np.array(values, np.int32) for values in (found.ids, found.word_ids, found.offsets)))

    def pair(self, first: list[int], second: list[int]) -> tuple[Tokens, int]:
        """The row of two texts that fit, and the position of the second."""
        return self._join(("", ""), [first, second], False), self._specials_before_last(2) + len(first)

    def word(self, pieces: Iterable[Piece]) -> str:
        tokens, decoder = [piece.token for piece in pieces], self._tokenizer.decoder
        return " ".join(tokens) if decoder is None else str(decoder.decode(tokens))

    def room(self, count: int) -> int:
        """For the tokens of `count` texts in one row."""
        return max(count, self.tokens_max - sum(len(part.ids) for part in self._templates[count]))

    def _specials_before_last(self, count: int) -> int:
        """The number of special tokens before the last text, in a row of `count` texts."""
        template = self._templates[count]
        return sum(len(part.ids) for part in template[: [part.text for part in template].index(count - 1)])

    def _clip(self, text: str) -> str:
        text = text[-self._characters_max :] if self._settings.keeps_end else text[: self._characters_max]
        return text if text.isascii() else _SURROGATE.sub("\ufffd", text)

    def _cut(self, items: list[Any], count: int) -> list[Any]:
        return items[max(0, len(items) - count) :] if self._settings.keeps_end else items[:count]

    def _join(self, row: Row, texts: list[list[int]], keeps_second: bool) -> Tokens:
        lengths = [len(one) for one in texts]
        kept = _shares(lengths, self.room(len(row)), keeps_second)
        ids, types = list[int](), list[int]()
        for part in self._templates[len(row)]:
            some = part.ids if part.text is None else self._cut(texts[part.text], kept[part.text])
            ids += some
            types += [part.type] * len(some)
        return Tokens(ids, types, kept != lengths or max(map(len, row)) > self._characters_max)

    def _template(self, count: int) -> list[_Part]:
        """Found by trying, since post-processors do not tell."""
        found = self._tokenizer.encode(*["a"] * count)
        types = found.type_ids if self._settings.has_types else [0] * len(found.ids)
        tokens = zip(found.special_tokens_mask, types, found.ids, strict=True)
        length, seen, parts = len(self._tokenizer.encode("a", add_special_tokens=False)), 0, []
        for is_special, type_, id_ in tokens:
            if is_special:
                parts.append(_Part(None, [id_], type_))
            else:
                parts += [] if seen % length else [_Part(seen // length, [], type_)]
                seen += 1
        return parts


def _shares(lengths: list[int], room: int, keeps_second: bool) -> list[int]:
    """How many tokens each text keeps. Of a pair, the longer one loses first."""
    if sum(lengths) <= room or len(lengths) == 1:
        return [min(length, room) for length in lengths]
    first, second = lengths
    if keeps_second and second < room:
        return [room - second, second]
    shorter = min(first, second, room // 2)
    return [room - shorter, shorter] if first > second else [shorter, room - shorter]


def _open(folder: Path, settings: Tokenization) -> Any:
    """transformers builds the tokenizers of known classes from tokenizer_config.json, and takes
    only their vocabulary from the file."""
    family, config, path = settings.family, settings.config, str(folder / settings.file)
    tokenizer = _word_piece(path, family, config) if path.endswith(".txt") else Tokenizer.from_file(path)
    tokenizer.no_padding()
    tokenizer.no_truncation()
    if family in WORD_PIECES and isinstance(tokenizer.model, models.WordPiece):
        tokenizer.normalizer = normalizers.BertNormalizer(
            handle_chinese_chars=config.get("tokenize_chinese_chars", True),
            strip_accents=config.get("strip_accents"),
            lowercase=config.get("do_lower_case", True),
        )
    elif family == "roberta" and isinstance(tokenizer.pre_tokenizer, pre_tokenizers.ByteLevel):
        tokenizer.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=config.get("add_prefix_space", False))
    elif family in ("xlmroberta", "camembert") and isinstance(tokenizer.model, models.Unigram):
        spaces = pre_tokenizers.Metaspace(prepend_scheme="always" if config.get("add_prefix_space", True) else "never")
        tokenizer.pre_tokenizer = pre_tokenizers.Sequence([pre_tokenizers.WhitespaceSplit(), spaces])
    if settings.lower_case:
        tokenizer.normalizer = normalizers.Sequence([normalizers.Lowercase(), *filter(None, [tokenizer.normalizer])])
    if path.endswith(".txt"):  # after the normalizer, which applies to them too
        _add_tokens(tokenizer, family, config)
    return tokenizer


def _word_piece(path: str, family: str, config: dict[str, Any]) -> Any:
    special = {key: token.content for key, token in _special_tokens(family, config).items()}
    with open(path, encoding="utf-8", newline="\n") as lines:
        vocabulary = {line.rstrip("\r\n"): number for number, line in enumerate(lines)}
    tokenizer = Tokenizer(models.WordPiece(vocabulary, unk_token=special["unk_token"]))
    tokenizer.pre_tokenizer, tokenizer.decoder = pre_tokenizers.BertPreTokenizer(), decoders.WordPiece()
    sep, cls = ((special[key], vocabulary[special[key]]) for key in ("sep_token", "cls_token"))
    template = processors.RobertaProcessing if family == "mpnet" else processors.BertProcessing
    tokenizer.post_processor = template(sep, cls)
    return tokenizer


def _add_tokens(tokenizer: Any, family: str, config: dict[str, Any]) -> None:
    special = [*_special_tokens(family, config).values(), *(_token(one, True) for one in config["special"])]
    names = {token.content for token in special}
    tokenizer.add_tokens([_token(one, one["content"] in names) for one in config["added"]])
    tokenizer.add_tokens(special)


def _special_tokens(family: str, config: dict[str, Any]) -> dict[str, Any]:
    given = (_MPNET if family == "mpnet" else _BERT) | config
    return {key: _token(given[key], True) for key in SPECIAL_TOKENS if key in given}


def _token(given: str | dict[str, Any], is_special: bool) -> Any:
    fields = {"content": given} if isinstance(given, str) else given
    flags = {key: fields[key] for key in ("single_word", "lstrip", "rstrip", "normalized") if key in fields}
    return AddedToken(fields["content"], special=fields.get("special", is_special), **flags)
