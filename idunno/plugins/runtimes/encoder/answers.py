"""Finds the answer to a question in a context, as the question-answering pipeline of transformers
4.57 does.

A context is never truncated: it is read in overlapping windows. Each window proposes its best
spans, and the scores of spans with the same text are added up.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import numpy as np

from idunno.plugins.runtimes.compiled.parts import softmax
from idunno.plugins.runtimes.encoder.engine import Engine
from idunno.plugins.runtimes.encoder.settings import Settings
from idunno.plugins.runtimes.encoder.tokens import Located
from idunno.plugins.runtimes.interface import (
    TEXT,
    InvalidArgument,
    Parameter,
    Predictor,
    RowsRejected,
    TensorSpec,
    Truncation,
)
from idunno.plugins.runtimes.interface.arrays import Array

CHARACTERS_MAX: Final = 1_000_000
"""Tokenising so many takes a second, and cannot be interrupted."""
WINDOWS_MAX: Final = 4_096
SPANS: Final = 12
"""How many a window proposes, if they are widened to whole words."""
STRIDE: Final = 128
ANSWER_TOKENS: Final = 15
_INPUTS: Final = ("question", "context")
_OUTPUTS: Final = {"answer": TEXT, "score": "float32", "start": "int64", "end": "int64"}


class Unanswerable(Exception):
    """Why one row of a batch is rejected."""


@dataclass(slots=True)
class Answer:
    answer: str
    score: float
    start: int
    end: int


class _Search(NamedTuple):
    """The caller's parameters, by the pipeline's names."""

    doc_stride: int
    max_answer_len: int = ANSWER_TOKENS
    handle_impossible_answer: bool = False
    align_to_words: bool = True


class _Question(NamedTuple):
    ids: list[int]
    context: str
    tokens: Located
    windows: list[slice]


def answerer(engine: Engine, settings: Settings) -> Predictor:
    defaults = _Search(min(settings.tokenization.tokens_max // 2, STRIDE))

    def checked(parameters: Mapping[str, Any]) -> _Search:
        search = defaults._replace(**parameters)
        if search.doc_stride < 0 or search.max_answer_len < 1:
            raise InvalidArgument("doc_stride must be at least 0, and max_answer_len at least 1")
        return search

    def count_truncated(batch: object, **parameters: Any) -> int:
        checked(parameters)  # this call precedes a job's tasks, which would each fail
        return 0

    def predict(batch: Mapping[str, Any], **parameters: Any) -> Generator[None, None, dict[str, Any]]:
        search = checked(parameters)
        questions, rejected, answers = [], {}, []
        for row, (text, context) in enumerate(zip(*(batch[name] for name in _INPUTS), strict=True)):
            try:
                questions.append(_question(engine, text, context, search.doc_stride))
            except Unanswerable as error:
                rejected[row] = str(error)
            yield
        if rejected:
            raise RowsRejected(rejected)
        for question in questions:
            answer = yield from _answer(engine, question, search)
            answers.append(answer)
        columns = {name: [getattr(answer, name) for answer in answers] for name in _OUTPUTS}
        return columns | {name: np.array(columns[name], type_) for name, type_ in _OUTPUTS.items() if type_ != TEXT}

    return Predictor(
        predict,
        "arrays",
        [TensorSpec(name, TEXT, (None,), 0, "text") for name in _INPUTS],
        outputs=[TensorSpec(name, type_, (None,), 0) for name, type_ in _OUTPUTS.items()],
        truncation=Truncation(count_truncated, settings.tokenization.tokens_max),
        parameters=[Parameter(name, type(value).__name__, value) for name, value in defaults._asdict().items()],
    )


def windows(length: int, room: int, overlap: int) -> list[slice]:
    """Over `length` tokens, of which `room` fit beside the question. Raises Unanswerable."""
    if length <= room:
        return [slice(0, length)]
    if room <= overlap:
        raise Unanswerable(
            f"the question leaves room for {max(room, 0)} tokens of the context, and windows overlap by {overlap}: "
            "shorten the question, or lower the parameter doc_stride"
        )
    starts = range(0, length - overlap, room - overlap)
    if len(starts) > WINDOWS_MAX:
        raise Unanswerable(f"the context needs more than {WINDOWS_MAX:,} windows: split it into several rows")
    return [slice(start, min(start + room, length)) for start in starts]


def best_spans(starts: Array, ends: Array, tokens_max: int, count: int) -> Iterator[tuple[int, int, float]]:
    """The first token, last token and score of each, best first. It takes each token's
    probabilities."""
    scores = np.tril(np.triu(np.outer(starts, ends)), min(tokens_max, len(ends)) - 1)
    firsts, lasts = scores.nonzero()
    for at in np.argsort(-scores[firsts, lasts], kind="stable")[:count]:
        yield int(firsts[at]), int(lasts[at]), float(scores[firsts[at], lasts[at]])


def _question(engine: Engine, text: str, context: str, overlap: int) -> _Question:
    """Raises Unanswerable."""
    if len(text) + len(context) > CHARACTERS_MAX:
        raise Unanswerable(f"question and context have more than {CHARACTERS_MAX:,} characters: split the context")
    asked, tokens = engine.tokenizer.locate(text), engine.tokenizer.locate(context)
    if not text or not len(tokens.ids):
        raise Unanswerable(f"the {'context' if text else 'question'} is empty: give both a question and a context")
    room = engine.tokenizer.room(2) - len(asked.ids)
    return _Question(asked.ids.tolist(), context, tokens, windows(len(tokens.ids), room, overlap))


def _answer(engine: Engine, question: _Question, search: _Search) -> Generator[None, None, Answer]:
    by_text: dict[str, Answer] = {}
    nothing = Answer("", 1.0, 0, 0)
    for window in question.windows:
        ids, words, offsets = (values[window] for values in question.tokens)
        pair, position = engine.tokenizer.pair(question.ids, ids.tolist())
        # The first token stands for "no answer", and takes its share of the probability.
        starts, ends = softmax(engine.run([pair])[0][np.r_[0, position : position + len(ids)]].T)
        nothing.score = min(nothing.score, float(starts[0] * ends[0]))
        count = SPANS if search.align_to_words else 1
        for first, last, score in best_spans(starts[1:], ends[1:], search.max_answer_len, count):
            is_in_words = (words >= words[first]) & (words <= words[last])
            span = offsets[is_in_words] if search.align_to_words else offsets[first : last + 1]
            start, end = int(span[0, 0]), int(span[-1, 1])
            text = question.context[start:end]
            by_text.setdefault(text.lower(), Answer(text, 0.0, start, end)).score += score
        yield
    candidates = [*by_text.values(), *([nothing] if search.handle_impossible_answer else [])]
    return max(candidates, key=lambda answer: answer.score, default=nothing)
