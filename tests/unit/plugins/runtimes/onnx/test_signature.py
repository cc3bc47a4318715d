# The signature of an ONNX model, from its graph, a model.toml and the config files in its folder.
from __future__ import annotations

import io
import json
import re
import warnings
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec
import numpy as np
import pytest
from PIL import Image, ImageOps

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.client.serving.signatures import deploy_notices
from idunno.inputs.common.rows import Chunk, EncodedImage
from idunno.inputs.images.preprocessing import preprocess
from idunno.inputs.tensors.feeds import feeds
from idunno.models import model_toml
from idunno.models.signature import Signature, rules_of
from tests.support.samples.image_files import saved
from tests.support.samples.onnx_graphs import answers, made
from tests.support.worker import png

ROWS = "g (float[N,4] x) => (float[N,4] y) { y = Relu(x) }"
IMAGES = "g (float[N,3,H,W] x) => (float[N,3,H,W] y) { y = Identity(x) }"
UNNAMED = "g (float[N,4] x) => (float[M,3] y) <float[4,3] w = {1,2,3,4,5,6,7,8,9,10,11,12}> { y = MatMul(x, w) }"
CLASSES = "g (float[N,4] x) => (int64[M] best, float[M,4] y) { y = Relu(x) best = ArgMax<axis=1, keepdims=0>(x) }"
TWO = "g (float[N,1] a, float[N,1] b) => (float[N,1] y) { y = Sub(a, b) }"


def signature(folder: Path, text: str, files: Mapping[str, str | bytes]) -> Signature:
    for name, content in files.items():
        (folder / name).write_bytes(content.encode() if isinstance(content, str) else content)
    return made(folder, text).signature


def test_a_model_toml_names_columns_and_labels(tmp_path: Path) -> None:
    files = {
        "model.toml": 'columns = ["a", "b", "c", "d"]\nlabels = "l.txt"\ntop_k = 2\n',
        "l.txt": "one\ntwo\nthree\n4th\n\n",
    }
    found = signature(tmp_path, ROWS, files)
    assert found.inputs[0].columns == ("a", "b", "c", "d")
    assert found.labels == ("one", "two", "three", "4th")
    assert found.sources == {"inputs": "model.toml", "outputs": "the model", "picture": "default", "labels": "l.txt"}
    assert answers(made(tmp_path, ROWS), [[1, 5, 0.5, 5]]) == [
        [{"label": "two", "score": 5.0}, {"label": "4th", "score": 5.0}]
    ]


def test_the_first_axis_of_an_input_can_be_other_than_the_rows(tmp_path: Path) -> None:
    text = "g (float[3,M] x) => (float[3,M] y) { y = Relu(x) }"
    assert signature(tmp_path / "a", text, {}).inputs[0].batch_axis is None
    (tmp_path / "b").mkdir()
    found = signature(tmp_path / "b", text, {"model.toml": "batch_axis = 1"})
    assert [port.batch_axis for port in (*found.inputs, *found.outputs)] == [1, 1]
    assert answers(made(tmp_path / "b", text), [[1, 2, 3], [4, 5, 6]]) == [[1, 2, 3], [4, 5, 6]]


@pytest.mark.parametrize("batch", ["true", "false"])
def test_the_user_may_say_whether_rows_run_together(tmp_path: Path, batch: str) -> None:
    text = "g (float[N,4] x) => (float[N,4] y) { m = ReduceMean<axes=[0]>(x) y = Sub(x, m) }"
    found = signature(tmp_path, text, {"model.toml": f"batch = {batch}"})
    assert (found.batched, found.sources["batch"]) == (batch == "true", "model.toml")
    assert found.outputs[0].batch_axis == 0


