# Reads the header of a GGUF file, and checks that the file is a whole text generator.
#
# Rule 1: the file is not trusted. Every length is checked against the file's size.
from __future__ import annotations

import mmap
import struct
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from idunno.plugins.runtimes.interface import InvalidArgument

VERSIONS: Final = (2, 3)
_NUMBERS: Final = {0: "B", 1: "b", 2: "H", 3: "h", 4: "I", 5: "i", 6: "f", 7: "?", 10: "Q", 11: "q", 12: "d"}
_STRING, _ARRAY = 8, 9
ITEMS_MAX: Final = 1024
"""Longer arrays are vocabularies, which are skipped. Shorter ones have a number per layer."""
_BLOCKS: Final = {
    0: (1, 4),
    1: (1, 2),
    30: (1, 2),
    2: (32, 18),
    3: (32, 20),
    6: (32, 22),
    7: (32, 24),
    8: (32, 34),
    10: (256, 84),
    11: (256, 110),
    12: (256, 144),
    13: (256, 176),
    14: (256, 210),
}
"""The values and the bytes in a block of the common tensor types. llama.cpp checks the others."""
_NO_GENERATORS: Final = ("bert", "t5", "clip", "whisper", "wavtokenizer", "embed", "dream", "llada")
"""Parts of the names of architectures that llama.cpp's server cannot generate text with."""


@dataclass(frozen=True, slots=True)
class Header:
    fields: dict[str, Any]

    @property
    def architecture(self) -> str:
        return str(self.fields.get("general.architecture", ""))

    @property
    def template(self) -> str:
        return str(self.fields.get("tokenizer.chat_template", ""))

    @property
    def tool_template(self) -> str:
        """The template that llama.cpp uses for a request with tools."""
        return str(self.fields.get("tokenizer.chat_template.tool_use", self.template))

    def number(self, name: str) -> int:
        """A size of the architecture, or the largest of its layers; 0 if there is none."""
        value = self.fields.get(f"{self.architecture}.{name}")
        return max((one for one in (value if isinstance(value, tuple) else [value]) if type(one) is int), default=0)

    @property
    def token_bytes(self) -> int:
        """The size of one token in the KV cache, at most."""
        heads = self.number("attention.head_count")
        width = self.number("embedding_length") // max(1, heads)
        both = (self.number("attention.key_length") or width) + (self.number("attention.value_length") or width)
        return 2 * both * (self.number("attention.head_count_kv") or heads) * self.number("block_count")


def generator_header(parts: Sequence[Path]) -> Header:
    """The header of the model in these files. Raises InvalidArgument, OSError."""
    header, *_ = map(_read, parts)
    name, architecture = parts[0].name, header.architecture
    if (count := header.fields.get("split.count") or 1) != len(parts):
        raise InvalidArgument(f"{name} is one of {count} parts: deploy a folder with all, under their original names")
    if (kind := header.fields.get("general.type", "model")) != "model":
        raise InvalidArgument(f"{name} is not a whole model, but of the type {str(kind)[:40]}: deploy the model's file")
    if header.number("pooling_type") or header.fields.get(f"{architecture}.attention.causal") is False:
        raise InvalidArgument(
            f"{name} is an embedding model or a reranker, and GGUF files are served only for text generation: deploy "
            "the model's original repository"
        )
    has_text = "tokenizer.ggml.tokens" in header.fields and header.number("context_length") > 0
    if not has_text or any(part in architecture for part in _NO_GENERATORS):
        raise InvalidArgument(
            f"{name} has the architecture {architecture[:40] or 'unknown'}, and GGUF files are served only for text "
            "generation: deploy the model's original repository"
        )
    return header


def _read(path: Path) -> Header:
    with open(path, "rb") as file:
        if file.read(4) != b"GGUF":
            file.seek(0)
            is_pointer = file.read(23) == b"version https://git-lfs"
            how = "it is a Git LFS pointer, so run `git lfs pull`" if is_pointer else "download it again"
            raise InvalidArgument(f"{path.name} is not a GGUF file: {how}")
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
            try:
                return _Parser(content).header(path.name)
            except (struct.error, KeyError, OverflowError, ZeroDivisionError, TypeError) as error:
                raise InvalidArgument(f"{path.name} is damaged or cut off: download it again") from error


class _Parser:
    def __init__(self, content: mmap.mmap) -> None:
        self._content, self._at = content, 4

    def header(self, name: str) -> Header:
        version, tensors, count = self._take("IQQ")
        if version not in VERSIONS:
            raise InvalidArgument(f"{name} has version {version} of GGUF, not 2 or 3: convert the model again")
        fields = {self._value(_STRING): self._value(*self._take("I")) for _ in range(count)}
        data_bytes = max((self._tensor_end() for _ in range(tensors)), default=0)
        size = self._at + (-self._at % fields.get("general.alignment", 32) + data_bytes if tensors else 0)
        if size > len(self._content):
            raise InvalidArgument(f"{name} is cut off at {len(self._content):,} of {size:,} bytes: download it again")
        return Header(fields)

    def _take(self, codes: str) -> tuple[Any, ...]:
        values = struct.unpack_from(f"<{codes}", self._content, self._at)
        self._at += struct.calcsize(f"<{codes}")
        return values

    def _value(self, kind: int) -> Any:
        if kind == _STRING:
            return self._take(f"{self._take('Q')[0]}s")[0].decode(errors="replace")
        if kind != _ARRAY:
            return self._take(_NUMBERS[kind])[0]
        kind, count = self._take("IQ")
        if kind == _STRING:
            for _ in range(count):
                self._at += 8 + struct.unpack_from("<Q", self._content, self._at)[0]
            return ()
        return self._take(f"{count}{_NUMBERS[kind]}" if count <= ITEMS_MAX else f"{count * _size(kind)}x")

    def _tensor_end(self) -> int:
        self._value(_STRING)
        (axes,) = self._take("I")
        *shape, kind, offset = self._take(f"{min(axes, 4)}QIQ")
        values, size = _BLOCKS.get(kind, (1, 0))
        for length in shape:
            size *= length
        return int(offset + size // values)


def _size(kind: int) -> int:
    return struct.calcsize(f"<{_NUMBERS[kind]}")
