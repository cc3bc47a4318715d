# Loads a GGUF model (docs/guides/chat.md).
from __future__ import annotations

from dataclasses import fields
from functools import partial

from idunno.models.kinds.interface import Predictor, Setup
from idunno.models.openai import CHAT, COMPLETIONS, Call, Steps
from idunno.runner.adapters.predictor import CachingPredictor
from idunno.runtimes.common.chat import chat_predictor
from idunno.runtimes.common.demands import Demands
from idunno.runtimes.gguf import requests, sizes
from idunno.runtimes.gguf.engine import Engine
from idunno.runtimes.gguf.header import generator_header
from idunno.runtimes.gguf.responses import respond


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
    settings = {field.name: getattr(predictor, field.name) for field in fields(predictor)}
    return CachingPredictor(**settings, slots=engine.slots.report)
