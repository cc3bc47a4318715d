# Declaring parameters, finding them in a body, and converting them.
from __future__ import annotations

import json
from pathlib import Path

import pytest

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.models import envelopes
from idunno.models.kinds.interface import Setup
from idunno.models.parameters import bind
from idunno.models.signature import Parameter, Signature, TensorSpec
from idunno.runtimes.python import load


def signature(spec):
    return Signature("python", (spec,), (), parameters=(Parameter("k", "int"),))


TEXT = signature(TensorSpec("text", "text", (None,), 0, "text"))
FRAME = signature(TensorSpec("table", "json", (None,), 0, "columns"))
NAMED = signature(TensorSpec("input", "float64", (None, 2), 0, columns=("x", "K")))
VALUES = signature(TensorSpec("value", "json", (None,), 0, "values"))


@pytest.mark.parametrize(
    ("type_", "given", "wanted"),
    [
        ("int", "5", 5),
        ("int", 5.0, 5),
        ("int", "9007199254740993", 9007199254740993),
        ("float", "5", 5.0),
        ("float", 5, 5.0),
        ("number", "5", 5),
        ("number", ".5", 0.5),
        ("str", "007", "007"),
        ("str", "null", "null"),
        ("", "5", "5"),
        ("bool", "False", False),
        ("list[int]", ["1", "2"], [1, 2]),
        ("list[int]", "[1, 2]", [1, 2]),
        ("list[str]", "007", ["007"]),
        ("dict", '{"a": 1}', {"a": 1}),
    ],
)
def test_a_value_arrives_in_the_declared_type(type_, given, wanted):
    assert repr(bind([Parameter("p", type_)], {"p": given})["p"]) == repr(wanted)


@pytest.mark.parametrize(
    ("type_", "given"),
    [
        *(("int", one) for one in ("1.5", True, None, "", ["1", "2"])),
        *(("float", one) for one in ("nan", "1,5", 10**400)),
        ("str", 7),
        ("bool", "no"),
        ("list[int]", ["a"]),
        ("dict", "[]"),
    ],
)
def test_another_value_is_refused(type_, given):
    with pytest.raises(InvalidArgument, match="the parameter p must be of type"):
        bind([Parameter("p", type_)], {"p": given})


def test_unknown_and_missing_parameters_are_named():
    declared = [Parameter("language", "str", required=True), Parameter("k", "int", nullable=True)]
    assert bind(declared, {"language": "de", "k": "null"}) == {"language": "de", "k": None}
    with pytest.raises(InvalidArgument, match="needs the parameter language"):
        bind(declared, {})
    with pytest.raises(InvalidArgument, match="no parameter kk: it takes language, k"):
        bind(declared, {"language": "de", "kk": 1})


@pytest.mark.parametrize(
    ("model", "body", "rest", "params", "offered"),
    [
        (TEXT, {"text": "a", "k": 9}, {"text": "a"}, {}, {"k": 9}),
        (TEXT, [{"text": "a", "k": 9}, {"text": "b", "k": 9}], [{"text": "a"}, {"text": "b"}], {}, {"k": 9}),
        (TEXT, {"inputs": "a", "parameters": {"k": 9, "z": 1}}, {"inputs": "a"}, {}, {"k": 9, "z": 1}),
        (FRAME, {"inputs": [{"k": 1}], "params": {"k": 9}}, {"inputs": [{"k": 1}]}, {"k": 9}, {}),
        (FRAME, {"inputs": [{"x": float("inf")}], "params": None}, {"inputs": [{"x": float("inf")}]}, {}, {}),
        (VALUES, {"a": 1, "parameters": {"k": 9, "z": 1}}, {"a": 1, "parameters": {"k": 9, "z": 1}}, {}, {"k": 9}),
    ],
)
def test_parameters_are_taken_from_a_body(model, body, rest, params, offered):
    found = envelopes.split(json.dumps(body).encode(), model, ["k"])
    assert (json.loads(found.content), found.params, found.offered) == (rest, params, offered)


