# Drift from a reference table.
from __future__ import annotations

import random
import zlib

import pytest
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.features.drift import client
from idunno.features.drift.cli import lines
from idunno.features.drift.client import profile_of
from idunno.features.drift.core import reference
from idunno.features.drift.core.days import report
from idunno.features.drift.core.profile import Profile, columns_of, least, mark
from idunno.models.signature import JSON, Signature, TensorSpec, rules_of

OUTPUT = (TensorSpec("y", "float32", (None, 1), 0),)
NAMED = Signature("onnx", (TensorSpec("x", "float32", (None, 2), 0, columns=("age", "spend")),), OUTPUT)
POSITIONAL = Signature("onnx", (TensorSpec("x", "float32", (None, 2), 0),), OUTPUT)
ANY = Signature("python", (TensorSpec("input", JSON, (None,), 0),), OUTPUT)


@pytest.fixture(scope="module")
def table(tmp_path_factory):
    """Sorted, and longer than the sample."""
    rng, path = random.Random(1), tmp_path_factory.mktemp("reference") / "train.csv"
    rows = [f"{at},{at / 60},{rng.gauss(45, 10):.1f},{at % 2}" for at in range(6_000)]
    path.write_text("\n".join(["customer_id,spend,age,churn", *rows]))
    return path


def page(signature, stored, age=45.0):
    rng = random.Random(2)
    rows = [{"customer_id": 1e6 + at, "age": rng.gauss(age, 10), "spend": rng.uniform(0, 100)} for at in range(500)]
    marks = [mark(row) for row in rows]
    inputs = columns_of(rows, marks, 500, are_inputs=True)
    day = Profile(
        day=9, version=1, rules=rules_of(signature), owner="", rows=500, marks=least(marks), inputs=inputs, answers={}
    )
    return "\n".join(lines(report("m", [day], [], str, {1: reference.decode(stored)})))


@pytest.mark.parametrize("signature", [NAMED, ANY])
@pytest.mark.sampled
def test_the_first_day_is_compared_with_the_table_and_its_label_and_id_do_no_harm(table, signature):
    stored, _ = profile_of("train.csv", table, "csv", signature, ())
    assert "compared with train.csv (6000 rows, 2 columns" in page(signature, stored)
    assert page(signature, stored).endswith("no drift from train.csv")
    *_, verdict, column = page(signature, stored, age=55).splitlines()
    assert verdict.endswith(": drift from train.csv")
    assert "input age:" in column
    assert "the reference mostly" in column


def test_columns_that_are_taken_by_position_are_never_guessed(table, monkeypatch):
    monkeypatch.setattr(client, "ROWS", 300)
    with pytest.raises(InvalidArgument, match="4 columns"):
        profile_of("train.csv", table, "csv", POSITIONAL, ())
    stored, _ = profile_of("train.csv", table, "csv", POSITIONAL, ("customer_id", "churn"))
    assert [40 < one.quantiles[16] < 60 for one in reference.decode(stored).inputs.values()] == [True, True]


@pytest.mark.parametrize(
    ("content", "why"), [("1,2\n" * 99, "1 distinct rows"), ("1,2\n" + "a,b\n" * 99, "cannot read 99")]
)
def test_a_useless_table_is_refused(tmp_path, content, why):
    (tmp_path / "t.csv").write_text(f"age,spend\n{content}")
    with pytest.raises(InvalidArgument, match=why):
        profile_of("t.csv", tmp_path / "t.csv", "csv", NAMED, ())


def test_a_damaged_profile_is_refused(table, monkeypatch):
    monkeypatch.setattr(client, "ROWS", 100)
    good = reference.decode(profile_of("train.csv", table, "csv", NAMED, ())[0])
    empty = replace(good, inputs={"age": replace(good.inputs["age"], rows=0)})
    for content in (b"junk", zlib.compress(bytes(10**7)), reference.encode(empty)):
        with pytest.raises(InvalidArgument):
            reference.decode(content)
