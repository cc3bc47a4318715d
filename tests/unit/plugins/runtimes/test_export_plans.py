# What is decided about an export before any weights are downloaded.
from __future__ import annotations

import pytest

from idunno.base.errors import InvalidArgument
from idunno.models.kinds import assemble, find_model, select
from idunno.models.kinds.repositories import Choices
from idunno.plugins.runtimes.export.plans import text_export
from tests.unit.plugins.runtimes.repositories import CLIP, IMAGES, TEXT, TIMM, VIT, repository


def test_one_form_of_the_weights_and_of_the_vocabulary_is_selected():
    files, conversion = text_export(repository(TEXT | {"pytorch_model.bin": None, "tf_model.h5": None}), "hidden")
    assert files == ["config.json", "tokenizer.json", "model.safetensors"]
    assert conversion.replaces == files[1:]


def test_shards_in_a_subfolder_with_a_vocabulary_of_sentencepiece():
    index = {"weight_map": {"a": "1.bin", "b": "2.bin", "c": "1.bin"}}
    names = {"config.json": {"model_type": "albert"}, "spiece.model": None, "pytorch_model.bin.index.json": index}
    given = {f"0/{name}": content for name, content in (names | {"1.bin": None, "2.bin": None}).items()}
    files, conversion = text_export(repository(given), "token", "0/")
    assert files == list(given)
    assert "sentencepiece" in conversion.requirements
    with pytest.raises(InvalidArgument, match=r"lacks 0/2\.bin"):
        text_export(repository(given, "0/2.bin"), "token", "0")


@pytest.mark.parametrize(
    ("config", "without", "told"),
    [
        ({"model_type": "longformer"}, "", "unsupported architecture 'longformer'"),
        ({"model_type": "qwen3"}, "", "unsupported architecture 'qwen3'"),
        ([], "", "unsupported architecture"),
        ({"model_type": "bert", "auto_map": {"AutoModel": "own.Model"}}, "", "code of its own"),
        ({"model_type": "bert", "quantization_config": {"bits": 4}}, "", "quantised weights"),
        ({"model_type": "bert"}, "model.safetensors", "no weights"),
        ({"model_type": "bert"}, "tokenizer.json vocab.txt", "no tokenizer"),
    ],
)
def test_a_text_model_that_cannot_be_exported_is_refused(config, without, told):
    with pytest.raises(InvalidArgument, match=told):
        text_export(repository(TEXT | {"config.json": config}, *without.split()), "sequence")


@pytest.mark.parametrize(
    ("files", "has_timm"), [(IMAGES, False), ({"config.json": TIMM, "model.safetensors": None}, True)]
)
def test_an_image_classifier_is_served_as_onnx_without_packages(files, has_timm):
    kind, selection = select(repository(files | {"README.md": None}), Choices(options={"top_k": "0"}))
    assert (kind.name, set(selection.files), selection.requirements) == ("onnx", set(files), ())
    assert selection.settings == {"task": "image-classification", "top_k": 0}
    assert any(line.startswith("timm") for line in selection.conversion.requirements) == has_timm


@pytest.mark.parametrize("task", ["", "embeddings"])
def test_reduce_jpeg_is_a_setting_also_of_an_exported_version(task, tmp_path):
    choices = Choices(task, options={"reduce_jpeg": "True"})
    kind, selection = select(repository(IMAGES), choices)
    assert selection.settings["image"] == {"reduce_jpeg": True}
    for file in assemble(kind, selection, [], choices=choices).files:
        (tmp_path / file.name).write_bytes(file.content)
    (tmp_path / "model.onnx").write_bytes(b"graph")
    assert find_model(tmp_path).runtime == kind.name


@pytest.mark.parametrize(
    ("changed", "choices", "told"),
    [
        ({"config.json": VIT | {"model_type": "perceiver"}}, {}, "unsupported architecture 'perceiver'"),
        ({"config.json": TIMM | {"architecture": "hf-hub:other/model"}}, {}, "unsupported architecture"),
        ({"config.json": TIMM | {"num_classes": 0}}, {"task": "image-classification"}, "no head"),
        ({"config.json": CLIP}, {"options": {"pooling": "mean"}}, "no option"),
        ({"config.json": CLIP}, {"task": "embeddings", "options": {"max_length": "78"}}, "at most 77"),
        ({"config.json": CLIP}, {"task": "zero-shot-image-classification"}, "omit --task"),
        ({"config.json": {"model_type": "resnet"}}, {"options": {"pooling": "cls"}}, "pooling is mean for"),
        ({}, {"task": "embeddings", "options": {"normalize": "l2"}}, "true or false"),
        ({"config.json": {"model_type": "dinov2"}}, {"task": "image-classification"}, "no head"),
        ({"preprocessor_config.json": {"size": 224, "do_blur": True}}, {}, "specifies do_blur = True: export"),
        ({"preprocessor_config.json": {"size": {"shortest_edge": 224}}}, {}, "one size"),
        ({}, {"task": "text-classification"}, "omit --task"),
        ({}, {"quantize": "int8"}, "omit --quantize"),
        ({}, {"options": {"top_k": "-1"}}, "top_k is '-1'"),
        ({}, {"options": {"reduce_jpeg": "4"}}, "true or false"),
        ({}, {"options": {"pooling": "mean"}}, "no option"),
    ],
)
def test_an_image_model_that_cannot_be_served_as_it_is_stated_is_refused(changed, choices, told):
    with pytest.raises(InvalidArgument, match=told):
        select(repository(IMAGES | changed), Choices(**choices))


@pytest.mark.parametrize(
    ("config", "task"),
    [
        ({"model_type": "dinov2", "architectures": ["Dinov2Model"]}, ""),
        ({"model_type": "dinov2"}, "feature-extraction"),
        (TIMM | {"num_classes": 0}, ""),
        (VIT, "image-feature-extraction"),
        (CLIP, ""),
    ],
)
def test_image_embeddings_are_served_as_onnx_by_upgraded_clusters(config, task):
    files = IMAGES | {"config.json": config, "preprocessor_config.json": {"image_processor_type": "BitImageProcessor"}}
    kind, selection = select(repository(files), Choices(task))
    assert (kind.name, selection.settings["task"]) == ("onnx", "image-feature-extraction")


def test_a_model_with_another_head_is_not_taken_for_image_embeddings():
    config = {"model_type": "segformer", "architectures": ["SegformerForSemanticSegmentation"]}
    assert select(repository(IMAGES | {"config.json": config}), Choices()) is None


def test_each_side_of_clip_names_the_other():
    clip = repository(TEXT | IMAGES | {"config.json": CLIP})
    assert "`--task feature-extraction`" in select(clip, Choices())[1].notes[0]
    kind, selection = select(clip, Choices("feature-extraction"))
    assert (kind.name, selection.settings["tokenization"]["tokens_max"]) == ("encoder", 77)
    assert "without `--task`" in selection.notes[0]
