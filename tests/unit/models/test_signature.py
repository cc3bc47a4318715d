# What a signature stores is the same in all releases, whatever words users read and write.
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.client.serving.signatures import deploy_notices
from idunno.models import model_toml
from idunno.models.kinds import find_model
from idunno.models.signature import batching_reason, encode, rules_of
from idunno.runner.interface.signature import signature_of

TOML = """
meaning = "{image}"
[{image}]
shortest_edge = 256
crop = 224
mean = [0.485, 0.456, 0.406]
{std} = [0.229, 0.224, 0.225]
"""


def signature(toml: str, shape=("N", 3, 224, 224)):
    x, y = (SimpleNamespace(name=name, type="tensor(float)", shape=of) for name, of in (("x", shape), ("y", ["N", 3])))
    return signature_of([x], [y], {"model.toml": toml.encode()})[0]


@pytest.mark.parametrize("image", ["image", "picture"])
@pytest.mark.parametrize("std", ["std", "deviation"])
def test_all_spellings_have_the_hash_that_running_jobs_store(image, std):
    found = signature(TOML.format(image=image, std=std))
    assert rules_of(found) == "2:f15baac0ba9c"
    assert found == signature(TOML.format(image="picture", std="deviation"))
    assert b'"sources":{"inputs":"model.toml","outputs":"the model","picture":"model.toml"}' in encode(found)


def test_a_written_file_has_the_standard_words():
    text = model_toml.write(signature(TOML.format(image="picture", std="deviation")))
    assert all(line in text for line in ("\n[image]\n", "\nstd = [", '\nmeaning = "image"'))
    assert "picture" not in text
    assert "deviation" not in text


@pytest.mark.parametrize(
    ("toml", "names"),
    [("[image]\n[picture]", "image and picture"), ("[image]\nstd = 1\ndeviation = 1", "image.std and deviation")],
)
def test_both_spellings_at_once_are_refused(toml, names):
    with pytest.raises(InvalidArgument, match=names):
        model_toml.read(toml.encode())


def test_stored_reasons_are_recognised_and_shown_in_standard_words():
    apart = replace(signature(""), batched=False, why="y of a query changes with the other queries of a run")
    assert "y of a row changes" in apart.batching.note
    untried = replace(apart, batched=None, why="made-up queries cannot be run: no")
    assert batching_reason(untried) == "synthetic rows cannot be run: no"


def test_the_digits_example_specifies_its_preprocessing():
    files = find_model(Path(__file__).parents[3] / "examples" / "digits" / "digits.onnx").files
    (toml,) = (file.path.read_text() for file in files if file.name == "model.toml")
    specified, default = (signature(text, ("N", 1, 8, 8)) for text in (toml, ""))
    assert rules_of(specified) == rules_of(signature('image = "0..1"', ("N", 1, 8, 8)))
    assert list(deploy_notices("digits", default))
    assert not list(deploy_notices("digits", specified))
