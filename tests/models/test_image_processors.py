# Pictures become what torchvision, Hugging Face and timm make of them, value by value.
#
# Run by `scripts/test --models`: torch is too large for every environment.
from __future__ import annotations

import io
import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from PIL import Image

from idunno.inputs.images.preprocessing import preprocess
from idunno.models.configs import read_configs
from idunno.models.signature import ImagePreprocessing, TensorSpec

torch = pytest.importorskip("torch")
transforms = pytest.importorskip("torchvision.transforms")
transformers = pytest.importorskip("transformers")
datasets = pytest.importorskip("sklearn.datasets")

CLOSE = 1e-4
ANY = TensorSpec("pixel_values", "float32", (None, 3, None, None), 0)
IMAGENET = {"mean": (0.485, 0.456, 0.406), "deviation": (0.229, 0.224, 0.225)}
PROCESSORS = (
    "ViT DeiT Beit Bit Blip CLIP ChineseCLIP ConditionalDetr ConvNext DeformableDetr Detr DPT EfficientNet Levit "
    "MobileNetV1 MobileNetV2 MobileViT OwlViT PoolFormer Pvt RTDetr Segformer Siglip"
)
PUBLISHED: dict[str, dict[str, Any]] = {
    "google/vit-base-patch16-224": {
        "do_normalize": True,
        "do_resize": True,
        "image_mean": [0.5, 0.5, 0.5],
        "image_std": [0.5, 0.5, 0.5],
        "size": 224,
    },
    "microsoft/resnet-50": {
        "crop_pct": 0.875,
        "do_normalize": True,
        "do_resize": True,
        "feature_extractor_type": "ConvNextFeatureExtractor",
        "image_mean": [0.485, 0.456, 0.406],
        "image_std": [0.229, 0.224, 0.225],
        "resample": 3,
        "size": 224,
    },
    "facebook/dinov2-small": {
        "crop_size": {"height": 224, "width": 224},
        "do_center_crop": True,
        "do_convert_rgb": True,
        "do_normalize": True,
        "do_rescale": True,
        "do_resize": True,
        "image_mean": [0.485, 0.456, 0.406],
        "image_processor_type": "BitImageProcessor",
        "image_std": [0.229, 0.224, 0.225],
        "resample": 3,
        "rescale_factor": 0.00392156862745098,
        "size": {"shortest_edge": 256},
    },
    "facebook/detr-resnet-50": {
        "do_normalize": True,
        "do_resize": True,
        "image_processor_type": "DetrImageProcessor",
        "format": "coco_detection",
        "image_mean": [0.485, 0.456, 0.406],
        "image_std": [0.229, 0.224, 0.225],
        "size": {"shortest_edge": 800, "longest_edge": 1333},
    },
    "openai/clip-vit-base-patch32": {
        "crop_size": 224,
        "do_center_crop": True,
        "do_normalize": True,
        "do_resize": True,
        "feature_extractor_type": "CLIPFeatureExtractor",
        "image_mean": [0.48145466, 0.4578275, 0.40821073],
        "image_std": [0.26862954, 0.26130258, 0.27577711],
        "resample": 3,
        "size": 224,
    },
}
MODEL_TYPES = {"google/vit-base-patch16-224": "vit"}


def photos() -> list[Image.Image]:
    """Photos of many shapes: each rounds in another way."""
    whole = [Image.fromarray(photo) for photo in datasets.load_sample_images().images]
    boxes = [
        (0, 0, 640, 427),
        (13, 7, 346, 427),
        (0, 0, 101, 77),
        (5, 100, 640, 233),
        (200, 0, 424, 224),
        (3, 0, 262, 401),
    ]
    return [photo.crop(box) for photo in whole for box in boxes]


def ours(photo: Image.Image, rule: ImagePreprocessing) -> np.ndarray:
    out = io.BytesIO()
    photo.save(out, "PNG")
    return preprocess(out.getvalue(), ANY, rule)


def furthest(rule: ImagePreprocessing, theirs: Any) -> float:
    """The largest difference in any value of any photo; `theirs` makes an array of a photo."""
    most = 0.0
    for photo in photos():
        expected, made = np.asarray(theirs(photo)), ours(photo, rule)
        assert made.shape == expected.shape, f"{photo.size}"
        most = max(most, float(np.abs(made - expected).max()))
    return most


@pytest.mark.parametrize(("resize", "crop"), [(256, 224), (232, 224), (342, 299), (224, 224)])
def test_torchvision_classification(resize: int, crop: int) -> None:
    steps = transforms.Compose(
        [
            transforms.Resize(resize),
            transforms.CenterCrop(crop),
            transforms.ToTensor(),
            transforms.Normalize(IMAGENET["mean"], IMAGENET["deviation"]),
        ]
    )
    rule = ImagePreprocessing(shortest_edge=resize, crop=(crop, crop), scale=1 / 255, **IMAGENET)
    assert furthest(rule, steps) < CLOSE


def test_torchvision_resize_to_a_fixed_size() -> None:
    steps = transforms.Compose([transforms.Resize((224, 320)), transforms.ToTensor()])
    assert furthest(ImagePreprocessing(size=(224, 320), scale=1 / 255), steps) < CLOSE


def test_photos_that_are_smaller_than_the_cut() -> None:
    steps = transforms.Compose([transforms.CenterCrop((301, 400)), transforms.ToTensor()])
    assert furthest(ImagePreprocessing(crop=(301, 400), scale=1 / 255), steps) < CLOSE
    cut = transformers.CLIPImageProcessorPil(
        do_resize=False, crop_size={"height": 301, "width": 400}, do_normalize=False
    )
    rule = ImagePreprocessing(crop=(301, 400), crop_down=True, scale=1 / 255)
    assert furthest(rule, lambda photo: cut(photo, return_tensors="np")["pixel_values"][0]) < CLOSE


def hugging_face(said: dict[str, Any], model_type: str, folder: Path) -> float:
    files = {"preprocessor_config.json": json.dumps(said), "config.json": json.dumps({"model_type": model_type})}
    for name, content in files.items():
        (folder / name).write_text(content)
    processor = transformers.AutoImageProcessor.from_pretrained(folder, backend="pil")
    found = read_configs({name: content.encode() for name, content in files.items()})
    assert not found.refusal
    return furthest(
        ImagePreprocessing(**found.image), lambda photo: processor(photo, return_tensors="np")["pixel_values"][0]
    )


@pytest.mark.parametrize("model", PUBLISHED)
def test_published_configs_of_hugging_face(model: str, tmp_path: Path) -> None:
    assert hugging_face(PUBLISHED[model], MODEL_TYPES.get(model, ""), tmp_path) < CLOSE


@pytest.mark.parametrize("name", PROCESSORS.split())
def test_the_defaults_of_hugging_faces_processors(name: str, tmp_path: Path) -> None:
    assert hugging_face({"image_processor_type": f"{name}ImageProcessor"}, "", tmp_path) < CLOSE


@pytest.mark.parametrize("mode", ["center", "squash"])
def test_timm(mode: str) -> None:
    data = pytest.importorskip("timm.data")
    said = {"input_size": [3, 224, 224], "interpolation": "bicubic", "crop_pct": 0.95, "crop_mode": mode}
    steps = data.create_transform(**data.resolve_data_config(pretrained_cfg=said), is_training=False)
    found = read_configs({"config.json": json.dumps({"pretrained_cfg": said}).encode()})
    assert furthest(ImagePreprocessing(**found.image), steps) < CLOSE
