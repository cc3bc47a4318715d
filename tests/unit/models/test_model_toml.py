# model.toml: what it may say, what its mistakes are told, and that a written one reads back.
from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from idunno.base.errors import InvalidArgument
from idunno.models import model_toml
from idunno.models.parts import Parts, TensorSpecParts
from idunno.models.signature import ImagePreprocessing, Signature, TensorSpec


def test_one_line_is_enough_for_a_model_of_one_input() -> None:
    said = model_toml.read(b'columns = ["age", "income"]\nbatch_axis = 1\n')
    assert said == Parts(inputs=(TensorSpecParts(batch_axis=1, columns=("age", "income")),))


def test_everything_can_be_said() -> None:
    said = model_toml.read(
        b"""\xef\xbb\xbf
        batch = false
        labels = "names.txt"
        top_k = 5
        [[inputs]]
        name = "a"
        batch_axis = false
        meaning = "picture"
        [[outputs]]
        name = "b"
        batch_axis = 0
        [picture]
        channels = "BGR"
        size = 224
        mean = 0.5
        deviation = [1, 2, 3.5]
        """
    )
    assert said == Parts(
        inputs=(TensorSpecParts(name="a", batch_axis=False, meaning="picture"),),
        outputs=(TensorSpecParts(name="b", batch_axis=0),),
        image={"channels": "BGR", "size": (224, 224), "mean": (0.5,), "deviation": (1.0, 2.0, 3.5)},
        labels_file="names.txt",
        top_k=5,
        batch=False,
    )


@pytest.mark.parametrize(
    ("content", "told"),
    [
        ("colums = ['a']", "key colums: do you mean columns?"),
        ("[picture]\nmeen = 0.5", "key image.meen: do you mean mean?"),
        ("mean = 0.5", "key mean: put mean below a line [image]"),
        ("std = 0.5", "put std below a line [image]"),
        ("[image]\nstddev = 0.5", "key image.stddev: do you mean std?"),
        ("[picture]\ntop_k = 5", "put top_k above the line [image]"),
        ("classes = ['a']", "do you mean labels?"),
        ("batch = \n", "at line 1"),
        ("top_k = 1\nbatch = maybe\n", "at line 2"),
        ("columns = ['a', 'a']", "a list of distinct strings"),
        ("columns = []", "a list of distinct strings"),
        ("batch_axis = true", "batch_axis is true: expected an integer"),
        ("top_k = -1", "top_k is -1: expected an integer from 0"),
        ("[picture]\nchannels = 'RBG'", 'image.channels is "RBG": expected "RGB" or "BGR" or "L"'),
        ("[picture]\nsize = [1, 2, 3]", "image.size is [1, 2, 3]: expected [height, width] in pixels"),
        ("labels = '../secret'", "the name of a text file in the model's folder"),
        ("[[inputs]]\ncolumns = ['a']", "has no name"),
        ("columns = ['a']\n[[inputs]]\nname = 'x'", "put them below a line [[inputs]]"),
        ("[[inputs]]\nname = 'x'\n[[inputs]]\nname = 'x'", "needs a unique name"),
    ],
)
def test_a_mistake_is_named_with_what_is_possible(content: str, told: str) -> None:
    with pytest.raises(InvalidArgument) as caught:
        model_toml.read(content.encode())
    assert told in str(caught.value)
    assert str(caught.value).startswith("model.toml")
    assert "\n" not in str(caught.value)


def test_a_file_in_another_encoding_is_refused_with_its_line() -> None:
    with pytest.raises(InvalidArgument, match="line 2 is not UTF-8"):
        model_toml.read("top_k = 1\nlabels = ['Käse']".encode("latin-1"))


def test_every_field_of_an_image_rule_is_explained() -> None:
    for field in model_toml._IMAGE_KEYS:
        assert field in model_toml.EXPECTED or field in model_toml.CHOICES, field


def test_many_labels_are_written_in_lines_of_usual_length() -> None:
    labels = tuple(f"kind {n}, or so" for n in range(1000))
    signature = Signature(
        "onnx", (TensorSpec("x", "float32", (None, 4), 0),), (TensorSpec("y", "float32"),), labels=labels
    )
    text = model_toml.write(signature)
    assert max(map(len, text.splitlines())) <= 100
    assert len(text.splitlines()) < 250
    assert model_toml.read(text.encode()).labels == labels


def test_an_output_that_is_no_array_is_said_in_words() -> None:
    port = TensorSpec("output_probability", "seq(map(string,tensor(float)))", (), 0)
    assert str(port) == "output_probability object with a number for each class"


TEXTS = st.text(min_size=1, max_size=8)


@given(
    st.lists(TEXTS, min_size=1, max_size=3, unique=True),
    st.lists(TEXTS, max_size=4, unique=True),
    st.sampled_from([None, 0, 1]),
    st.builds(ImagePreprocessing, size=st.sampled_from([None, (3, 4)]), mean=st.sampled_from([(), (0.1, 1e-9, 3.0)])),
)
def test_what_is_written_reads_back(names: list[str], texts: list[str], axis: Any, rule: ImagePreprocessing) -> None:
    inputs = tuple(TensorSpec(name, "float32", (None, None), axis, columns=tuple(texts)) for name in names)
    outputs = (TensorSpec("y", "float32", (3, None), 1),)
    signature = Signature(
        "onnx", inputs, outputs, batched=False, why=names[0], picture=rule, labels=tuple(texts), top_k=3
    )
    said = model_toml.read(model_toml.write(signature).encode("utf-8", "surrogatepass"))
    none = False if axis is None else axis
    assert said.inputs == tuple(TensorSpecParts(port.name, none, port.columns, port.meaning) for port in inputs)
    assert said.outputs == (TensorSpecParts("y", 1),)
    assert said.batch is False
    assert (said.labels, said.top_k) == (signature.labels, 3)
    assert ImagePreprocessing(**said.image) == rule
