"""Synthetic inputs, and models. Those that take long to make are cached in the data folder."""

from __future__ import annotations

import functools
import subprocess
import tempfile
from pathlib import Path

import numpy as np
import onnx.parser
import pyarrow as pa
import pyarrow.csv
from PIL import Image
from sklearn.datasets import load_sample_images

from bench.support import tables_data

TOP = Path(__file__).parents[3]
ROWS = 14_650_000  # 747 MB of Parquet
CSV_ROWS = 18_500_000  # 3 GB
FILE_ROWS = 500_000
PHOTOS, PHOTO_WIDTH = 20_000, 500
THUMBNAILS, THUMBNAIL_WIDTH = 200_000, 64
EXPORT = """import sys, timm, torch
model = timm.create_model("resnet18.a1_in1k", pretrained=True).eval()
torch.onnx.export(model, (torch.zeros(2, 3, 224, 224),), sys.argv[1], dynamic_shapes=({0: "N"},), external_data=False)
"""
RESNET_SETTINGS = f"""labels = {[str(label) for label in range(1000)]}
top_k = 1
[image]
shortest_edge = 256
resample = "bilinear"
crop = [224, 224]
mean = [0.485, 0.456, 0.406]
std = [0.229, 0.224, 0.225]
"""


def cached(name: str):
    """Turn `write(path, *arguments)` into `get(data, *arguments)`, which returns the path."""

    def decorate(write):
        @functools.wraps(write)
        def get(data: Path, *arguments: object) -> Path:
            path = data / name.format(*arguments)
            if not path.exists():
                with tempfile.TemporaryDirectory(dir=data) as scratch:
                    write(Path(scratch, path.name), *arguments)
                    Path(scratch, path.name).rename(path)
            return path

        return get

    return decorate


@cached("table-{}.parquet")
def parquet(path: Path, rows: int) -> None:
    tables_data.table(rows).to_parquet(path)


@cached("table-{}.csv")
def csv(path: Path, rows: int) -> None:
    block = pa.Table.from_pandas(tables_data.table(FILE_ROWS))
    pyarrow.csv.write_csv(pa.concat_tables([block] * (rows // FILE_ROWS + 1))[:rows], path)


@cached("jpegs-{}-{}")
def jpegs(path: Path, count: int, width: int) -> None:
    """Random crops of scikit-learn's two photos, 1,000 in a folder."""
    rng, height = np.random.default_rng(0), width * 3 // 4
    photos = [Image.fromarray(pixels).resize((2 * width, 2 * height)) for pixels in load_sample_images().images]
    for number in range(count):
        left, top = rng.integers((width, height))
        file = path / f"{number // 1000:03}" / f"{number:06}.jpg"
        file.parent.mkdir(parents=True, exist_ok=True)
        photos[number % 2].crop((left, top, left + width, top + height)).save(file, quality=90)


@cached("{}")
def trees(path: Path, name: str) -> None:
    tables_data.make(path, name).rename(path / "model.ubj")
    (path / "requirements.txt").touch()  # the node's own packages


@cached("resnet18")
def resnet(path: Path) -> None:
    path.mkdir()
    subprocess.run([TOP / ".venv-models/bin/python", "-c", EXPORT, path / "model.onnx"], check=True)
    (path / "model.toml").write_text(RESNET_SETTINGS)


def sleeper(folder: Path, row_s: float) -> Path:
    """A model that takes all columns, waits `row_s` for each row, and doubles `f0`."""
    path = folder / "sleeper.py"
    path.write_text(
        "import time\nimport pandas as pd\n\ndef predict(batch: pd.DataFrame):\n"
        f"    time.sleep(len(batch) * {row_s})\n    return pd.DataFrame({{'y': batch['f0'] * 2}})\n"
    )
    path.with_suffix(".toml").write_text("batch = true\n")
    return path


def mean_colour(folder: Path) -> Path:
    """An image model that costs next to nothing."""
    text = """<ir_version: 8, opset_import: ["": 17]>
    colour (float[N, 3, 32, 32] x) => (float[N, 3] y) { y = ReduceMean<axes = [2, 3], keepdims = 0>(x) }"""
    onnx.save(onnx.parser.parse_model(text), folder / "colour.onnx")
    (folder / "colour.toml").write_text(f"[image]\nscale = {1 / 255}\n")
    return folder / "colour.onnx"


def copies(file: Path, folder: Path, count: int) -> Path:
    folder.mkdir()
    for number in range(count):
        (folder / f"{number:04}{file.suffix}").hardlink_to(file)
    return folder


def prepare(data: Path) -> None:
    """Download ResNet-18, and make the inputs of the default sizes (6 GB)."""
    print(trees(data, "xgb"), trees(data, "xgb500"), resnet(data))
    print(parquet(data, ROWS), parquet(data, FILE_ROWS), csv(data, CSV_ROWS))
    print(jpegs(data, PHOTOS, PHOTO_WIDTH), jpegs(data, THUMBNAILS, THUMBNAIL_WIDTH))
