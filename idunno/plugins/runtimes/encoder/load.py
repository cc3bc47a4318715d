# Loads a text encoder, for the task that `select` has decided.
from __future__ import annotations

import dataclasses
import os
from typing import Final

import msgspec

from idunno.plugins.runtimes.encoder import answers, classifiers, ranking
from idunno.plugins.runtimes.encoder.embeddings import Embedder
from idunno.plugins.runtimes.encoder.engine import Engine
from idunno.plugins.runtimes.encoder.settings import (
    ANSWERS,
    CLASSIFICATION,
    EMBEDDINGS,
    ENTITIES,
    RANKING,
    ZERO_SHOT,
    Settings,
)
from idunno.plugins.runtimes.interface import Predictor, Setup

_PREDICTORS: Final = {
    RANKING: ranking.reranker,
    CLASSIFICATION: classifiers.classifier,
    ZERO_SHOT: classifiers.zero_shot,
    ENTITIES: classifiers.entities,
    ANSWERS: answers.answerer,
}


def load(setup: Setup) -> Predictor:
    os.environ["TOKENIZERS_PARALLELISM"] = "false"  # it would start a thread for each core of the machine
    settings = msgspec.convert(setup.settings, Settings)
    engine = Engine(setup, settings)
    if settings.task == EMBEDDINGS:
        predictor = Embedder(engine, settings, setup.folder).predictor()
    else:
        predictor = _PREDICTORS[settings.task](engine, settings)
    return dataclasses.replace(
        predictor,
        yields=True,
        task=settings.task,
        independent="an encoder reads each text by itself",
        execution=_described(settings),
    )


def _described(settings: Settings) -> str:
    embedding = settings.embedding
    steps = [f"{'+'.join(embedding.pooling)} pooling"] if embedding.pooling else []
    steps += ["dense layer" if layer.weights else "normalised" for layer in embedding.layers]
    engine = "onnxruntime with int8" if settings.is_int8 else "onnxruntime"
    reads = "windows of" if settings.task == ANSWERS else "up to"
    return ", ".join([engine, f"{reads} {settings.tokenization.tokens_max:,} tokens", *steps])
