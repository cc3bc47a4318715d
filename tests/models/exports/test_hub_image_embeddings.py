"""Image embeddings of the Hugging Face Hub beside transformers."""

# ruff: noqa: F811
from __future__ import annotations

from pathlib import Path

import pandas as pd
import pytest
import transformers
from huggingface_hub import snapshot_download
from PIL import ExifTags, Image
from transformers.image_utils import load_image

import idunno
from idunno.plugins.runtimes.export.image_plans import EMBEDDING_TASK
from tests.models.conftest import furthest
from tests.models.encoders.cases import TEXTS
from tests.models.reader import shell
from tests.models.samples import from_hub, photos
from tests.support.python_models import serve  # noqa: F401

DINO, SIGLIP = "facebook/dinov2-small", "google/siglip-base-patch16-224"


def hub(name) -> Path:
    from_hub(name, "model.safetensors", "spiece.model")
    return Path(snapshot_download(name, allow_patterns=["*.json"]))


def messy_images():
    """Write the folder `messy`, and return the images as transformers reads them, by name."""
    photo, exif = photos("holiday")[0], Image.Exif()
    Path("messy").mkdir()
    for mode, suffix in {"L": "jpg", "CMYK": "jpg", "P": "gif", "1": "png", "RGBA": "png", "RGB": "webp"}.items():
        photo.convert(mode).save(f"messy/{mode}.{suffix}")
    for width, height in ((1, 1), (3, 97), (1001, 37), (225, 223)):
        photo.resize((width, height)).save(f"messy/{width}.png")
    exif[ExifTags.Base.Orientation] = 6
    photo.save("messy/turned.jpg", exif=exif)
    photo.putalpha(Image.linear_gradient("L").resize(photo.size))
    photo.save("messy/clear.png")
    images = {path.name: load_image(str(path)) for path in Path("messy").iterdir()}
    Path("messy/broken.jpg").write_bytes(Path("messy/L.jpg").read_bytes()[:3000])
    return images


def pipeline(name):
    prepare = transformers.AutoImageProcessor.from_pretrained(hub(name), backend="pil")
    return transformers.pipeline(EMBEDDING_TASK, str(hub(name)), image_processor=prepare, device="cpu", pool=True)


@pytest.mark.usefixtures("folder")
def test_requests_jobs_and_dataset_jobs(compared):
    reference = pipeline(DINO)
    wanted = {name: reference(image)[0] for name, image in messy_images().items()}
    with idunno.connect() as client:
        client.deploy("dino", f"hf:{DINO}", workers=1)
        requested = {name: client.predict("dino", f"messy/{name}").outputs[0] for name in wanted}
        rows = list(client.infer("dino", "messy").results(check=False))
    assert [Path(row["query"]).name for row in rows if "error" in row] == ["broken.jpg"]
    inferred = {Path(row["query"]).name: row["output"] for row in rows if "output" in row}
    shell(
        "idunno put messy messy/; idunno infer dino sdfs:messy/ --output sdfs:vectors/ || true; idunno get vectors/ vectors"
    )
    rows = pd.read_parquet("vectors").set_index("file")
    assert list(rows["error"].dropna().index) == ["broken.jpg"]
    written = dict(rows.drop("broken.jpg").filter(like="output_").iterrows())
    for found in (requested, inferred, written):
        assert found.keys() == wanted.keys()
        compared(DINO, EMBEDDING_TASK, "transformers", max(furthest(found[name], wanted[name]) for name in wanted))


def test_a_vit_with_its_pooler(serve, compared):
    name = "google/vit-base-patch16-224-in21k"
    wanted = pipeline(name)(photos("holiday")[0])
    found = serve(hub(name))(Path("holiday/00.png").read_bytes(), "image")
    compared(name, EMBEDDING_TASK, "transformers", furthest(found, wanted))


def test_both_sides_of_siglip(serve, compared):
    folder, images = hub(SIGLIP), messy_images()
    model = transformers.AutoModel.from_pretrained(folder).requires_grad_(False)
    texts = [*(text.replace("<pad>", "") for text in TEXTS), "24/7 <b>ΟΔΟΣ</b>", "?!", " ! a\tb\n", "İstanbul … ½"]
    tokenizer = transformers.AutoTokenizer.from_pretrained(folder)
    wanted = model.get_text_features(**tokenizer(texts, padding="max_length", truncation=True, return_tensors="pt"))
    found = [
        row["embedding"] for row in serve(folder, task="feature-extraction").call("embeddings", input=texts)["data"]
    ]
    compared(SIGLIP, "feature-extraction", "transformers", furthest(found, wanted.pooler_output))
    served, prepare = serve(folder), transformers.AutoImageProcessor.from_pretrained(folder, backend="pil")
    for name in ("turned.jpg", "L.jpg", "1001.png"):
        wanted = model.get_image_features(**prepare(images[name], return_tensors="pt")).pooler_output
        compared(
            SIGLIP, EMBEDDING_TASK, "transformers", furthest(served(Path("messy", name).read_bytes(), "image"), wanted)
        )
