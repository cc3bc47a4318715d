# Checks registered servers at a version's first load, and an engine at each.
#
# Rule 1: each gets a real request for each task. llama-server lists its model without a key.
# Rule 2: chats get their limit as max_tokens, unless the servers obey only its new name.
from __future__ import annotations

import io
import wave
from collections.abc import Callable
from functools import partial
from typing import Any, Final, TypeAlias

import msgspec

from idunno.base.errors import ModelFailed
from idunno.base.text import one_line
from idunno.models.columns import listed
from idunno.models.kinds.upstream import TASKS, Upstream
from idunno.models.openai import CHAT, COMPLETIONS, EMBEDDINGS, RERANK, TRANSCRIPTIONS, ApiError, Call
from idunno.runtimes.common.repairs import NEW_LIMIT, OLD_LIMIT
from idunno.runtimes.upstream.handlers import Served, generated_tokens, request_for
from idunno.runtimes.upstream.relay import Body, Relay, Request
from idunno.runtimes.upstream.responses import BROKEN, KEY_REFUSED

LIST_S: Final = 10.0
PROBES_S: Final = 80.0
"""For all tasks. Ollama loads a model at its first request; a load in idunno may take 120 s."""
PROBE_TOKENS_MAX: Final = 2
"""Some servers count the token that ends an answer."""
_HELLO: Final = {"messages": [{"role": "user", "content": "Hello"}]}
PROBES: Final[dict[str, dict[str, Any]]] = {
    CHAT: {**_HELLO, OLD_LIMIT: 1},
    COMPLETIONS: {"prompt": "Hello", OLD_LIMIT: 1},
    EMBEDDINGS: {"input": ["Hello"]},
    RERANK: {"query": "Hello", "documents": ["Hello"]},
    TRANSCRIPTIONS: {},
}
OnList: TypeAlias = Callable[[list[str]], None]


class _Listed(msgspec.Struct):
    id: str


class _Models(msgspec.Struct):
    data: list[_Listed] | None  # None from an Ollama without models


class MayBeLoading(ModelFailed):
    """What a server also responds while it downloads or loads its model."""


def checked(relay: Relay, upstream: Upstream, probes_s: float = PROBES_S, on_list: OnList | None = None) -> Served:
    """`on_list` gets the models of each server, before one is chosen. Raises ModelFailed."""
    served = Served(_name(relay, upstream.model, on_list))
    for task in upstream.tasks:
        endpoint = TASKS[task][0]
        probe = partial(_probe, relay, served.model, endpoint, probes_s / len(upstream.tasks))
        responses = probe(PROBES[endpoint])
        if endpoint == CHAT and any(map(_disobeys, responses)):
            others = probe({**_HELLO, NEW_LIMIT: 1})
            if not _errors(others) and not any(map(_disobeys, others)):
                served, responses = served._replace(token_limit=NEW_LIMIT), others
        if errors := _errors(responses):
            is_base = endpoint == CHAT and errors[0].http_status in (400, 404, 422, 501)
            advice = "; for a model without a chat template, use --task completions" * is_base
            raise _failure([_failed(one) for one in errors], f"a request to /{endpoint} failed: ", advice)
    return served


def _probe(relay: Relay, model: str, endpoint: str, timeout_s: float, body: dict[str, Any]) -> list[Body | ApiError]:
    call = Call(body, _silence() if endpoint == TRANSCRIPTIONS else b"")
    return relay.ask_all(request_for(model, endpoint, call), timeout_s)


def _errors(responses: list[Body | ApiError]) -> list[ApiError]:
    return [one for one in responses if isinstance(one, ApiError) and one.http_status != 429]


def _disobeys(response: Body | ApiError) -> bool:
    """Whether a server may have refused or ignored a limit of one token."""
    if isinstance(response, ApiError):
        return response.http_status in (400, 422)
    return isinstance(response, dict) and generated_tokens(response.get("usage")) > PROBE_TOKENS_MAX


def _name(relay: Relay, given: str, on_list: OnList | None) -> str:
    errors, found = list[ModelFailed](), set[str]()
    for server, response in enumerate(relay.ask_all(Request("models"), LIST_S)):
        name, names = relay.name(server), _names(response)
        if names is not None and on_list is not None:
            on_list(names)
        if isinstance(response, ApiError) and response.http_status not in (404, 405):
            errors.append(_failed(response))
        elif names is None:
            if not given:
                errors.append(ModelFailed(f"{name} lists no models: check its path, or add --option model=NAME"))
        elif given and not {given, f"{given}:latest"} & set(names):  # Ollama's default tag
            errors.append(MayBeLoading(f"{name} has no model {given}: it has {listed(names, 9) or 'none'}"))
        elif not names:
            errors.append(MayBeLoading(f"{name} has no model (Ollama gets one only by `ollama pull`)"))
        else:
            found.update(names)
    if errors:
        raise _failure(errors)
    if not given and len(found) != 1:
        raise ModelFailed(f"choose with --option model=NAME among those there: {listed(sorted(found), 9)}")
    return given or found.pop()


def _names(response: object) -> list[str] | None:
    try:
        return [one.id for one in msgspec.convert(response, _Models).data or ()]
    except msgspec.ValidationError:
        return None


def _failed(error: ApiError) -> ModelFailed:
    may_pass = error.http_status in (502, 503, 504) and error.api_code not in (BROKEN, KEY_REFUSED)
    return (MayBeLoading if may_pass else ModelFailed)(str(error))


def _failure(errors: list[ModelFailed], before: str = "", after: str = "") -> ModelFailed:
    kind = MayBeLoading if all(isinstance(one, MayBeLoading) for one in errors) else ModelFailed
    return kind(before + "; ".join(one_line(str(one), characters_max=300) for one in errors) + after)


def _silence() -> bytes:
    file = io.BytesIO()
    with wave.open(file, "wb") as sound:
        sound.setparams((1, 2, 16_000, 0, "NONE", ""))
        sound.writeframes(bytes(32_000))
    return file.getvalue()
