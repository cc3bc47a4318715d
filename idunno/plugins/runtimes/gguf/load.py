# Loads a GGUF model (docs/integrations/openai-api.md).
from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Final

from idunno.plugins.runtimes.gguf import requests, sizes
from idunno.plugins.runtimes.gguf.engine import TEMPLATE_REFUSES, Engine
from idunno.plugins.runtimes.gguf.header import generator_header
from idunno.plugins.runtimes.gguf.responses import respond
from idunno.plugins.runtimes.interface import Predictor, Setup
from idunno.plugins.runtimes.interface.chat import Demands, calls, chat_predictor
from idunno.plugins.runtimes.interface.endpoints import CHAT, COMPLETIONS, COUNT_ONLY, Call, Handler, Steps
from idunno.plugins.runtimes.interface.loading import extended

_TOOL_LOOP: Final = {
    "messages": [
        {"role": "user", "content": "Time?"},
        {"role": "assistant", "tool_calls": [{"id": "call00001", "function": {"name": "now", "arguments": "{}"}}]},
        {"role": "tool", "tool_call_id": "call00001", "content": "Noon."},
    ],
    "tools": [{"type": "function", "function": {"name": "now"}}],
}


def load(setup: Setup) -> Predictor:
    parts = [setup.folder / name for name in setup.settings["parts"]]
    header = generator_header(parts)
    chosen = sizes.choose(header, sum(part.stat().st_size for part in parts), setup.settings)
    engine = Engine(parts[0], chosen, setup.threads)

    def chat(call: Call) -> Steps:
        steps = respond(requests.chat(call, header), partial(engine.chunks, call=call))
        return (yield from Demands(call.body).enforce(steps))  # llama.cpp does not hold every template to them

    def complete(call: Call) -> Steps:
        return (yield from respond(requests.completion(call), partial(engine.chunks, call=call)))

    # Without a template, llama.cpp would assume one that the model has never seen.
    handlers = {CHAT: chat, COMPLETIONS: complete} if header.template else {COMPLETIONS: complete}
    execution = f"llama.cpp runs {parts[0].name}, with {chosen.slots} slots of {chosen.context} tokens"
    predictor = chat_predictor(handlers, concurrency=chosen.slots, execution=execution)
    warnings = _template_warnings(chat) if header.template and setup.signature is None else []
    return replace(extended(predictor), slots=engine.slots.report, warnings=warnings)


def _template_warnings(chat: Handler) -> list[str]:
    """llama.cpp's Jinja is stricter than the one for which templates are written. Other failures,
    such as of a model without tools, are no surprise."""
    failure = calls.run(chat, {**_TOOL_LOOP, "max_tokens": 1, COUNT_ONLY: True}).failure
    if failure is None or failure.cause is None or failure.cause.kind != TEMPLATE_REFUSES:
        return []
    reason = failure.cause.reason
    advice = "for tools, deploy a GGUF file with a corrected template"
    return [f"llama.cpp cannot run the model's chat template on a tool call and its result ({reason}): {advice}"]
