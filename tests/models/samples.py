# The tables and photos that the pages about models speak of.
from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest

pandas = pytest.importorskip("pandas")
datasets = pytest.importorskip("sklearn.datasets")

PHOTOS = 12


def from_hub(name: str, *files: str) -> None:
    """Skip the test where a model of Hugging Face can neither be fetched nor is there already."""
    hub = pytest.importorskip("huggingface_hub")
    try:
        hub.snapshot_download(name, allow_patterns=["*.json", "*.txt", *files])
    except (OSError, hub.errors.HfHubHTTPError, hub.errors.LocalEntryNotFoundError) as error:
        pytest.skip(f"{name} cannot be fetched from huggingface.co: {str(error).splitlines()[0]}")


def passengers() -> Any:
    """A table with gaps in numbers and words; the columns' order is another one than the
    model's."""
    random = np.random.default_rng(7)
    count = 500
    table = pandas.DataFrame(
        {
            "name": [f"Passenger, No. {number}" for number in range(count)],
            "port": random.choice(["Southampton", "Cherbourg", "Queenstown"], count),
            "sex": random.choice(["male", "female"], count),
            "age": random.uniform(1, 80, count).round(),
            "fare": random.gamma(2, 20, count).round(2),
        }
    )
    table["survived"] = np.where((table["sex"] == "female") | (table["age"] < 12), "yes", "no")
    for column in ("age", "port"):
        table.loc[random.random(count) < 0.15, column] = None
    return table


def photos(folder: str) -> list[Any]:
    """Cuts of the photos that scikit-learn brings, in the order of the answers."""
    image = pytest.importorskip("PIL.Image")
    whole = [image.fromarray(photo) for photo in datasets.load_sample_images().images]
    Path(folder).mkdir()
    cuts = [photo.crop((left, top, 640 - 31 * top, 427)) for photo in whole for left in (0, 101) for top in (0, 3, 7)]
    assert len(cuts) == PHOTOS
    for number, cut in enumerate(cuts):
        cut.save(f"{folder}/{number:02}.png")
    return cuts


def iris() -> Any:
    data = datasets.load_iris(as_frame=True)
    table = data.data.set_axis(["sepal_length", "sepal_width", "petal_length", "petal_width"], axis=1)
    table.insert(0, "species", data.target_names[data.target])
    return table[table.columns[::-1]]
