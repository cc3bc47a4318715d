# Config files as Hugging Face and timm publish them, and what images become by them.
from __future__ import annotations

import json
from typing import Any

import pytest

from idunno.models.configs import Configs, read_configs
from idunno.models.signature import ImagePreprocessing

IMAGENET = {"image_mean": [0.485, 0.456, 0.406], "image_std": [0.229, 0.224, 0.225]}
HALF = {"image_mean": [0.5, 0.5, 0.5], "image_std": [0.5, 0.5, 0.5]}


def read(preprocessor: dict[str, Any] | None = None, config: dict[str, Any] | None = None) -> Configs:
    files = {"preprocessor_config.json": preprocessor, "config.json": config}
    return read_configs({name: json.dumps(said).encode() for name, said in files.items() if said is not None})


def rule(preprocessor: dict[str, Any], config: dict[str, Any] | None = None) -> ImagePreprocessing:
    found = read(preprocessor, config)
    assert (found.refusal, found.sources.get("picture")) == ("", "preprocessor_config.json")
    assert found.image.pop("like_pillow")
    return ImagePreprocessing(**found.image)


def test_vit_stretches_to_a_square() -> None:
    old = rule({"do_normalize": True, "do_resize": True, "size": 224, **HALF}, {"model_type": "vit"})
    new = rule({"image_processor_type": "ViTImageProcessorFast", "size": {"height": 224, "width": 224}, "resample": 2})
    assert old == new == ImagePreprocessing(size=(224, 224), scale=1 / 255, mean=(0.5,) * 3, deviation=(0.5,) * 3)


def test_resnet_and_convnext_cut_what_crop_pct_says() -> None:
    said = {"feature_extractor_type": "ConvNextFeatureExtractor", "crop_pct": 0.875, "resample": 3, **IMAGENET}
    small = rule({**said, "size": 224})
    assert (small.shortest_edge, small.crop, small.size, small.resample) == (256, (224, 224), None, "bicubic")
    large = rule({**said, "size": {"shortest_edge": 384}})
    assert (large.shortest_edge, large.crop, large.size) == (None, None, (384, 384))


def test_clip_and_dinov2_take_the_shortest_edge() -> None:
    clip = {"feature_extractor_type": "CLIPFeatureExtractor", "size": 224, "crop_size": 224, "do_center_crop": True}
    assert (rule(clip).shortest_edge, rule(clip).crop) == (224, (224, 224))
    assert rule(clip).mean == (0.48145466, 0.4578275, 0.40821073)
    dino = {"image_processor_type": "BitImageProcessor", "size": {"shortest_edge": 256}, "do_convert_rgb": True}
    assert (rule(dino).shortest_edge, rule(dino).crop, rule(dino).crop_down) == (256, (224, 224), True)


def test_detr_keeps_its_longest_edge_in_bounds() -> None:
    old = rule({"feature_extractor_type": "DetrFeatureExtractor", "size": 800, "max_size": 1333, "format": "coco"})
    new = rule({"image_processor_type": "DetrImageProcessor", "do_pad": True})
    assert old == new
    assert (old.shortest_edge, old.longest_edge, old.crop) == (800, 1333, None)


def test_the_rest_of_the_family_has_its_ways() -> None:
    mobilevit = rule({"feature_extractor_type": "MobileViTFeatureExtractor", "size": 288, "crop_size": 256})
    assert (mobilevit.channels, mobilevit.shortest_edge, mobilevit.mean) == ("BGR", 288, ())
    assert rule({"image_processor_type": "LevitImageProcessor"}).shortest_edge == 256
    assert rule({"image_processor_type": "PoolFormerImageProcessor", "crop_pct": 0.95}).shortest_edge == 235
    efficient = rule(
        {"image_processor_type": "EfficientNetImageProcessor", "rescale_offset": True, "rescale_factor": 1 / 127.5}
    )
    assert (efficient.mean, efficient.deviation) == ((1.5,) * 3, (0.25,) * 3)
    plain = rule({"image_processor_type": "ViTImageProcessor", "do_resize": False, "do_normalize": False})
    assert plain == ImagePreprocessing(scale=1 / 255)


