# Texts for the comparisons of text encoders, and the comparison of each task with its library.
from __future__ import annotations

import numpy as np
import sentence_transformers
import transformers

from tests.models.conftest import furthest

PARAGRAPH = "Angela Merkel met the board of Siemens in Munich, and said that the café's new menu was a great success. "
TEXTS = [
    "My name is Wolfgang and I live in Berlin.",
    "",
    PARAGRAPH * 40,
    "Москва — столица России. 東京は日本の首都です。 القاهرة مدينة كبيرة",
    "ok",
    "  What a DULL, tedious film!\n\tNever again 😞 \u200b",
    " ",
    PARAGRAPH * 3,
    "Zoë paid €3.50 at McDonald's [SEP] <pad> [MASK] in São Paulo " + "x" * 120,
]
PAIRS = [("Where does Wolfgang live?", text) for text in TEXTS] + [("", ""), (PARAGRAPH * 30, PARAGRAPH * 41)]
LABELS = ["travel", "politics", "cinema"]


def alone_and_mixed(model, rows, **chosen):
    """The outputs of each row by itself, and then those of all rows in one batch."""
    return [model([row], **chosen)[0] for row in rows] + model(rows, **chosen)


def embeddings(model, folder, **prompt) -> float:
    reference = sentence_transformers.SentenceTransformer(str(folder), device="cpu", model_kwargs={"dtype": "float32"})
    wanted = reference.encode(TEXTS, batch_size=1, **prompt).tolist()
    served = [one["embedding"] for one in model.call("embeddings", input=TEXTS, **prompt)["data"]]
    return furthest(alone_and_mixed(model, TEXTS, params=prompt) + served, wanted * 3)


def ranking(model, folder) -> float:
    wanted = sentence_transformers.CrossEncoder(str(folder), device="cpu").predict(PAIRS, batch_size=1).tolist()
    return furthest(alone_and_mixed(model, [{"query": one, "document": two} for one, two in PAIRS]), wanted * 2)


def classification(model, folder, *, pairs=False) -> float:
    rows = [{"text": one, "text_pair": two} for one, two in PAIRS if two] if pairs else TEXTS
    wanted = pipeline("text-classification", folder)(rows, top_k=None, truncation=True) * 2
    found = alone_and_mixed(model, rows)
    assert [one["label"] for one in found] == [one[0]["label"] for one in wanted]
    by_label = [{one["label"]: one["score"] for one in row} for row in wanted]
    scores = [[row[label] for label in model.signature.labels] for row in by_label]
    return furthest([one["scores"] for one in found], scores)


def zero_shot(model, folder, texts, **params) -> float:
    """The pipeline refuses an empty text."""
    texts = list(filter(None, texts))
    wanted = pipeline("zero-shot-classification", folder)(texts, **params) * 2
    found = alone_and_mixed(model, texts, params=params)
    assert [one["label"] for one in found] == [one["labels"][0] for one in wanted], (found, wanted)
    scores = [[ours["scores"][label] for label in theirs["labels"]] for ours, theirs in zip(found, wanted, strict=True)]
    return furthest(scores, [one["scores"] for one in wanted])


def entities(model, folder) -> float:
    wanted = pipeline("token-classification", folder)(TEXTS, aggregation_strategy="simple") * 2
    found = [one["entities"] for one in alone_and_mixed(model, TEXTS)]
    scores = [np.array([one.pop("score") for row in rows for one in row]) for rows in (found, _copied(wanted))]
    assert found == [[{key: one[key] for key in one if key != "score"} for one in row] for row in wanted]
    return furthest(*scores)


def pipeline(task, folder):
    made = transformers.pipeline(task, str(folder), device="cpu", dtype="float32")
    # Where the tokenizer states no limit, transformers fails on a long text.
    made.tokenizer.model_max_length = min(made.tokenizer.model_max_length, made.model.config.max_position_embeddings)
    return made


def _copied(rows):
    return [[dict(one) for one in row] for row in rows]
