# What a model's process does with people's requests, without the process.
from __future__ import annotations

import sys
import weakref
from types import SimpleNamespace
from typing import Any, cast

import numpy as np
import pytest

from idunno.inputs.tensors.feeds import Group
from idunno.ipc.inference import BodyRequest
from idunno.models.signature import Signature, TensorSpec
from idunno.runner import bodies
from idunno.runner import requests as online
from idunno.runner.bodies import BodyReader
from idunno.runner.interface.model import RowOutput
from idunno.runner.request_batch import Batch
from idunno.runner.requests import RequestHandler
from tests.support.tables import FOUR


def test_an_answer_that_grows_too_large_is_refused_before_all_is_computed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(online, "RESPONSE_BYTES_MAX", 250)
    asked: list[int] = []

    def answer(group: Group) -> list[RowOutput]:
        asked.extend(group.rows["x"].tolist())
        return [RowOutput("x" * 98) for _ in group.indices]

    model = SimpleNamespace(signature=Signature("onnx", (), ()), rows_max=1, predict_group=answer)
    groups = [(Group(range(12), {"x": np.arange(12)}, {}), range(12))]
    batch = Batch([10, 2], groups, {})
    made = RequestHandler(cast(Any, None), cast(Any, lambda: model), cast(Any, None))
    assert made._run_json(cast(Any, model), batch) == b'"%b"\n' % (b"x" * 98) * 2
    assert asked == [0, 1, 2, 10, 11]
    assert {at: error.code for at, error in batch.errors.items()} == {0: "too-large"}


def test_the_error_for_a_file_that_cannot_be_read_does_not_keep_its_bytes() -> None:
    model = SimpleNamespace(signature=Signature("onnx", (TensorSpec("x", "float32", (None, 4), 0),), ()))
    content = memoryview(bytes(range(256)))
    kept = weakref.ref(content)
    batch = BodyReader().read(BodyRequest(1, "", [256], False, 1.0), content, cast(Any, model))
    del content
    assert batch.errors[0].code == "invalid-argument"
    assert kept() is None


def test_a_file_whose_reader_is_not_installed_is_refused_for_good(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    content = b"PAR1" + bytes(40)
    question = SimpleNamespace(sizes=[len(content)], kind="parquet")
    error = BodyReader().read(question, memoryview(content), SimpleNamespace(signature=FOUR)).errors[0]
    assert "pyarrow" in str(error)
    assert not error.retryable


def test_a_mistake_in_a_reader_refuses_one_request_only(monkeypatch: pytest.MonkeyPatch) -> None:
    real = bodies.feeds
    monkeypatch.setattr(bodies, "feeds", lambda chunk, model: real(chunk, model) if chunk.rows[0][0] else 1 / 0)
    model = SimpleNamespace(signature=FOUR, note=lambda chunk: "")
    batch = BodyReader().read(BodyRequest(1, "", [9, 9], False, 1.0), memoryview(b"[0,2,3,4][1,2,3,4]"), model)
    assert batch.rows == [0, 1]
    assert "ZeroDivisionError in test_requests.py" in str(batch.errors[0])


@pytest.mark.parametrize(("content", "begins"), [(b"[1]", "the row has "), (b"[[1,2,3,4],[1]]", "row 1: has ")])
def test_an_error_says_what_it_is_about(content: bytes, begins: str) -> None:
    question = SimpleNamespace(sizes=[len(content)], kind="json")
    assert str(BodyReader().read(question, memoryview(content), SimpleNamespace(signature=FOUR)).errors[0]).startswith(
        begins
    )
