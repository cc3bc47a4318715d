# Serves an embedding model: its predictions, and /v1/embeddings.
from __future__ import annotations

import base64
from collections.abc import Callable, Generator, Sequence
from pathlib import Path
from typing import Annotated, Any, Final, Literal, TypeVar

import msgspec
import numpy as np

from idunno.plugins.runtimes.encoder.engine import Encoded, Engine
from idunno.plugins.runtimes.encoder.functions import ACTIVATIONS, POOLINGS, normalize
from idunno.plugins.runtimes.encoder.limits import forbids_truncation
from idunno.plugins.runtimes.encoder.settings import Layer, Settings
from idunno.plugins.runtimes.encoder.tokens import Row
from idunno.plugins.runtimes.encoder.weights import tensors_in
from idunno.plugins.runtimes.interface import Parameter, Predictor, TensorSpec, join_notes, listed
from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.interface.endpoints import (
    EMBEDDINGS,
    ApiError,
    Call,
    Reply,
    Steps,
    refuse_token_ids,
    request_fields,
)

INPUTS_MAX: Final = 2_048
"""OpenAI's limit for one request."""
_INPUT_TYPES: Final = {
    **dict.fromkeys(("query", "search_query"), ("query",)),
    **dict.fromkeys(("document", "search_document", "passage"), ("document", "passage", "corpus")),
}
"""The values of `input_type` in the APIs of Cohere, Voyage and NVIDIA, and the prompts for them."""

T = TypeVar("T")


class _Request(msgspec.Struct):
    input: str | list[Any]
    model: str = ""
    encoding_format: Literal["float", "base64"] = "float"
    dimensions: Annotated[int, msgspec.Meta(ge=1)] | None = None
    prompt: str | None = None
    prompt_name: str = ""
    input_type: str = ""
    # the names of other servers
    output_dimension: Annotated[int, msgspec.Meta(ge=1)] | None = None
    normalize: bool | None = None
    normalized: bool | None = None


