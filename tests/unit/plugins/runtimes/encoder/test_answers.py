"""Question answering. tests/models compares its numbers with transformers."""

# ruff: noqa: F811
from __future__ import annotations

import numpy as np
import pytest

from idunno.plugins.runtimes.encoder import answers
from idunno.plugins.runtimes.encoder.answers import Unanswerable
from tests.support import encoders
from tests.support.python_models import serve  # noqa: F401


@pytest.fixture
def model(serve, tmp_path):
    """It points at the token paris, and otherwise at [CLS], which stands for no answer."""
    weights = {name: np.zeros_like(one) + ("Norm.weight" in name) for name, one in encoders.bert_weights().items()}
    for axis, token in enumerate(["paris", "[CLS]"]):
        weights["embeddings.word_embeddings.weight"][encoders.VOCABULARY.index(token), axis] = 1
    head = np.zeros((2, encoders.WIDTH))
    head[:, :2] = 6, 3
    weights |= {"qa_outputs.weight": head, "qa_outputs.bias": np.zeros(2)}
    folder = encoders.bert(tmp_path / "given", "BertForQuestionAnswering")
    (folder / "model.safetensors").write_bytes(encoders.safetensors(weights))
    return serve(folder)


def ask(model, *contexts, **params):
    return model([{"question": "in paris?", "context": context} for context in contexts], params=params)


@pytest.mark.slow
def test_an_answer_is_found_in_any_window_and_located_by_characters(model):
    contexts = ["🙂 " * at + "Pâris" + " é" * (70 - at) for at in range(71)]
    found = [(row["answer"], row["start"], row["end"]) for row in ask(model, *contexts)]
    assert found == [("Pâris", 2 * at, 2 * at + 5) for at in range(71)]
    assert not model.note


def test_an_answer_is_widened_to_whole_words(model):
    assert ask(model, "a Parisian cat")[0]["answer"] == "Parisian"
    assert ask(model, "a Parisian cat", align_to_words=False)[0]["answer"] == "Paris"


def test_scores_of_the_same_text_are_added(model):
    assert ask(model, "paris a PARIS", max_answer_len=1)[0]["score"] == pytest.approx(0.5, abs=1e-3)


def test_an_empty_answer_is_given_only_on_request(model):
    assert ask(model, "cat")[0]["answer"] == "cat"
    assert [row["answer"] for row in ask(model, "cat", "paris", handle_impossible_answer=True)] == ["", "paris"]


def test_an_invalid_row_fails_alone(model):
    empty, good, huge = ask(model, " ", "paris", "a" * answers.CHARACTERS_MAX)
    assert "the context is empty" in empty
    assert good["answer"] == "paris"
    assert "split the context" in huge


def test_windows_overlap_and_end_with_the_context():
    assert answers.windows(5, 5, 9) == [slice(0, 5)]
    assert answers.windows(8, 5, 2) == [slice(0, 5), slice(3, 8)]
    assert answers.windows(9, 5, 2) == [slice(0, 5), slice(3, 8), slice(6, 9)]
    with pytest.raises(Unanswerable, match="shorten the question"):
        answers.windows(6, 5, 5)
    with pytest.raises(Unanswerable, match="more than 4,096 windows"):
        answers.windows(5_000, 5, 4)


def test_an_invalid_parameter_is_refused_before_a_job_starts(model):
    with pytest.raises(ValueError, match="doc_stride must be at least 0"):
        ask(model, "paris", doc_stride=-1)