@pytest.mark.parametrize(
    ("text", "toml", "told"),
    [
        (ROWS, 'columns = ["a", "b"]', "columns has 2 names, but x float32[N, 4] takes 4 values"),
        (ROWS, "batch_axis = 2", "batch_axis of x is 2, but it has only 2 axes"),
        (ROWS, '[[inputs]]\nname = "X"', "the model has no input X, only x"),
        (TWO, 'columns = ["a"]', "the model has several inputs, a, b"),
        (ROWS, 'labels = ["a"]\ntop_k = 1', "has 1 labels, but the outputs are y float32[N, 4]"),
        (ROWS, 'labels = "l.txt"', "has no file l.txt"),
        (ROWS, "top_k = 1", "there are no labels"),
        (ROWS, '[picture]\nchannels = "L"\nscale = 1', "images do not fit"),
        (IMAGES, "[picture]\nmean = 123.7", "pixels are scaled to 0 to 1: give scale = 1"),
        (IMAGES, "[picture]\nscale = 1\nmean = 0.5\ndeviation = 0.2", "write scale = 0.00392156862745098"),
        (IMAGES, "[picture]\nscale = 1\nmean = 0.5\ndeviation = 0.2", "or multiply mean and std by 255"),
        (IMAGES, "[picture]\nscale = 255", "pixels would be 0 to 65025"),
        (UNNAMED, 'labels = ["cat", "dog"]\ntop_k = 1', "has 2 labels, but the outputs are y float32[N, 3]"),
        (
            CLASSES,
            'labels = ["cat", "dog"]\ntop_k = 1',
            "has 2 labels, but the outputs are best int64[N], y float32[N, 4]",
        ),
        (ROWS, 'meaning = "text"', "cannot mean text"),
    ],
)
def test_what_the_model_cannot_follow_is_refused(tmp_path: Path, text: str, toml: str, told: str) -> None:
    with pytest.raises(InvalidArgument) as caught:
        signature(tmp_path, text, {"model.toml": toml})
    assert told in str(caught.value)
    assert "model.toml" in str(caught.value)


CONFIG = {
    "image_processor_type": "ViTImageProcessor",
    "size": {"height": 2, "width": 2},
    "image_mean": [0.5] * 3,
    "image_std": [0.25] * 3,
}


@pytest.mark.parametrize("toml", ["scale = 1\nmean = 0\ndeviation = 1", "scale = 1\nmean = [103.5, 116.3, 0.5]"])
def test_a_mean_for_pixels_up_to_255_goes_with_them(tmp_path: Path, toml: str) -> None:
    assert signature(tmp_path, IMAGES, {"model.toml": f"[picture]\n{toml}"}).image is not None


def test_labels_for_an_output_of_unknown_width_are_said_to_be_unsure(tmp_path: Path) -> None:
    text = "g (float[N,M] x) => (float[N,K] y) { y = Relu(x) }"
    found = signature(tmp_path, text, {"model.toml": 'labels = ["a", "b"]\ntop_k = 1'})
    assert any("2 values get labels" in line for line in deploy_notices("m", found))


@pytest.mark.parametrize("shape", ["3,8,8", "8,8,1", "8,8", "64"])
def test_a_float_input_takes_image_files_only_with_the_line_that_its_refusal_gives(tmp_path: Path, shape: str) -> None:
    graph = IMAGES.replace("3,H,W", shape)
    model, zeros = made(tmp_path, graph), np.zeros(tuple(map(int, shape.split(",")))).tolist()
    assert answers(model, [zeros]) == [zeros]
    (refusal,) = feeds(Chunk([0], [EncodedImage(png(value=51))]), model.signature)[1].values()
    lines = re.findall('`(image = ".*?")`', refusal.error)
    assert len(lines) == 1 + (shape == "3,8,8")
    for line in lines:
        assert signature(tmp_path, graph, {"model.toml": line}).image is not None
    assert np.allclose(answers(made(tmp_path, graph), [EncodedImage(png(value=51))]), 0.2)


@pytest.mark.parametrize("step", ["size = [8, 8]", 'resample = "bicubic"', 'layout = "CHW"'])
def test_steps_without_a_range_of_values_do_not_lift_the_refusal(tmp_path: Path, step: str) -> None:
    refused = signature(tmp_path, IMAGES, {"model.toml": f"[image]\n{step}"})
    assert refused.image is None
    (line,) = re.findall("`(scale = .*?)`", refused.sources["picture"])
    assert signature(tmp_path, IMAGES, {"model.toml": f"[image]\n{step}\n{line}"}).image.scale == 1 / 255