def test_a_number_as_size_is_a_square_unless_it_is_cut() -> None:
    assert rule({"size": 224, **HALF}).size == (224, 224)
    assert rule({"size": 256, "do_center_crop": True, "crop_size": 224, **HALF}).shortest_edge == 256


def test_timm_says_it_in_its_config() -> None:
    said: dict[str, Any] = {"input_size": [3, 224, 224], "interpolation": "bicubic", "crop_pct": 0.95}
    found = read(config={"architecture": "resnet18", "pretrained_cfg": said})
    assert found.sources == {"picture": "config.json"}
    made = ImagePreprocessing(**found.image)
    assert (made.shortest_edge, made.crop, made.crop_down) == (235, (224, 224), False)
    assert made.mean == (0.485, 0.456, 0.406)
    squashed = read(config={"pretrained_cfg": {**said, "crop_mode": "squash", "crop_pct": 1.0}}).image
    assert squashed["size"] == (224, 224)
    assert "crop_mode = border" in read(config={"pretrained_cfg": {**said, "crop_mode": "border"}}).refusal


@pytest.mark.parametrize(
    ("said", "named"),
    [
        ({"image_processor_type": "DPTImageProcessor", "keep_aspect_ratio": True}, "keep_aspect_ratio = True"),
        ({"image_processor_type": "DPTImageProcessor", "ensure_multiple_of": 14}, "ensure_multiple_of = 14"),
        ({"image_processor_type": "Qwen2VLImageProcessor", "size": {}}, "Qwen2VLImageProcessor, which is not known"),
        ({"image_processor_type": "YolosImageProcessor", "do_resize": True}, "YolosImageProcessor"),
        ({"image_processor_type": "ViTImageProcessor", "size": {"max_height": 3, "max_width": 4}}, "max_height"),
        ({"size": 224}, "do_normalize without image_mean and image_std"),
        ({"image_processor_type": "ViTImageProcessor", "resample": 17}, "invalid value"),
    ],
)
def test_what_no_rule_can_say_is_refused_by_name(said: dict[str, Any], named: str) -> None:
    found = read(said)
    assert not found.image
    assert named in found.refusal


def test_settings_that_ask_for_nothing_are_no_reason_to_refuse() -> None:
    assert rule({"image_processor_type": "DPTImageProcessor", "ensure_multiple_of": 1, "keep_aspect_ratio": False})


def test_a_model_of_sound_or_text_has_no_images() -> None:
    sound = {"feature_extractor_type": "Wav2Vec2FeatureExtractor", "sampling_rate": 16000, "feature_size": 1}
    assert read(sound) == Configs()
    assert read(config={"model_type": "bert"}) == Configs()
    assert read_configs({}) == Configs()


def test_labels_come_in_the_order_of_their_numbers() -> None:
    names = {str(n): f"class {n}" for n in (10, 2, 0, 1, 3, 4, 5, 6, 7, 8, 9)}
    found = read(config={"id2label": names})
    assert found.labels == tuple(f"class {n}" for n in range(11))
    assert found.sources == {"labels": "config.json"}
    assert read(config={"id2label": {"0": "LABEL_0", "1": "LABEL_1"}}).labels == ()
    assert read(config={"id2label": {"0": "a", "2": "c"}}).labels == ()


def test_newer_files_hold_the_processor_in_another() -> None:
    nested = {"image_processor": {"image_processor_type": "ViTImageProcessor"}, "processor_class": "TrOCRProcessor"}
    found = read_configs({"model/processor_config.json": json.dumps(nested).encode()})
    assert found.sources == {"picture": "processor_config.json"}


def test_broken_files_are_named() -> None:
    assert read_configs({"config.json": b"{"}).refusal.startswith("config.json is not JSON")
    assert read_configs({"config.json": b"[1]"}) == Configs()
