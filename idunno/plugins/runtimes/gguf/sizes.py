# Chooses how many requests a model works on at once, and how many tokens each may have.
from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from idunno.plugins.runtimes.gguf.header import Header
from idunno.plugins.runtimes.interface import InvalidArgument

OPTIONS: Final = {"context": 1 << 24, "slots": 32}
"""Each with its maximum."""
CONTEXT: Final = 4096
SLOTS: Final = 4
CONTEXT_STEP: Final = 256
"""llama.cpp rounds a context up to a multiple of this, unless that exceeds the model's."""
CACHE_BYTES: Final = 1 << 30
"""By default the KV cache takes at most this much, or half as much as the weights, or two slots."""


class Sizes(NamedTuple):
    context: int
    slots: int


def option(name: str, text: str) -> int:
    """Raises InvalidArgument."""
    if not (text.isascii() and text.isdecimal() and len(text) < 10 and 1 <= int(text) <= OPTIONS[name]):
        raise InvalidArgument(f"the option {name} must be a number from 1 to {OPTIONS[name]:,}, not {text[:40]!r}")
    return int(text)


def choose(header: Header, file_bytes: int, options: Mapping[str, Any]) -> Sizes:
    """Raises InvalidArgument."""
    most = header.number("context_length")
    context = options.get("context", min(CONTEXT, most))
    if context > most:
        raise InvalidArgument(f"the model was trained for a context of {most} tokens, not {context}: choose less")
    if context % CONTEXT_STEP and context != most:
        raise InvalidArgument(f"the option context must be a multiple of {CONTEXT_STEP}, or the model's own {most}")
    fitting = max(CACHE_BYTES, file_bytes // 2) // max(1, context * header.token_bytes)
    return Sizes(context, options.get("slots", min(SLOTS, max(2, fitting))))
