# Spark's own `transform` is the oracle for saved pipelines.
from __future__ import annotations

import json
import math
import os
import random
import shutil
from pathlib import Path

import pytest

from idunno.plugins.runtimes.sparkml import patterns
from tests.models.reader import answers, blocks, shell
from tests.models.samples import passengers
from tests.models.sparkml import pipelines
from tests.support import python_models
from tests.support.samples import spark_folders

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
        return len(ours) == len(theirs) and all(map(is_close, ours, theirs, strict=False))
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


def test_patterns_split_and_match_as_javas(spark):
    chance, java, taken = random.Random(1), spark._jvm.java.util.regex.Pattern, 0
    listed = r"a b - ] } , . é 😀 \s \S \w \W \d \. \- \x61 \u00e9 \n \p{L} \P{L} \p{Punct} ( ) (?: | [ [^ ] ]"
    pieces = [*listed.split(), "+", "+", "?", "*", "+?", "{2}", "{1,2}", "a-c", "&", "^", " "]
    sample = "".join(chance.choices("aabbc-]},.é😀𝒜_1٤ \n\r\x85\u00a0&^", k=300))
    for pattern in ("".join(chance.choices(pieces, k=chance.randint(1, 6))) for _ in range(2000)):
        try:
            ours = patterns.translate(pattern)
        except patterns.Untranslatable:
            continue
        taken += 1
        assert ours.sub("<\\g<0>>", sample) == java.compile(pattern).matcher(sample).replaceAll("<$0>"), pattern
    assert taken > 400


def test_spark_reads_a_forest_of_the_default_tests_as_idunno_does(spark, serve, tmp_path):
    from pyspark.ml import PipelineModel

    trees = [(0, 0.1, [3, 1], (1, ([0, 1, 3], 4), [0, 2], [5, 1])), (1, ([1], 4), [1, 3], [1, 0])]
    rows = [{"a": a, "b": b} for a in (0.1, 0.2, math.nan) for b in (0.0, 1.0, 2.0, 1.5, 4.0, -1.0, math.nan)]
    stages = spark_folders.assembler(["a", "b"], "keep"), spark_folders.forest(trees, 2)
    folder = spark_folders.pipeline(*stages).save(tmp_path / "written")
    theirs = PipelineModel.load(str(folder)).transform(spark.createDataFrame(rows)).collect()
    for ours, row in zip(serve(folder)("\n".join(map(json.dumps, rows)), "jsonl"), theirs, strict=True):
        assert is_close(ours, {"label": int(row.prediction), "probabilities": row.probability.tolist()}), row


@pytest.mark.usefixtures("folder")
def test_the_guide(spark, compare):
    passengers().to_csv("passengers.csv", index=False)
    (code,) = blocks("integrations/spark-ml-and-jvm.md", "Spark ML", "python")
    for name in ("passengers.csv", "survival"):  # the JVM has another working directory
        code = code.replace(f'"{name}"', repr(str(Path(name).resolve())))
    exec(code, said := {})
    shell(*blocks("integrations/spark-ml-and-jvm.md", "Spark ML", "bash"))
    theirs, labels = said["model"].transform(said["table"]).collect(), said["model"].stages[0].labels
    assert [one["label"] for one in answers()] == [labels[int(row.prediction)] for row in theirs]
    compare("Spark ML", [one["probabilities"] for one in answers()], [row.probability.tolist() for row in theirs])
