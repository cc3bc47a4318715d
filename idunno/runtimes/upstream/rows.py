# What `predict`, `infer` and applications do with a server.
#
# Rule 1: a call ends before the model's timeout, which would end all requests of the process.
from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, TypeVar

import msgspec
import numpy as np

from idunno.base.errors import ModelFailed
from idunno.models.kinds.interface import Predictor
from idunno.models.openai import EMBEDDINGS, GENERATING, RERANK, Call, Handler
from idunno.models.signature import TEXT, TensorSpec
from idunno.runtimes.common.chat import chat_predictor
from idunno.runtimes.upstream.handlers import request_for
from idunno.runtimes.upstream.relay import Relay

WAIT_SHARE: Final = 0.8
"""Of the call timeout."""
TEXTS_MAX: Final = 32
"""For one request: the default limit of text-embeddings-inference."""
INDEPENDENT: Final = "the server answers each row by itself"
VECTOR: Final = TensorSpec("embedding", "float32", (None, None), 0)
PAIR: Final = tuple(TensorSpec(name, TEXT, (None,), 0, "text") for name in ("query", "document"))
SCORE: Final = TensorSpec("score", "float32", (None,), 0)

T = TypeVar("T")


class _Vector(msgspec.Struct):
    embedding: list[float]
    index: int = 0


class _Vectors(msgspec.Struct):
    data: list[_Vector]

    def rows(self, count: int) -> list[list[float]]:
        if len(self.data) != count:
            raise ModelFailed(f"the server sent {len(self.data)} vectors for {count} texts")
        return [one.embedding for one in sorted(self.data, key=lambda one: one.index)]


class _Score(msgspec.Struct):
    relevance_score: float


class _Scores(msgspec.Struct):
    results: tuple[_Score]


def predictor(relay: Relay, model: str, handlers: Mapping[str, Handler], concurrency: int, call_s: float) -> Predictor:
    """For the first endpoint. `concurrency`: how many rows of a job the servers get at once."""
    endpoint = next(iter(handlers))

    def ask(form: type[T], bodies: Iterable[dict[str, Any]]) -> list[T]:
        requests = [request_for(model, endpoint, Call(body)) for body in bodies]
        try:
            return [msgspec.convert(response, form) for response in relay.wait_for(requests, WAIT_SHARE * call_s)]
        except msgspec.ValidationError as error:
            raise ModelFailed(f"the server's response is not one of /{endpoint}: {error}") from None

    def vectors(texts: Sequence[str]) -> Any:
        parts = [list(texts[at : at + TEXTS_MAX]) for at in range(0, len(texts), TEXTS_MAX)]
        found = ask(_Vectors, ({"input": part, "encoding_format": "float"} for part in parts))
        return np.array(
            [row for one, part in zip(found, parts, strict=True) for row in one.rows(len(part))], np.float32
        )

    def scores(batch: Mapping[str, Any]) -> Any:
        pairs = zip(batch["query"], batch["document"], strict=True)
        found = ask(_Scores, ({"query": str(query), "documents": [str(text)]} for query, text in pairs))
        return np.array([one.results[0].relevance_score for one in found], np.float32)

    if endpoint in GENERATING:
        return chat_predictor({endpoint: handlers[endpoint]}, concurrency=concurrency)
    if endpoint == EMBEDDINGS:
        return Predictor(vectors, "texts", independent=INDEPENDENT, outputs=[VECTOR])
    if endpoint == RERANK:
        return Predictor(scores, "arrays", PAIR, independent=INDEPENDENT, outputs=[SCORE])
    return Predictor(handlers[endpoint], "bytes", stepwise=True, concurrency=concurrency, one_at_a_time=INDEPENDENT)
