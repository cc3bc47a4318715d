# Serves a reranker: its predictions, and /v1/rerank in the forms of Cohere and Jina.
#
# Rule 1: a prediction has the repository's activation, as CrossEncoder applies it. /v1/rerank has
#         the sigmoid of the logit whatever that is, because its clients expect 0 to 1.
from __future__ import annotations

import uuid
from collections.abc import Generator, Mapping
from typing import Annotated, Any, Final

import msgspec
import numpy as np

from idunno.plugins.runtimes.encoder.engine import Engine
from idunno.plugins.runtimes.encoder.functions import ACTIVATIONS, sigmoid
from idunno.plugins.runtimes.encoder.limits import forbids_truncation
from idunno.plugins.runtimes.encoder.settings import Settings
from idunno.plugins.runtimes.encoder.tokens import Row
from idunno.plugins.runtimes.interface import TEXT, Predictor, TensorSpec
from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.interface.endpoints import RERANK, Call, Reply, Steps, request_fields

DOCUMENTS_MAX: Final = 2_048


class _Document(msgspec.Struct):
    text: str


class _Request(msgspec.Struct):
    query: str
    documents: Annotated[list[str | _Document], msgspec.Meta(max_length=DOCUMENTS_MAX)]
    model: str = ""
    top_n: Annotated[int, msgspec.Meta(ge=1)] | None = None
    top_k: int = 0  # Voyage's name for it
    return_documents: bool = True


def reranker(engine: Engine, settings: Settings) -> Predictor:
    prompt = settings.default_prompt

    def rows(batch: Mapping[str, Any]) -> list[Row]:
        return [(prompt + query, text) for query, text in zip(batch["query"], batch["document"], strict=True)]

    def predict(batch: Mapping[str, Any]) -> Generator[None, None, Array]:
        found = yield from engine.encode(rows(batch), ACTIVATIONS[settings.activation])
        return np.concatenate(found.outputs)

    def handle(call: Call) -> Steps:
        request = call.read(_Request)
        request_fields.refuse(call.body, request_fields.PREFIXES | request_fields.RERANKING, "rerankers")
        forbidding = forbids_truncation(call.body, settings.tokenization)
        query = prompt + request.query
        texts = [one if isinstance(one, str) else one.text for one in request.documents]
        pairs = [(query, text) for text in texts]
        found = yield from engine.encode(pairs, lambda logits: float(logits[0]), forbidding=forbidding)
        scores = sigmoid(np.array(found.outputs)).tolist()
        count = request.top_n or (request.top_k if request.top_k > 0 else None)
        results = [
            {"index": at, "relevance_score": scores[at]}
            | ({"document": {"text": texts[at]}} if request.return_documents else {})
            for at in sorted(range(len(texts)), key=lambda at: -found.outputs[at])[:count]
        ]
        body = {
            "id": str(uuid.uuid4()),
            "model": request.model,
            "results": results,
            "usage": {"prompt_tokens": found.tokens, "total_tokens": found.tokens},
            "truncated": found.truncated,
        }
        return Reply(body, truncation.note(len(found.truncated), len(texts)), found.tokens)

    truncation = engine.truncation(rows)
    return Predictor(
        predict,
        "arrays",
        [TensorSpec(name, TEXT, (None,), 0, "text") for name in ("query", "document")],
        outputs=[TensorSpec("score", "float32", (None,), 0)],
        truncation=truncation,
        handlers={RERANK: handle},
    )
