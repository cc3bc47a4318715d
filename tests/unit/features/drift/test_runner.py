# The sample of a day's rows that a model's process keeps for its node.
from __future__ import annotations

import random

import numpy as np
import pytest

from idunno.features.drift.runner import DAY_S, Sampler
from idunno.inputs.tensors.feeds import Group
from idunno.ipc.sample_page import ROWS, sample_of
from idunno.models.signature import TEXT, Signature, TensorSpec
from idunno.runner.interface.model import CallContext
from idunno.worker.hosting.channels import ProcessChannel

NUMBERS = Signature("onnx", (TensorSpec("x", "float32", (None, 2), 0),), (TensorSpec("y", "float32", (None, 3), 0),))


@pytest.fixture
def page():
    channel = ProcessChannel()
    yield channel.sample
    channel.inherited()
    channel.close()


def show(sampler, signature, rows, outputs=lambda row: {}):
    sampler.saw(
        CallContext(signature, signature.batching), Group(range(len(next(iter(rows.values())))), rows, {}), outputs
    )


def test_each_row_of_a_sorted_table_has_the_same_chance_and_few_are_looked_at(page):
    sampler, looked = Sampler(page, lambda: 0.0, random.Random(1)), []
    for first in range(0, 100_000, 250):
        rows = np.arange(first, first + 250, dtype=np.float32).repeat(2).reshape(-1, 2)
        show(sampler, NUMBERS, {"x": rows}, lambda row: looked.append(row) or {})
    sample = sample_of(page.copy())
    assert (sample.total, len(sample.rows)) == (100_000, ROWS)
    quarters = np.bincount([int(row.inputs["x"][0] // 25_000) for row in sample.rows])
    assert all(100 < count < 156 for count in quarters)
    assert len(looked) < 3_500


def test_a_new_day_begins_a_new_sample(page):
    now = [DAY_S - 1.0]
    sampler = Sampler(page, lambda: now[0], random.Random(1))
    show(sampler, NUMBERS, {"x": np.zeros((600, 2))})
    now[0] += 2
    show(sampler, NUMBERS, {"x": np.ones((3, 2))})
    day, total, rows = sample_of(page.copy())
    assert (day, total, [row.inputs["x"] for row in rows]) == (1, 3, [[1.0, 1.0]] * 3)


def test_tensors_and_values_of_json_give_the_same_cells(page):
    signature = Signature("onnx", NUMBERS.inputs, NUMBERS.outputs, labels=("a", "b", "c"))
    forms = [
        np.array([0.25, 0.5, 0.25]),
        [0.25, 0.5, 0.25],
        [{"label": "b", "score": 0.5}],
        {"a": 0.25, "b": 0.5, "c": 0.25},
    ]
    show(
        Sampler(page, lambda: 0.0, random.Random(1)), signature, {"x": np.zeros((4, 2))}, lambda row: {"y": forms[row]}
    )
    assert [row.answers for row in sample_of(page.copy()).rows] == [{"y": "b", "highest of y": 0.5}] * 4


def test_images_and_long_texts_become_a_few_figures(page):
    ports = (
        TensorSpec("photo", "uint8", (None, 99, 99), 0, "picture"),
        TensorSpec("words", TEXT, (None, 3), 0, missing="nan"),
    )
    rows = {"photo": np.full((1, 99, 99), 7, np.uint8), "words": np.array([["red", "nan", "x" * 99]], object)}
    show(Sampler(page, lambda: 0.0, random.Random(1)), Signature("onnx", ports, ()), rows)
    [row] = sample_of(page.copy()).rows
    assert row.inputs == {"mean of photo": 7, "deviation of photo": 0, "words": ["red", None, "(a long text)"]}


def test_objects_of_a_python_function_are_taken_apart(page):
    signature = Signature("python", (TensorSpec("x", "json", (None,), 0),), ())
    rows = {"x": np.array([{"age": 3, "town": "Ulm"}, {"age": 4}], object)}
    answer = {"output": {"mood": "good", "price": 2.5}}
    show(Sampler(page, lambda: 0.0, random.Random(1)), signature, rows, lambda row: answer)
    first, second = sample_of(page.copy()).rows
    assert (first.inputs, second.inputs) == ({"age": 3, "town": "Ulm"}, {"age": 4, "town": None})
    assert first.answers == {"mood": "good", "price": 2.5}


def test_a_row_that_is_half_written_is_passed_over(page):
    show(Sampler(page, lambda: 0.0, random.Random(1)), NUMBERS, {"x": np.zeros((2, 2))})
    torn = bytearray(page.copy())
    torn[30] ^= 1
    assert len(sample_of(bytes(torn)).rows) == 1
