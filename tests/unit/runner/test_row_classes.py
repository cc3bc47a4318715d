"""Rows that are annotated with a pydantic class."""

# ruff: noqa: F811
import pytest
from msgspec.structs import replace

from idunno.runner.load import load_model
from tests.support.python_models import Process, serve, write  # noqa: F401

CLASSES = """
from typing import List, Sequence
from {} import BaseModel, Field
class Customer(BaseModel):
    months: int = Field(ge=0)
    zip: str = "none"
    values: List[int] = []
class Risk(BaseModel):
    risk: float
def months_of(row): return row.months
"""


def code(body, annotation="list[Customer]", library="pydantic"):
    return f"{CLASSES.format(library)}def predict(batch: {annotation}): return {body}\n"


@pytest.mark.parametrize("library", ["pydantic", "pydantic.v1"])
@pytest.mark.parametrize("annotation", ["list[Customer]", "'List[Customer]'", "list['Customer']", "Sequence[Customer]"])
@pytest.mark.sampled
def test_each_row_is_validated_and_instances_are_dumped(serve, library, annotation):
    model = serve(code("[Risk(risk=months_of(one) / 10) for one in batch]", annotation, library))
    good, negative, text, last = model([{"months": "5"}, {"months": -1}, "x", {"months": 1}])
    assert [good, last] == [{"risk": 0.5}, {"risk": 0.1}]
    assert "Customer: months" in negative
    assert "Customer" in text


def test_a_table_gets_the_types_and_defaults_of_the_class(serve):
    model = serve(code("[one.model_dump() for one in batch]"))
    assert model('months,zip,values\n1,10115,"[1]"\n2,00501,\n', "csv") == [
        {"months": 1, "zip": "10115", "values": [1]},
        {"months": 2, "zip": "00501", "values": []},
    ]


@pytest.mark.parametrize("use", ["sum(one.values)", "vars(one)['months']", "5 * isinstance(one, Customer)"])
def test_other_uses_of_an_instance(serve, use):
    assert serve(code(f"[{use} for one in batch]"))([{"months": 5, "values": [5]}]) == [5]


@pytest.mark.parametrize(
    "body",
    [
        "[one['months'] for one in batch]",
        "[one.get('months') for one in batch]",
        "[sum(one.values()) for one in batch]",
        "[Customer(**one).months for one in batch]",
        "[Customer.model_validate(one).months for one in batch]",
        "__import__('pandas').DataFrame(batch).months",
    ],
)
def test_code_that_uses_dicts_gets_them_and_a_warning(serve, body):
    model = serve(code(body))
    assert model([{"months": 5}]) == [5]
    assert "gets dicts" in model.signature.warnings[0]


def test_a_later_load_follows_the_stored_signature(serve):
    model = serve(code("[hasattr(one, 'months') for one in batch]"))
    for signature, is_instance in [(model.signature, True), (replace(model.signature, validated=()), False)]:
        loaded = load_model("python", str(model.work / "model"), 1, signature)
        assert Process(loaded)([{"months": 5}]) == [[is_instance]]


@pytest.mark.parametrize("use", ["one.months", "one['months']", "Customer(**one).months"])
def test_without_synthetic_rows_the_source_decides(serve, tmp_path, capsys, use):
    folder = write(tmp_path / "project", {"model.py": code(f"print('called') or [{use} for one in batch]")})
    model = load_model("python", str(folder), 1, has_effects=True)
    assert not capsys.readouterr().out
    assert Process(model)([{"months": 5}]) == [[5]]


def test_a_stream_gets_an_instance(serve):
    model = serve(CLASSES.format("pydantic") + "def stream(row: Customer):\n    yield 0\n    yield row.months")
    first, bad, last = model([{"months": 5}, {}, {"months": 6}])
    assert [first, last] == [[0, 5], [0, 6]]
    assert "Customer: months" in bad


def test_an_annotation_need_not_be_imported(serve):
    assert serve("def predict(batch: 'list[Unknown]'): return batch")([{"a": 1}]) == [{"a": 1}]