@pytest.mark.parametrize("model", [FRAME, NAMED, VALUES])
def test_a_column_is_never_a_parameter(model):
    for body in (b'{"x": 1, "k": 2}', b'[{"x": 1, "k": 2}]', b'{"x": 1, "k": 2}\n{"x": 1, "k": 3}'):
        assert envelopes.split(body, model, ["k"]) is None


def test_an_encoders_prompt_is_its_text_unless_the_body_has_another():
    encoder = Signature("encoder", TEXT.inputs, (), parameters=(Parameter("prompt", "str"),))
    for body in ({"id": 1, "prompt": "a"}, [{"id": 1, "prompt": "a"}, {"id": 2, "prompt": "b"}]):
        assert envelopes.split(json.dumps(body).encode(), encoder, ["prompt"]) is None
    for body in ({"Text": "a", "prompt": "q: "}, [{"text": "a", "prompt": "q: "}], {"inputs": "a", "prompt": "q: "}):
        assert envelopes.split(json.dumps(body).encode(), encoder, ["prompt"]).offered == {"prompt": "q: "}


def test_a_parameter_has_one_value_and_is_not_left_in_a_body():
    with pytest.raises(InvalidArgument, match="differs between the rows"):
        envelopes.split(b'[{"text": "a", "k": 1}, {"text": "b"}]', TEXT, ["k"])
    with pytest.raises(InvalidArgument, match="twice"):
        envelopes.split(b'{"text": "a", "k": 1, "parameters": {"k": 2}}', TEXT, ["k"])
    with pytest.raises(InvalidArgument, match="k cannot be read from this body"):
        envelopes.check_none_left(b'{"text": "a", "k": 1}', TEXT, {})


@pytest.fixture
def loaded(tmp_path: Path, monkeypatch):
    def of(code, settings=""):
        names = {}
        exec(code, names)
        module = type(json)("model")
        vars(module).update(names)
        monkeypatch.setattr(load, "imported", lambda *_: module)
        (tmp_path / "model.toml").write_text(settings)
        return load.load(Setup(tmp_path, tmp_path / "model.py"))

    return of


@pytest.mark.parametrize("future", ["", "from __future__ import annotations\n"])
def test_types_come_from_annotations_or_defaults(loaded, future):
    predictor = loaded(
        f"{future}from typing import *\n"
        "def predict(batch: list[str], hidden=1, *, a: int, b: Optional[float] = 1, c=1, d='007', e=None, _own=2,"
        " f: list[str] = (), g: Literal['x', 'y'] = 'x', h: bool | None = None, i: str | int = 0): ..."
    )
    assert [f"{one}{'?' * one.nullable}" for one in predictor.parameters] == [
        *("a int, required", "b float = 1?", "c number = 1", 'd str = "007"', "e any = null?"),
        *("f list[str] = []", 'g str = "x"', "h bool = null?", "i any = 0?"),
    ]


@pytest.mark.parametrize(
    ("arguments", "settings"),
    [
        ("batch, *, k", ""),
        ("batch, k", "parameters = ['k']"),
        ("model, batch, k=1", "parameters = ['k']"),
        ("batch, *, model, k=1", ""),
        ("model, *, batch, k=1", ""),
    ],
)
def test_predict_and_stream_get_their_parameters(loaded, arguments, settings):
    code = f"def predict({arguments}): return batch, k\ndef stream({arguments}): yield batch, k"
    predictor = loaded(code, settings)
    assert [one.name for one in predictor.parameters] == ["k"]
    assert predictor.predict("rows", k=5) == next(predictor.stream("rows", k=5)) == ("rows", 5)


def test_a_third_positional_argument_gets_a_hint(loaded):
    with pytest.raises(ModelFailed, match=r"put `\*` before"):
        loaded("def predict(model, batch, k): ...")
