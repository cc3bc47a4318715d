"""Repositories of the Hugging Face Hub, without their weights."""

import json

from idunno.models.kinds.repositories import Repository

TEXT = {"config.json": {"model_type": "mpnet"}, "tokenizer.json": {}, "vocab.txt": None, "model.safetensors": None}
VIT = {"model_type": "vit", "architectures": ["ViTForImageClassification"]}
IMAGES = {"config.json": VIT, "preprocessor_config.json": {"size": 224}, "model.safetensors": None}
CLIP = {"model_type": "clip", "architectures": ["CLIPModel"]}
TIMM = {"architecture": "resnet18", "num_classes": 10, "pretrained_cfg": {}}


def repository(files, *without):
    """Only its JSON files can be read."""
    sizes = {name: 1 for name in files if name not in without}
    readable = {name: json.dumps(content).encode() for name, content in files.items() if content is not None}
    return Repository("hf:some/model", sizes, readable.__getitem__)
