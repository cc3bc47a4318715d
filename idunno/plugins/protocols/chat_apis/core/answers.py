"""Reads a chat completion, or its chunks, as consecutive blocks of reasoning, text and tool calls.

Rule 1: a whole completion is read as one chunk, so it gives the blocks that its stream would.
Rule 2: what follows the first tool call is held until the end, as servers may interleave calls.
"""

from __future__ import annotations

import io
from abc import ABC, abstractmethod
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Final, Literal

import msgspec
from msgspec import UNSET, Struct

from idunno.plugins.protocols.chat_apis.core.requests import Json
from idunno.plugins.protocols.interface.data import join_notes
from idunno.plugins.protocols.interface.errors import ApiError, IdunnoError
from idunno.plugins.protocols.json_values import decode_json

CHARACTERS_MAX: Final = 4 * 2**20
"""Of one response: about a million tokens."""
BLOCKS_MAX: Final = 4096
type Events = Iterator[Json]
type BlockKind = Literal["reasoning", "text", "call"]


class _Details(Struct):
    cached_tokens: int | None = None
    reasoning_tokens: int | None = None


class Usage(Struct):
    prompt_tokens: int | None = None
    completion_tokens: int | None = None
    prompt_tokens_details: _Details | None = None
    completion_tokens_details: _Details | None = None

    @property
    def cached(self) -> int:
        return (self.prompt_tokens_details or _Details()).cached_tokens or 0

    @property
    def reasoning(self) -> int:
        return (self.completion_tokens_details or _Details()).reasoning_tokens or 0


class _Function(Struct):
    name: str | None = None
    arguments: str | None = None


class _CallPiece(Struct):
    index: int | None = None
    id: str | None = None
    function: _Function | None = None


class _Delta(Struct):
    content: str | None = None
    refusal: str | None = None
    reasoning_content: str | None = None
    reasoning: str | None = None  # vLLM's and Ollama's name
    tool_calls: list[_CallPiece] | None = None


class Choice(Struct):
    delta: _Delta | None = None
    message: _Delta | None = None
    finish_reason: str | None = None
    stop_reason: Any = UNSET  # the stop string, from vLLM and GGUF models
    matched_stop: Any = UNSET  # and from SGLang


class _Chunk(Struct):
    choices: list[Choice] | None = None
    usage: Usage | None = None


@dataclass(slots=True)
class Block:
    kind: BlockKind
    index: int
    name: str = ""
    call_id: str = ""
    content: io.StringIO = field(default_factory=io.StringIO)
    """The text, or a call's arguments."""
    is_complete: bool = False


def bad_answer(what: str) -> ApiError:
    return ApiError(f"the model's response {what}", 502)


