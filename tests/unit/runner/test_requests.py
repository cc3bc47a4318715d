# What a model's process does with people's requests, without the process.
from __future__ import annotations

import sys
import weakref
from types import SimpleNamespace
from typing import Any, cast

import numpy as np
import pytest

from idunno.inputs.tensors.feeds import Group
from idunno.ipc.inference import BodyRequest, RowsRequest
from idunno.models.options import NO_OPTIONS
from idunno.models.signature import Signature, TensorSpec, rules_of
from idunno.runner import records
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.batching.request_batch import Batch
from idunno.runner.bodies import BodyReader
from idunno.runner.interface.model import CallContext, Model, Results
from tests.support.python_models import Process
from tests.support.tables import FOUR


def read(content: Any, kind: str, sizes: list[int] | None = None, signature: Signature = FOUR) -> Batch:
    message = BodyRequest(1, kind, sizes or [len(content)], False, 1.0)
    model, context = SimpleNamespace(note=lambda *_: ""), CallContext(signature, signature.batching)
    return BodyReader().read(message.kind, message.sizes, content, cast(Any, model), context, NO_OPTIONS)


def test_a_response_that_grows_too_large_is_refused_before_all_is_computed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("idunno.runner.encoders.json.RESPONSE_BYTES_MAX", 250)
    asked: list[int] = []

    class Wordy(Model):
        def run(self, rows: Group, context: CallContext) -> Results:
            asked.extend(rows.rows["x"].tolist())
            return Results({"": ["x" * 98] * rows.count})

        def rows_max(self, signature: Signature) -> int:
            return 1

    spec = TensorSpec("x", "int64", (None,), 0)
    process = Process(BatchedModel(Wordy(), Signature("wordy", (spec,), (spec,), batched=True, merged=True)))
    request = RowsRequest(1, rules_of(process.model.signature), [10, 2], [96], False, 1e9)
    large, small = process.ask(request, np.arange(12).tobytes())
    assert (large.code, small.values) == ("too-large", (b'"%b"' % (b"x" * 98),) * 2)
    assert asked == [0, 1, 2, 10, 11]


def test_the_error_for_a_file_that_cannot_be_read_does_not_keep_its_bytes() -> None:
    content = memoryview(bytes(range(256)))
    kept = weakref.ref(content)
    batch = read(content, "")
    del content
    assert batch.errors[0].code == "invalid-argument"
    assert kept() is None


def test_a_file_whose_reader_is_not_installed_is_refused_for_good(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    content = b"PAR1" + bytes(40)
    error = read(memoryview(content), "parquet").errors[0]
    assert "pyarrow" in str(error)
    assert not error.retryable


def test_a_mistake_in_a_reader_refuses_one_request_only(monkeypatch: pytest.MonkeyPatch) -> None:
    real = records.feeds
    monkeypatch.setattr(records, "feeds", lambda chunk, model: real(chunk, model) if chunk.rows[0][0] else 1 / 0)
    batch = read(memoryview(b"[0,2,3,4][1,2,3,4]"), "", [9, 9])
    assert batch.rows == [0, 1]
    assert "ZeroDivisionError in test_requests.py" in str(batch.errors[0])


@pytest.mark.parametrize(("content", "begins"), [(b"[1]", "the row has "), (b"[[1,2,3,4],[1]]", "row 1: has ")])
def test_an_error_says_what_it_is_about(content: bytes, begins: str) -> None:
    assert str(read(memoryview(content), "json").errors[0]).startswith(begins)
