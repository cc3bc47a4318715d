"""A second, more expensive classifier of digits: it finds the most similar known image.

It knows every other image of the data set, each also moved by one pixel in all directions.
"""

import csv
import itertools
import zipfile
from pathlib import Path

import numpy as np
from PIL import Image

SHIFTS = list(itertools.product((-1, 0, 1), repeat=2))


def pixels_of(image: Image.Image) -> np.ndarray:
    return np.asarray(image.convert("L").resize((8, 8)), dtype=np.float32)


def load(folder: Path) -> tuple[list[np.ndarray], list[int]]:
    with open(folder / "labels.csv", newline="", encoding="utf-8") as file:
        rows = list(csv.DictReader(file))[::2]
    with zipfile.ZipFile(folder / "digits.zip") as archive:
        known = np.stack([pixels_of(Image.open(archive.open(row["query"]))) for row in rows])
    return [np.roll(known, shift, axis=(1, 2)) for shift in SHIFTS], [int(row["label"]) for row in rows]


def predict(model: tuple[list[np.ndarray], list[int]], batch: list[Image.Image]) -> list[dict[str, int]]:
    shifted, labels = model
    outputs = []
    for pixels in map(pixels_of, batch):
        distances = [np.square(known - pixels).sum(axis=(1, 2)) for known in shifted]
        outputs.append({"label": labels[np.min(distances, axis=0).argmin()]})
    return outputs
