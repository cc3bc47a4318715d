"""Ends a response at a stop string.

llama.cpp can do that itself, but it loses the text that it holds back as a possible beginning of
one if the token limit or the end of the context comes first.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import closing
from typing import Any, TypeAlias

from idunno.plugins.runtimes.interface.endpoints import WAIT, Wait

Json: TypeAlias = dict[str, Any]
Chunks: TypeAlias = Generator[Json | Wait, None, None]


def until_stop(chunks: Chunks, stops: Sequence[str]) -> Chunks:
    """The chunks up to the first stop string in the text or the reasoning. They must have
    llama.cpp's `timings`, which count the tokens up to there. As in vLLM, the last choice has that
    string or null as its `stop_reason`."""
    held, held_field = "", ""
    with closing(chunks):
        for chunk in chunks:
            if chunk is WAIT or not chunk["choices"]:
                yield chunk
                continue
            (choice,) = chunk["choices"]
            if choice["finish_reason"]:
                choice["stop_reason"] = None
            part = choice.get("delta", choice)
            field = next((name for name in ("text", "reasoning_content", "content") if part.get(name)), "")
            has_ended = choice["finish_reason"] or part.get("tool_calls") or field not in ("", held_field)
            if held and has_ended and field != held_field:
                yield _chunk(held_field, held)
                held = ""
            if not field:
                yield chunk
                continue
            text = held + part[field]
            if found := [(text.find(stop), stop) for stop in stops if stop in text]:
                at, stop = min(found)
                yield from _ending(field, text[:at], stop, chunk["timings"])
                return
            free = len(text) if choice["finish_reason"] else _free_length(text, stops)
            part[field], held, held_field = text[:free], text[free:], field
            yield chunk


def _free_length(text: str, stops: Sequence[str]) -> int:
    """Up to where no stop string can begin."""
    return next((at for at in range(len(text)) if any(stop.startswith(text[at:]) for stop in stops)), len(text))


def _ending(field: str, text: str, stop: str, timings: Json) -> Chunks:
    if text:
        yield _chunk(field, text)
    usage = {
        "prompt_tokens": timings["cache_n"] + timings["prompt_n"],
        "completion_tokens": timings["predicted_n"],
        "prompt_tokens_details": {"cached_tokens": timings["cache_n"]},
    }
    yield _chunk(field, "", finish_reason="stop", stop_reason=stop) | {"usage": usage}


def _chunk(field: str, text: str, **ending: str) -> Json:
    part = {"text": text} if field == "text" else {"delta": {field: text} if text else {}}
    return {"choices": [{"index": 0, "finish_reason": None, **ending, **part}]}
