# Checks the servers at a version's first load.
#
# Rule 1: each gets a real request for each task. llama-server lists its model without a key.
from __future__ import annotations

import io
import wave
from typing import Any, Final

import msgspec

from idunno.base.errors import ModelFailed
from idunno.base.text import one_line
from idunno.models.columns import listed
from idunno.models.kinds.upstream import TASKS, Upstream
from idunno.models.openai import CHAT, COMPLETIONS, EMBEDDINGS, RERANK, TRANSCRIPTIONS, ApiError, Call
from idunno.runtimes.upstream.handlers import request_for
from idunno.runtimes.upstream.relay import Relay, Request

LIST_S: Final = 10.0
PROBES_S: Final = 80.0
"""For all tasks. Ollama loads a model at its first request; a load in idunno may take 120 s."""
PROBES: Final[dict[str, dict[str, Any]]] = {
    CHAT: {"messages": [{"role": "user", "content": "Hello"}], "max_tokens": 1},
    COMPLETIONS: {"prompt": "Hello", "max_tokens": 1},
    EMBEDDINGS: {"input": ["Hello"]},
    RERANK: {"query": "Hello", "documents": ["Hello"]},
    TRANSCRIPTIONS: {},
}


class _Listed(msgspec.Struct):
    id: str


def checked_model(relay: Relay, upstream: Upstream) -> str:
    """The model's name on the servers. Raises ModelFailed."""
    model = _name(relay, upstream.model)
    for task in upstream.tasks:
        endpoint = TASKS[task][0]
        call = Call(PROBES[endpoint], _silence() if endpoint == TRANSCRIPTIONS else b"")
        responses = relay.ask_all(request_for(model, endpoint, call), PROBES_S / len(upstream.tasks))
        if errors := [one for one in responses if isinstance(one, ApiError) and one.http_status != 429]:
            is_base = endpoint == CHAT and errors[0].http_status in (400, 404, 422, 501)
            advice = "; for a model without a chat template, use --task completions" * is_base
            raise ModelFailed(f"a request to /{endpoint} failed: {_joined(list(map(str, errors)))}{advice}")
    return model


def _name(relay: Relay, given: str) -> str:
    errors, found = [], set[str]()
    for server, response in enumerate(relay.ask_all(Request("models"), LIST_S)):
        if isinstance(response, ApiError) and response.http_status not in (404, 405):
            errors.append(str(response))
        elif (names := _names(response)) is None:
            if not given:
                errors.append(f"{relay.name(server)} lists no models: check its path, or add --option model=NAME")
        elif given and not {given, f"{given}:latest"} & set(names):  # Ollama's default tag
            errors.append(f"{relay.name(server)} has no model {given}: it has {listed(names, 9) or 'none'}")
        else:
            found.update(names)
    if errors:
        raise ModelFailed(_joined(errors))
    if not given and len(found) != 1:
        raise ModelFailed(f"choose with --option model=NAME among those there: {listed(sorted(found), 9) or 'none'}")
    return given or found.pop()


def _names(response: object) -> list[str] | None:
    try:
        return [one.id for one in msgspec.convert(isinstance(response, dict) and response.get("data"), list[_Listed])]
    except msgspec.ValidationError:
        return None


def _joined(errors: list[str]) -> str:
    return "; ".join(one_line(error, characters_max=300) for error in errors)


def _silence() -> bytes:
    file = io.BytesIO()
    with wave.open(file, "wb") as sound:
        sound.setparams((1, 2, 16_000, 0, "NONE", ""))
        sound.writeframes(bytes(32_000))
    return file.getvalue()
