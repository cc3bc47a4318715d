# Writes the responses of /v1/chat/completions and /v1/completions from llama.cpp's chunks.
#
# Rule 1: a response that is not streamed is the sum of the same chunks.
# Rule 2: the choices of one request are generated in turn, so a request takes one slot.
from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Sequence
from contextlib import closing

from idunno.plugins.runtimes.gguf.requests import Generation
from idunno.plugins.runtimes.gguf.stops import Chunks, Json, until_stop
from idunno.plugins.runtimes.interface import join_notes
from idunno.plugins.runtimes.interface.endpoints import WAIT, Reply, Steps


def respond(generation: Generation, chunks: Callable[[Json], Chunks]) -> Steps:
    asked, bodies, note = generation
    is_chat = "messages" in bodies[0]
    prefix, kind = ("chatcmpl", "chat.completion") if is_chat else ("cmpl", "text_completion")
    head = {
        "id": f"{prefix}-{secrets.token_hex(12)}",
        "object": kind,
        "created": int(time.time()),
        "model": asked.model,
    }
    event = head | {"object": f"{kind}.chunk" if is_chat else kind}
    event |= {"usage": None} if asked.stream_options.include_usage else {}
    choices, read, cached, written = list[Json](), 0, 0, 0
    unsent = {"note": note} if note else {}  # the first event of a stream has it
    for index, body in enumerate(bodies):
        parts = []
        arriving = until_stop(chunks(body | {"timings_per_token": True}), asked.stops) if asked.stops else chunks(body)
        with closing(arriving):
            for chunk in arriving:
                if chunk is WAIT:
                    yield WAIT
                    continue
                if "note" in chunk:
                    note = join_notes(generation.note, chunk["note"])
                    unsent = {"note": note}
                elif not asked.stream:
                    parts += chunk["choices"]
                elif chunk["choices"]:
                    yield event | {"choices": [{"logprobs": None, **chunk["choices"][0]}]} | unsent
                    unsent = {}
        assert chunk is not WAIT, "the last chunk has the usage"
        written += chunk["usage"]["completion_tokens"]
        if index % asked.n == 0:  # a prompt counts once
            read += chunk["usage"]["prompt_tokens"]
            cached += chunk["usage"]["prompt_tokens_details"]["cached_tokens"]
        if parts:
            whole = {"message": _message(parts)} if is_chat else {"text": "".join(part["text"] for part in parts)}
            ending = {name: parts[-1][name] for name in ("finish_reason", "stop_reason") if name in parts[-1]}
            choices.append({"index": index, **whole, "logprobs": None, **ending})
    usage: Json = {"prompt_tokens": read, "completion_tokens": written, "total_tokens": read + written}
    usage["prompt_tokens_details"] = {"cached_tokens": cached}
    if asked.stream and asked.stream_options.include_usage:
        yield event | {"choices": [], "usage": usage}
    return Reply(None if asked.stream else head | {"choices": choices, "usage": usage}, note, read, written)


def _message(parts: Sequence[Json]) -> Json:
    deltas, calls = [part["delta"] for part in parts], dict[int, Json]()
    for piece in (piece for delta in deltas for piece in delta.get("tool_calls", ())):
        call = calls.setdefault(
            piece["index"], {"id": "", "type": "function", "function": {"name": "", "arguments": ""}}
        )
        call["id"] = piece.get("id") or call["id"]
        for name in ("name", "arguments"):
            call["function"][name] += piece.get("function", {}).get(name, "")
    content, reasoning = (
        "".join(delta.get(name) or "" for delta in deltas) for name in ("content", "reasoning_content")
    )
    message = {"role": "assistant", "content": None if calls and not content else content, "refusal": None}
    return (
        message
        | ({"reasoning_content": reasoning} if reasoning else {})
        | ({"tool_calls": [*calls.values()]} if calls else {})
    )
