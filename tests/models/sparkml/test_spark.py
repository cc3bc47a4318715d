# Spark's own `transform` is the oracle for saved pipelines.
from __future__ import annotations

import json
import math
import os
import shutil
from pathlib import Path

import pytest

from tests.models.sparkml import pipelines
from tests.support import python_models

serve = python_models.serve

pytestmark = pytest.mark.skipif(shutil.which("java") is None, reason="Spark needs Java")


@pytest.fixture(scope="module")
def spark():
    with pipelines.session() as session:
        yield session


@pytest.fixture
def saved(request, name, tmp_path) -> Path:
    """IDUNNO_SPARK_MODELS names a folder that keeps the models between runs."""
    folder = Path(os.environ.get("IDUNNO_SPARK_MODELS") or tmp_path) / name
    if not folder.with_suffix(".json").exists():
        pipelines.record(request.getfixturevalue("spark"), pipelines.cases()[name], folder)
    return folder


def is_close(ours, theirs) -> bool:
    if isinstance(theirs, dict):
        return ours.keys() == theirs.keys() and all(is_close(ours[key], theirs[key]) for key in theirs)
    if isinstance(theirs, list):
        return len(ours) == len(theirs) and all(map(is_close, ours, theirs))
    if isinstance(theirs, float):
        return ours is None if not math.isfinite(theirs) else ours == pytest.approx(theirs, rel=1e-12, abs=1e-14)
    return ours == theirs


def expected(answer: dict, labels) -> object:
    """Spark's columns as the outputs of the model."""
    if "prediction" not in answer:
        return answer if len(answer) > 1 else next(iter(answer.values()))
    if "probability" not in answer:
        return answer["prediction"]
    label = labels[int(answer["prediction"])]
    return {
        "label": answer.get("name", int(label) if label.isdigit() else label),
        "probabilities": answer["probability"],
    }


@pytest.mark.parametrize("name", pipelines.NAMES)
def test_each_row_gets_sparks_answer_or_an_error_where_spark_has_none(saved, serve):
    model, found = serve(saved), json.loads(saved.with_suffix(".json").read_text())
    names = [spec.name for spec in model.signature.inputs]
    assert not {"kind", "target"} & set(names)
    rows = [{name: row[name] for name in names} for row in found["rows"]]
    outputs = model("\n".join(map(json.dumps, rows)), "jsonl")
    for row, ours, answer in zip(rows, outputs, found["answers"], strict=True):
        is_error = isinstance(ours, str) and ours.startswith("error: the model rejects this row")
        assert is_error == (answer is None), (row, ours, answer)
        assert is_error or is_close(ours, expected(answer, model.signature.labels)), (row, ours, answer)
    assert sum(answer is not None for answer in found["answers"]) > 30
    assert model("\n".join(map(json.dumps, rows[:60])), "jsonl", task_rows=7) == outputs[:60]
