# Serves models that label texts, as the pipelines of transformers do: text classification,
# zero-shot classification and named entities.
from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from typing import Any, Final

import msgspec
import numpy as np

from idunno.plugins.runtimes.compiled.parts import softmax
from idunno.plugins.runtimes.encoder.engine import Engine
from idunno.plugins.runtimes.encoder.functions import ACTIVATIONS
from idunno.plugins.runtimes.encoder.settings import Settings
from idunno.plugins.runtimes.encoder.tokens import Row
from idunno.plugins.runtimes.interface import JSON, TEXT, InvalidArgument, Parameter, Predictor, TensorSpec
from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.interface.endpoints import finish

CANDIDATES_MAX: Final = 100
"""The model runs once for each candidate label of each text."""
TEMPLATE: Final = "This example is {}."
_BEST: Final = (TensorSpec("label", TEXT, (None,), 0), TensorSpec("score", "float32", (None,), 0))


def classifier(engine: Engine, settings: Settings) -> Predictor:
    names = ("text", "text_pair") if settings.takes_pairs else ("text",)

    def rows(batch: dict[str, Any]) -> list[Row]:
        return list(zip(*(batch[name] for name in names), strict=True))

    def predict(batch: dict[str, Any]) -> Generator[None, None, dict[str, Any]]:
        found = yield from engine.encode(rows(batch), ACTIVATIONS[settings.activation])
        scores = np.stack(found.outputs)
        return _best(settings.labels, scores) | {"scores": scores}

    return Predictor(
        predict,
        "arrays",
        [TensorSpec(name, TEXT, (None,), 0, "text") for name in names],
        settings.labels,
        outputs=[*_BEST, TensorSpec("scores", "float32", (None, len(settings.labels)), 0)],
        truncation=engine.truncation(rows),
    )


def zero_shot(engine: Engine, settings: Settings) -> Predictor:
    entailment = next(at for at, label in enumerate(settings.labels) if label.lower().startswith("entail"))
    contradiction = -1 if entailment == 0 else 0  # as the pipeline has it, whatever that label's name

    def predict(
        texts: list[str], candidate_labels: object, multi_label: bool = False, hypothesis_template: str = TEMPLATE
    ) -> Generator[None, None, dict[str, Any]]:
        labels = _candidates(candidate_labels)
        rows = [(text, one) for text in texts for one in _hypotheses(labels, hypothesis_template)]
        found = yield from engine.encode(rows, np.copy, keeps_second=True)
        logits = np.reshape(found.outputs, (len(texts), len(labels), -1))
        if multi_label or len(labels) == 1:
            scores = softmax(logits[..., [contradiction, entailment]])[..., 1]
        else:
            scores = softmax(logits[..., entailment])
        return _best(labels, scores) | {"scores": [dict(zip(labels, row, strict=True)) for row in scores]}

    def longest_rows(
        texts: list[str], candidate_labels: object, hypothesis_template: str = TEMPLATE, **_: object
    ) -> list[Row]:
        hypotheses = _hypotheses(_candidates(candidate_labels), hypothesis_template)
        tokens = finish(engine.tokenizer.encode([(one,) for one in hypotheses]))
        longest = hypotheses[max(range(len(tokens)), key=lambda at: len(tokens[at].ids))]
        return [(text, longest) for text in texts]

    parameters = [
        Parameter("candidate_labels", required=True),
        Parameter("multi_label", "bool", False),
        Parameter("hypothesis_template", "str", TEMPLATE),
    ]
    outputs = [*_BEST, TensorSpec("scores", JSON, (None,), 0)]
    return Predictor(
        predict, "texts", outputs=outputs, truncation=engine.truncation(longest_rows), parameters=parameters
    )


def entities(engine: Engine, settings: Settings) -> Predictor:
    def found_in(text: str, best: Array, scores: Array) -> Iterator[dict[str, Any]]:
        pieces = engine.tokenizer.pieces(text)
        labels = [settings.labels[best[piece.position]] for piece in pieces]
        for span in _spans(labels):
            if (group := labels[span.start].split("-", 1)[-1]) != "O":
                some = pieces[span]
                score = np.mean([scores[piece.position] for piece in some])
                word = engine.tokenizer.word(some)
                yield {"entity_group": group, "score": score, "word": word, "start": some[0].start, "end": some[-1].end}

    def predict(texts: list[str]) -> Generator[None, None, list[Any]]:
        found = yield from engine.encode(
            [(text,) for text in texts], lambda logits: (logits.argmax(1), softmax(logits).max(1))
        )
        # An object for each text: bare lists would become a tensor of numbers if all are empty.
        return [{"entities": list(found_in(text, *one))} for text, one in zip(texts, found.outputs, strict=True)]

    return Predictor(
        predict,
        "texts",
        outputs=[TensorSpec("output", JSON, (None,), 0)],
        truncation=engine.truncation(lambda texts: [(text,) for text in texts]),
    )


def _best(labels: Sequence[str], scores: Array) -> dict[str, Any]:
    return {"label": [labels[at] for at in scores.argmax(axis=1)], "score": scores.max(axis=1)}


def _spans(labels: Sequence[str]) -> list[slice]:
    """A span continues while the tag stays the same, and no label begins with B-."""
    tags = [label[2:] if label.startswith(("B-", "I-")) else label for label in labels]
    starts = [at for at, label in enumerate(labels) if not at or label.startswith("B-") or tags[at] != tags[at - 1]]
    return [slice(*ends) for ends in zip(starts, [*starts[1:], len(labels)], strict=False)]


def _candidates(given: object) -> list[str]:
    """A list, or as text: JSON, or labels between commas. Raises InvalidArgument."""
    try:
        if isinstance(given, str) and given.lstrip().startswith("["):
            given = msgspec.json.decode(given)
        elif isinstance(given, str):
            given = [label.strip() for label in given.split(",") if label.strip()]
        labels = list(dict.fromkeys(msgspec.convert(given, list[str])))
    except (msgspec.MsgspecError, RecursionError) as error:
        raise InvalidArgument(
            f"candidate_labels must be a list of strings, or labels between commas: {error}"
        ) from error
    if not 1 <= len(labels) <= CANDIDATES_MAX:
        raise InvalidArgument(f"candidate_labels must have 1 to {CANDIDATES_MAX} labels, not {len(labels):,}")
    return labels


def _hypotheses(labels: Sequence[str], template: str) -> list[str]:
    """Raises InvalidArgument."""
    if "{}" not in template:
        raise InvalidArgument(f"hypothesis_template needs {{}} in the place of the label, as in {TEMPLATE!r}")
    return [template.replace("{}", label, 1) for label in labels]  # `format` would evaluate a caller's fields