@pytest.mark.parametrize(("shape", "edge", "side"), [("H,W", 256, 224), ("224,224", 256, 224), ("299,299", 342, 299)])
def test_imagenet_is_the_standard_transform_of_torchvision(tmp_path: Path, shape: str, edge: int, side: int) -> None:
    found = signature(tmp_path, IMAGES.replace("H,W", shape), {"model.toml": 'image = "imagenet"'})
    image = Image.fromarray(np.random.default_rng(0).integers(0, 256, (90, 131, 4), np.uint8))
    resized = image.convert("RGB").resize((int(edge * 131 / 90), edge), Image.Resampling.BILINEAR)
    left, top = round((resized.width - side) / 2), round((edge - side) / 2)
    pixels = np.asarray(resized.crop((left, top, left + side, top + side))) / 255
    wanted = (pixels - [0.485, 0.456, 0.406]) / [0.229, 0.224, 0.225]
    assert np.allclose(
        preprocess(saved(image, "PNG"), found.inputs[0], found.image), wanted.transpose(2, 0, 1), 0, 1e-5
    )
    assert (
        signature(tmp_path, IMAGES.replace("H,W", shape), {"model.toml": model_toml.write(found)}).image == found.image
    )


@pytest.mark.parametrize("mode", ["RGBA", "LA", "P", "L", "1", "I;16"])
def test_a_hub_model_gets_an_image_as_transformers_loads_it(tmp_path: Path, mode: str) -> None:
    config = {
        "image_processor_type": "ViTImageProcessor",
        "do_resize": False,
        "do_rescale": False,
        "do_normalize": False,
    }
    found = signature(tmp_path, IMAGES, {"preprocessor_config.json": json.dumps(config)})
    cells, exif = np.random.default_rng(0).integers(0, 256, (3, 5, 4), np.uint8), Image.Exif()
    image = Image.fromarray(cells[..., 0] * np.uint16(2)) if mode == "I;16" else Image.fromarray(cells).convert(mode)
    exif[0x0112] = 6
    content = saved(image, "PNG", exif=exif)
    with warnings.catch_warnings(action="ignore"):
        wanted = ImageOps.exif_transpose(Image.open(io.BytesIO(content))).convert("RGB")
    assert np.array_equal(preprocess(content, found.inputs[0], found.image).transpose(1, 2, 0), wanted)
    as_in_0_8 = msgspec.structs.replace(found, picture=msgspec.structs.replace(found.image, like_pillow=False))
    assert rules_of(found) == rules_of(as_in_0_8)


def test_images_are_prepared_as_the_files_say(tmp_path: Path) -> None:
    found = signature(tmp_path, IMAGES, {"preprocessor_config.json": json.dumps(CONFIG)})
    assert found.sources["picture"] == "preprocessor_config.json"
    (answer,) = answers(made(tmp_path, IMAGES), [EncodedImage(png(value=255))])
    assert answer == [[[2.0, 2.0], [2.0, 2.0]]] * 3  # (1 - 0.5) / 0.25
    said = signature(tmp_path, IMAGES, {"model.toml": "[picture]\ndeviation = 0.5\ncrop = 8"})
    assert said.image is not None
    assert (said.image.mean, said.image.deviation) == ((0.5,) * 3, (0.5,))
    assert (said.image.size, said.image.crop) == (None, (8, 8))
    assert said.sources["picture"] == "model.toml"


def test_a_model_toml_changes_only_what_it_says_of_a_configuration(tmp_path: Path) -> None:
    config = {"image_processor_type": "MobileViTImageProcessor", "size": {"shortest_edge": 8}, "crop_size": 8}
    files = {"preprocessor_config.json": json.dumps(config), "model.toml": '[picture]\nresample = "nearest"'}
    rule = signature(tmp_path, IMAGES, files).image
    assert rule is not None
    assert (rule.channels, rule.shortest_edge, rule.crop, rule.resample) == ("BGR", 8, (8, 8), "nearest")


