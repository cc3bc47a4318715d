# Image classifiers of the Hugging Face Hub beside transformers and timm.
# ruff: noqa: F811
from __future__ import annotations

import shutil
import zipfile
from pathlib import Path

import pytest
import torch
import transformers
from huggingface_hub import snapshot_download

import idunno
from idunno.plugins.runtimes.export.image_plans import IMAGE_TASK
from idunno.plugins.runtimes.export.images import import_torchvision
from tests.models.conftest import CLOSE, furthest
from tests.models.samples import from_hub, photos
from tests.support.python_models import serve  # noqa: F401

RESNET = "microsoft/resnet-50"
import_torchvision()


def hub(name) -> Path:
    from_hub(name, "model.safetensors")
    return Path(snapshot_download(name, allow_patterns=["*.json", "model.safetensors"]))


def pipeline(name):
    prepare = transformers.AutoImageProcessor.from_pretrained(hub(name), backend="pil")
    return transformers.pipeline(IMAGE_TASK, str(hub(name)), image_processor=prepare, device="cpu")


def difference(found, wanted) -> float:
    labels, scores = (
        [[[one[key] for one in row] for row in rows] for rows in (found, wanted)] for key in ("label", "score")
    )
    assert labels[0] == labels[1]
    return furthest(*scores)


def alone_and_mixed(model):
    archive = Path(shutil.make_archive("holiday", "zip", "holiday"))
    names = zipfile.ZipFile(archive).namelist()
    mixed = [output for _, output in sorted(zip(names, model(archive.read_bytes(), "zip"), strict=True))]
    return [model(path.read_bytes(), "image")[0] for path in sorted(Path("holiday").iterdir())] + mixed


@pytest.mark.parametrize("name", [RESNET, "google/vit-base-patch16-224"])
def test_a_classifier_of_transformers(serve, compared, name):
    wanted = pipeline(name)(photos("holiday"))
    compared(name, IMAGE_TASK, "transformers", difference(alone_and_mixed(serve(hub(name))), wanted * 2))


def test_a_classifier_of_timm(serve, compared):
    timm, name = pytest.importorskip("timm"), "timm/resnet18.a1_in1k"
    model, names = timm.create_model(f"hf-hub:{name}", pretrained=True).eval(), timm.data.ImageNetInfo()
    prepare = timm.data.create_transform(**timm.data.resolve_model_data_config(model))
    scores, places = model(torch.stack([prepare(image) for image in photos("holiday")])).softmax(1).topk(3)
    wanted = [
        [
            {"label": names.index_to_description(at, detailed=False), "score": score}
            for score, at in zip(*row, strict=True)
        ]
        for row in zip(scores.tolist(), places.tolist(), strict=True)
    ]
    found = alone_and_mixed(serve(hub(name), options={"top_k": "3"}))
    compared(name, IMAGE_TASK, "timm", difference(found, wanted * 2))


@pytest.mark.usefixtures("folder")
def test_a_worker_exports_it_for_requests_jobs_and_applications(cluster):
    wanted = pipeline(RESNET)(photos("holiday"))
    with idunno.connect() as client:
        client.deploy("photos", f"hf:{RESNET}", workers=1)
        signature = client.signature("photos")
        assert (signature.task, signature.source.partition("@")[0]) == (IMAGE_TASK, f"hf:{RESNET}")
        assert difference(client.predict("photos", "holiday/00.png").outputs, wanted[:1]) < CLOSE
        for data in ("holiday", shutil.make_archive("holiday", "zip", "holiday")):
            rows = sorted(client.infer("photos", data).results(), key=lambda row: row["query"])
            assert difference([row["output"] for row in rows], wanted) < CLOSE
        cluster.look("app", "set", "album", "photos")
        assert difference(client.predict("album", "holiday/01.png").outputs, wanted[1:2]) < CLOSE
        cluster.look("app", "rm", "album")
