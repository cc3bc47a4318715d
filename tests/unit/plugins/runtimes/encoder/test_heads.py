# Rerankers, classifiers and named entities. tests/models compares their numbers with the libraries.
# ruff: noqa: F811
from __future__ import annotations

import numpy as np
import pytest

from idunno.models.openai import ApiError
from idunno.plugins.runtimes.encoder import classifiers, tokens
from tests.support import encoders
from tests.support.python_models import Process, serve  # noqa: F401

DOCUMENTS = ["the cat sleeps", "", "a dog " * 40, "paris"]
ROWS = [{"query": "a cat", "document": text} for text in DOCUMENTS]


@pytest.mark.parametrize("activation", ["Identity", "Sigmoid"])
def test_rerank_applies_the_sigmoid_exactly_once(serve, tmp_path, activation):
    config = {"sentence_transformers": {"activation_fn": f"torch.nn.{activation}"}}
    model = serve(encoders.reranker(tmp_path / "given", **config))
    scores = np.array(model(ROWS))
    scores = scores if activation == "Sigmoid" else 1 / (1 + np.exp(-scores))
    body = model.call("rerank", query="a cat", documents=[*DOCUMENTS[:3], {"text": DOCUMENTS[3]}])
    order = np.argsort(-scores).tolist()
    assert [one["index"] for one in body["results"]] == order
    assert [one["relevance_score"] for one in body["results"]] == pytest.approx(scores[order], abs=1e-6)
    assert [one["document"]["text"] for one in body["results"]] == [DOCUMENTS[at] for at in order]
    assert (body["truncated"], body["usage"]["total_tokens"]) == ([2], 8 + 5 + 32 + 6)
    assert "1 of 4 inputs was truncated" in model.note


def test_the_fields_of_rerank(serve, tmp_path):
    model = serve(encoders.reranker(tmp_path / "given"))
    asked = {"query": "a", "documents": DOCUMENTS}
    (best,) = model.call("rerank", **asked, top_n=1, return_documents=False, rank_fields=["text"])["results"]
    assert best.keys() == {"index", "relevance_score"}
    assert model.call("rerank", query="a", documents=[])["results"] == []
    results = model.call("rerank", **asked)["results"]
    assert model.call("rerank", **asked, max_tokens_per_doc=4096, top_k=2)["results"] == results[:2]
    for name, value in {"truncation": False, "instruction": "Rank them"}.items():
        with pytest.raises(ApiError, match=name):
            model.call("rerank", **asked | {name: value})
    for name, value in {"top_n": 0, "documents": [{"image": "x"}], "max_tokens_per_doc": 9, "query": None}.items():
        with pytest.raises(ApiError, match=name):
            model.call("rerank", **asked | {name: value})


@pytest.mark.parametrize(
    ("lengths", "keeps_second", "kept"),
    [
        ([3, 4], False, [3, 4]),
        ([2, 20], False, [2, 7]),
        ([20, 9], False, [5, 4]),
        ([20, 7], True, [2, 7]),
        ([9, 9], True, [4, 5]),
    ],
)
def test_the_longer_text_of_a_pair_is_truncated_first(lengths, keeps_second, kept):
    assert tokens._shares(lengths, 9, keeps_second) == kept


def test_a_classifier_gives_its_best_label_and_all_scores(serve, tmp_path):
    model = serve(encoders.classifier(tmp_path / "given"))
    for one in model(b"id,review\n1,a good film\n2,bad\n", "csv", column="review"):
        assert one["label"] == model.signature.labels[np.argmax(one["scores"])]
        assert (one["score"], sum(one["scores"])) == (max(one["scores"]), pytest.approx(1))
    pairs = serve(tmp_path / "given", options={"pairs": "true"})
    assert pairs([{"text": "a", "text_pair": "cat"}]) != pairs([{"text": "cat", "text_pair": "a"}])


def test_zero_shot_compares_the_entailment_of_each_hypothesis(serve, tmp_path):
    model = serve(encoders.zero_shot_model(tmp_path / "given"))
    pairs = serve(tmp_path / "given", task="text-classification", options={"pairs": "true"})
    rows = [{"text": "a cat", "text_pair": f"about {label}"} for label in ("film", "{0.a}")]
    contradiction, _, entailment = np.array([one["scores"] for one in pairs(rows)]).T
    params = {"candidate_labels": "film, {0.a}", "hypothesis_template": "about {}"}
    (each,) = model(["a cat"], params=params | {"multi_label": True})
    assert list(each["scores"].values()) == pytest.approx(entailment / (entailment + contradiction), abs=1e-6)
    (one,) = model(["a cat"], params=params)
    assert sum(one["scores"].values()) == pytest.approx(1)
    assert one["scores"][one["label"]] == one["score"] == max(one["scores"].values())
    for bad in ({"candidate_labels": ","}, {"candidate_labels": [1]}, {"hypothesis_template": "about"}):
        with pytest.raises(ValueError, match=next(iter(bad))):
            model(["a cat"], params=params | bad)


def test_entities_have_their_places_in_the_text(serve, tmp_path):
    model, text = serve(encoders.entity_model(tmp_path / "given")), "😀 Anna  lives in Paris 東"
    found, none = model([text, ""])
    assert none == {"entities": []}
    assert len(found["entities"]) > 1
    for one in found["entities"]:
        assert one["word"] == " ".join(text[one["start"] : one["end"]].lower().split())
    (empty,) = Process(model.child.model()).outputs([""], tensors=True)
    assert "float" not in repr(empty)


def test_a_span_ends_at_another_tag_or_a_beginning():
    spans = classifiers._spans(["O", "B-A", "I-A", "B-A", "I-B", "B", "O"])
    assert [(one.start, one.stop) for one in spans] == [(0, 1), (1, 3), (3, 4), (4, 6), (6, 7)]