class Embedder:
    def __init__(self, engine: Engine, settings: Settings, folder: Path) -> None:
        self._engine, self._settings, self._embedding = engine, settings, settings.embedding
        self._layers = [_layer(one, folder) for one in settings.embedding.layers]
        self._truncation = engine.truncation(self._rows)
        self._width = len(self._vector(np.ones((1, engine.width), np.float32), 0))

    def predictor(self) -> Predictor:
        parameters = [Parameter(name, "str", nullable=True) for name in ("prompt_name", "prompt")]
        return Predictor(
            self._predict,
            "texts",
            outputs=[TensorSpec("embedding", "float32", (None, self._width), 0)],
            truncation=self._truncation,
            parameters=parameters if self._settings.prompts else parameters[1:],
            handlers={EMBEDDINGS: self._handle},
        )

    def _predict(
        self, texts: list[str], prompt_name: str | None = None, prompt: str | None = None
    ) -> Generator[None, None, Array]:
        found = yield from self._encode(texts, self._prompt(prompt_name, prompt), lambda vector: vector)
        return np.stack(found.outputs)

    def _rows(self, texts: Sequence[str], prompt_name: str | None = None, prompt: str | None = None) -> list[Row]:
        prompt = self._prompt(prompt_name, prompt)
        return [(prompt + text,) for text in texts]

    def _handle(self, call: Call) -> Steps:
        request = call.read(_Request)
        request_fields.refuse(call.body, request_fields.PREFIXES, "embeddings", "send the prefix itself as `prompt`")
        request_fields.refuse(call.body, request_fields.EMBEDDING, "embeddings")
        forbidding = forbids_truncation(call.body, self._settings.tokenization)
        texts, dimensions = _texts(request.input), request.dimensions or request.output_dimension or self._width
        if dimensions > self._width:
            raise ApiError(f"dimensions can be at most {self._width} for this model", param="dimensions")
        is_scaled = dimensions < self._width or request.normalize or request.normalized
        if is_scaled or any(not layer.weights for layer in self._embedding.layers[-1:]):
            request_fields.refuse(call.body, {"normalize": (True,), "normalized": (True,)}, "vectors of length 1")
        prompt, note = self._prompt_of(request)

        def written(vector: Array) -> object:
            vector = normalize(vector[:dimensions]) if is_scaled else vector
            if request.encoding_format == "base64":
                return base64.b64encode(vector.astype("<f4").tobytes()).decode()
            return msgspec.Raw(msgspec.json.encode(vector.tolist()))  # now, so that the last step is short

        found = yield from self._encode(texts, prompt, written, forbidding)
        body = {
            "object": "list",
            "model": request.model,
            "data": [{"object": "embedding", "index": at, "embedding": one} for at, one in enumerate(found.outputs)],
            "usage": {"prompt_tokens": found.tokens, "total_tokens": found.tokens},
            "truncated": found.truncated,
        }
        return Reply(body, join_notes(self._truncation.note(len(found.truncated), len(texts)), note), found.tokens)

    def _encode(
        self, texts: Sequence[str], prompt: str, then: Callable[[Array], T], forbidding: str = ""
    ) -> Generator[None, None, Encoded[T]]:
        first = 0 if self._embedding.include_prompt else self._engine.tokenizer.prompt_length(prompt)
        rows = self._rows(texts, prompt=prompt)
        return self._engine.encode(rows, lambda tokens: then(self._vector(tokens, first)), forbidding=forbidding)

    def _vector(self, tokens: Array, first: int) -> Array:
        vector = np.concatenate(
            [POOLINGS[mode](tokens, min(first, len(tokens) - 1)) for mode in self._embedding.pooling]
        )
        for layer in self._layers:
            vector = layer(vector)
        return vector[: self._embedding.dimensions]

    def _prompt_of(self, request: _Request) -> tuple[str, str]:
        """The prefix, and a note if `input_type` has not selected it. Raises ApiError."""
        if request.prompt or request.prompt_name or not request.input_type:
            note = "input_type has no effect beside prompt or prompt_name" if request.input_type else ""
            return self._prompt(request.prompt_name or None, request.prompt), note
        if request.input_type not in _INPUT_TYPES:
            raise ApiError(f"input_type is one of {', '.join(_INPUT_TYPES)}", param="input_type")
        if prompt := next(filter(None, map(self._settings.prompts.get, _INPUT_TYPES[request.input_type])), ""):
            return prompt, ""
        advice = "if its model card names a prefix, send that as `prompt`"
        return "", f"input_type has no effect, because the model has no prompt for {request.input_type}: {advice}"

    def _prompt(self, name: str | None, given: str | None) -> str:
        """Raises ApiError."""
        prompts = self._settings.prompts
        if name is not None and name not in prompts:
            has = listed(list(prompts), 20) or "none"
            raise ApiError(f"the model has no prompt {name[:40]!r}: it has {has}", param="prompt_name")
        return given if given is not None else self._settings.default_prompt if name is None else prompts[name]


def _texts(given: str | list[Any]) -> list[str]:
    """Raises ApiError."""
    texts = [given] if isinstance(given, str) else given
    refuse_token_ids(texts)
    if not 1 <= len(texts) <= INPUTS_MAX:
        raise ApiError(f"input must have 1 to {INPUTS_MAX:,} texts, not {len(texts):,}", param="input")
    if not all(isinstance(one, str) for one in texts):
        raise ApiError("input must be a string or a list of strings", param="input")
    return texts


def _layer(layer: Layer, folder: Path) -> Callable[[Array], Array]:
    if not layer.weights:
        return normalize
    tensors = {name: one.read() for name, one in tensors_in(folder, [layer.weights]).items()}
    weight, bias, residual = tensors["linear.weight"], tensors.get("linear.bias", 0), tensors.get("residual.weight")

    def dense(vector: Array) -> Array:
        result = ACTIVATIONS[layer.activation](weight @ vector + bias)
        return result + (vector if residual is None else residual @ vector) if layer.has_residual else result

    return dense