class Writer(ABC):
    """Writes one response. Each API subclasses it. `unique`: random letters and digits, for ids."""

    def __init__(self, unique: str, *, shows_reasoning: bool = True) -> None:
        self.unique, self._shows_reasoning = unique, shows_reasoning
        self.blocks: list[Block] = []
        self.usage = Usage()
        self.ending = Choice()
        self.note = ""
        self._open: Block | None = None
        self._calls: dict[int | None, tuple[str | None, Block]] = {}  # by the server's index, with its id
        self._space = ""
        self._has_hidden_reasoning = False
        self._characters = 0

    @abstractmethod
    def started(self) -> Events: ...

    @abstractmethod
    def waiting(self) -> Events:
        """An event that adds nothing to the response."""

    @abstractmethod
    def opened(self, block: Block) -> Events: ...

    @abstractmethod
    def grown(self, block: Block, text: str) -> Events: ...

    @abstractmethod
    def closed(self, block: Block) -> Events: ...

    @abstractmethod
    def ended(self) -> Events: ...

    @abstractmethod
    def failed(self, error: IdunnoError) -> Events: ...

    @abstractmethod
    def whole(self) -> Json:
        """The response, after `finish`."""

    def encode(self, event: Json) -> bytes:
        return b"event: %b\ndata: %b\n\n" % (event["type"].encode(), msgspec.json.encode(event))

    @property
    def is_cut(self) -> bool:
        return self.ending.finish_reason in ("length", "content_filter")

    def feed(self, data: bytes) -> Events:
        """Raises ApiError."""
        chunk = decode_json(data, _Chunk, lambda why: bad_answer(f"is not a chat completion: {why}"))
        self.usage = chunk.usage or self.usage
        for choice in (chunk.choices or [])[:1]:
            delta = choice.message or choice.delta or _Delta()
            if (reasoning := delta.reasoning_content or delta.reasoning) and self._shows_reasoning:
                yield from self._add_text("reasoning", reasoning)
            elif reasoning and not reasoning.isspace():
                self._has_hidden_reasoning = True
            if text := delta.content or delta.refusal:
                yield from self._add_text("text", text)
            for piece in delta.tool_calls or ():
                yield from self._add_call(piece, is_whole=choice.message is not None)
            if choice.finish_reason:
                self.ending = choice

    def finish(self) -> Events:
        """Raises ApiError."""
        if self.ending.finish_reason in (None, "abort", "error"):
            raise bad_answer(f"is not complete: its finish_reason is {self.ending.finish_reason or 'missing'}")
        if not self.usage.prompt_tokens:
            self.note = join_notes(self.note, "the model's server has reported no usage")
        if self._has_hidden_reasoning:
            self.note = join_notes(self.note, "the model has spent tokens on thinking, which was not requested")
        if not self.blocks:
            yield from self._write(self._new("text"), self._space)
        for block in self.blocks[self._open.index if self._open else 0 :]:
            if block is not self._open:
                yield from self._switch_to(block)
            if block.kind == "call" and not block.content.tell() and not self.is_cut:
                yield from self._write(block, "{}")
        self.blocks[-1].is_complete = not self.is_cut
        yield from self.closed(self.blocks[-1])
        yield from self.ended()

    def _add_text(self, kind: BlockKind, text: str) -> Events:
        self._count(text)
        if self.blocks and self.blocks[-1].kind == kind:
            yield from self._write(self.blocks[-1], text)
        elif not text.isspace():
            yield from self._write(self._new(kind), self._space + text)
            self._space = ""
        elif kind == "text":  # the line breaks around tool calls are no message
            self._space += text

    def _add_call(self, piece: _CallPiece, *, is_whole: bool) -> Events:
        called = piece.function or _Function()
        name, arguments = called.name or "", called.arguments or ""
        known_id, block = self._calls.get(piece.index, (None, None))
        # Some servers give all calls the same index.
        if block is None or is_whole or (name and piece.id and piece.id != known_id):
            self._count(piece.id or "")
            block = self._new("call")
            is_usable = all(other.call_id != piece.id for other in self.blocks)
            block.call_id = piece.id if piece.id and is_usable else f"call_{self.unique}{block.index}"
            self._calls[piece.index] = piece.id, block
        self._count(name + arguments)
        if name != block.name:  # some repeat it in each piece
            block.name += name
        if arguments:
            yield from self._write(block, arguments)

    def _count(self, text: str) -> None:
        self._characters += len(text)
        if self._characters > CHARACTERS_MAX or len(self.blocks) > BLOCKS_MAX:
            raise ApiError("the model's response is too long: set a lower limit of tokens", 500)

    def _new(self, kind: BlockKind) -> Block:
        self.blocks.append(Block(kind, len(self.blocks)))
        return self.blocks[-1]

    def _write(self, block: Block, text: str) -> Events:
        block.content.write(text)
        current = self._open
        if block is current:
            yield from self.grown(block, text)
        elif block.index == 0 or (current and current.kind != "call" and block.index == current.index + 1):
            yield from self._switch_to(block)

    def _switch_to(self, block: Block) -> Events:
        if self._open is not None:
            self._open.is_complete = True
            yield from self.closed(self._open)
        self._open = block
        yield from self.opened(block)
        yield from self.grown(block, block.content.getvalue())
