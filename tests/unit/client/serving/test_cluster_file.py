# Stages as text, and the file that holds all models and applications.
from __future__ import annotations

import pytest

from idunno.base.errors import InvalidArgument
from idunno.client.declarations.cluster_file import ClusterFile, ModelEntry, read, write
from idunno.client.serving.stage_notation import read_stage, stage_text
from idunno.scheduler.api.applications import Application, Stage, Variant

STAGES = {
    "digits": Stage([Variant("digits")]),
    "a@1=90,a@2=10,b=shadow": Stage([Variant("a", 1, 90), Variant("a", 2, 10), Variant("b", shadow=True)]),
    "a+b@2/label": Stage([Variant("a"), Variant("b", 2)], "join", "label"),
    "tabby cat:a,n/a:b,else:c": Stage(
        [Variant("a", when="tabby cat"), Variant("b", when="n/a"), Variant("c")], "choose"
    ),
}


@pytest.mark.parametrize("text", STAGES)
def test_a_stage_is_read_and_written(text: str) -> None:
    assert (read_stage(text), stage_text(STAGES[text])) == (STAGES[text], text)


def test_an_answer_may_be_named_with_its_quotes() -> None:
    assert [one.when for one in read_stage(""" "cat":a, 'else':b, else:c""").variants] == ["cat", "else", ""]


@pytest.mark.parametrize("text", ["", "a b", "a@0", "a=0.9,b=0.1", "a=10,b", "cat:a,b", "a,b+c"])
def test_a_stage_that_could_be_misread_is_refused(text: str) -> None:
    with pytest.raises(InvalidArgument, match="the stage"):
        read_stage(text)


def test_what_is_written_is_read_back_however_it_was_saved() -> None:
    odd = Stage([Variant("a", when="tench, Tinca tinca"), Variant("b", when="else")], "choose")
    applications = [
        Application("iris.v1", [*STAGES.values(), odd], {"a.b": 'é"\x7f'}, "floats", 0.5, {"label": -1}, 60, True),
        Application("none", default=[None, 1]),
    ]
    models = {"a": ModelEntry("models/a.onnx", workers=2, weight=0.5), "b": ModelEntry()}
    file = ClusterFile(models, {one.name: one for one in applications})
    text = write(file)
    for content in (text.encode(), text.replace("\n", "\r\n").encode("utf-8-sig"), text.encode("utf-16")):
        assert read(content) == file


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("[model.a]", "do you mean models?"),
        ("[models.a]\nworker = 2", "models.a has no key 'worker': do you mean workers?"),
        ("[models.a]\nworkers = 'two'", "models.a: Expected `int`"),
        ("[models.a]\nworkers = -1", "models.a: Expected `int` >= 0 - at `workers`"),
        ("[applications.a]\nstages = ['cat:a']", "no stage before it that could choose"),
        ("[models.iris.onnx]", "put a name with a dot in quotes"),
        ("[[models]]", "models must be a table"),
        ("[applications.a]\nstages = 'a'", "stages must be a list"),
        ("[applications.a]\nstages = [{variants = [{model = 'a', wieght = 1}]}]", "do you mean weight?"),
        ("[applications.a]\ndefault = 2026-01-01", "JSON value"),
        ("[applications.a]\nowner = 'bob'", "has no key 'owner'"),
    ],
)
def test_a_mistake_in_the_file_is_named(text: str, said: str) -> None:
    with pytest.raises(InvalidArgument) as refused:
        read(text.encode())
    assert said in str(refused.value)