REDUCE = {"model.toml": "[image]\nreduce_jpeg = true"}
REDUCE_OPTION = {"idunno-entry.json": '{"entry": "", "api": "", "settings": {"image": {"reduce_jpeg": true}}}'}


def test_model_toml_overrides_the_reduce_jpeg_of_an_export(tmp_path: Path) -> None:
    files = {"preprocessor_config.json": json.dumps(CONFIG), "model.toml": "[image]\nreduce_jpeg = false"}
    assert not signature(tmp_path, IMAGES, files | REDUCE_OPTION).image.reduce_jpeg


@pytest.mark.parametrize("files", [REDUCE, REDUCE_OPTION])
def test_reduce_jpeg_adds_to_a_configuration(tmp_path: Path, files: dict[str, str]) -> None:
    exact = signature(tmp_path, IMAGES, {"preprocessor_config.json": json.dumps(CONFIG)})
    assert "reduce_jpeg" not in model_toml.write(exact)  # which 0.4.0 would refuse
    found = signature(tmp_path, IMAGES, files)
    assert found.image == msgspec.structs.replace(exact.image, reduce_jpeg=True)
    assert model_toml.read(model_toml.write(found).encode()).image["reduce_jpeg"]


def test_reduce_jpeg_alone_is_no_preprocessing(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match="images that are resized"):
        signature(tmp_path, IMAGES.replace("float", "uint8"), REDUCE)
    fixed = IMAGES.replace("H,W", "8,8")
    assert signature(tmp_path, fixed, REDUCE).image is None
    assert signature(tmp_path, fixed, {"preprocessor_config.json": "garbage"}).image is None


def test_labels_that_fit_no_output_are_left_out_if_only_a_configuration_has_them(tmp_path: Path) -> None:
    found = signature(tmp_path, ROWS, {"config.json": json.dumps({"id2label": {"0": "cat", "1": "dog"}})})
    assert (found.labels, "labels" in found.sources) == ((), False)
    with pytest.raises(InvalidArgument, match=r"config.json has 2 labels"):
        signature(tmp_path, ROWS, {"model.toml": "top_k = 1"})


def test_what_a_configuration_file_asks_for_in_vain_is_no_reason_to_refuse_the_model(tmp_path: Path) -> None:
    found = signature(tmp_path, IMAGES, {"preprocessor_config.json": "garbage"})
    assert found.image is None
    assert "is not JSON" in found.sources["picture"]


@pytest.mark.parametrize(
    "text", [ROWS, IMAGES, TWO, "g (float[T,N,1] x) => (float[N,T,1] y) { y = Transpose<perm=[1,0,2]>(x) }"]
)
def test_a_signature_that_is_written_as_model_toml_makes_the_same_signature(tmp_path: Path, text: str) -> None:
    first = signature(tmp_path, text, {})
    again = signature(tmp_path, text, {"model.toml": model_toml.write(first)})

    def same(one: Signature) -> Any:
        return msgspec.structs.replace(one, sources={})

    assert same(again) == same(first)


def test_an_output_that_has_not_always_one_row_a_row_is_told_how_to_be_named(tmp_path: Path) -> None:
    """Made-up queries have one find each here: the largest value, unless it is above 1,000."""
    text = """g (float[N,4] x) => (int64[found,2] y) <float t = {1000}>
        { m = ReduceMax<axes=[1]>(x) l = Less(m, t) n = NonZero(l) y = Transpose(n) }"""
    model = made(tmp_path, text)
    with pytest.raises(ModelFailed, match=r"y has shape \[0, 2\] for 1 row.*batch_axis = 1, or false"):
        answers(model, [[1, 2, 3, 4], [2000, 0, 0, 0]])
    (tmp_path / "model.toml").write_text('[[outputs]]\nname = "y"\nbatch_axis = false')
    assert answers(made(tmp_path, text), [[1, 2, 3, 4], [2000, 0, 0, 0]]) == [[[0, 0]], []]
