"""CPU time of networks on one thread: the median of alternating rounds, without a cluster.

    python -m bench neural networks CASE MODEL ...

fold MODEL...         image models, exported with and without folding
jpeg MODEL PHOTO...   with and without `reduce_jpeg`
pt2 MODEL             an exported program beside the ONNX graph
int8 MODEL            a text encoder in float32 and in int8

MODEL is a folder from the hub. It needs PyTorch and transformers in this environment, and timm for
timm's models. Each photo is first resampled to 4000 x 3000, and saved with a quality of 92.
"""

from __future__ import annotations

import io
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import onnxruntime as ort
import torch
import transformers
from PIL import Image

from bench.neural.embeddings import bare, paragraphs
from idunno.inputs.images.preprocessing import preprocess
from idunno.models import configs
from idunno.models.kinds import import_object, select
from idunno.models.kinds.folders import repository_at
from idunno.models.kinds.repositories import Choices
from idunno.models.signature import ImagePreprocessing
from idunno.plugins.runtimes.export import graphs, images
from idunno.plugins.runtimes.registry import locate_conversion

ROUNDS = 7


def race(title: str, before: Callable[[], Any], after: Callable[[], Any]) -> tuple[Any, Any]:
    """Prints the times, and returns the outputs."""

    def row_ms(function: Callable[[], Any]) -> float:
        began_s, rows = time.process_time(), len(function())
        return 1000 * (time.process_time() - began_s) / rows

    first, second = np.asarray(before()), np.asarray(after())
    old, new = np.median([(row_ms(before), row_ms(after)) for _ in range(ROUNDS)], axis=0)
    print(f"{title}: {old:.1f} and {new:.1f} ms a row, {old / new:.2f}x, differs by {abs(first - second).max():.1g}")
    return first, second


def exported(folder: str) -> Callable[[Any], Any]:
    _, selection = select(repository_at(Path(folder)), Choices())
    options = ort.SessionOptions()
    options.intra_op_num_threads, options.log_severity_level = 1, 3
    with tempfile.TemporaryDirectory(prefix="idunno-bench-") as made:
        import_object(locate_conversion(selection.conversion.function))(Path(folder), Path(made), selection.settings)
        session = ort.InferenceSession(Path(made, "model.onnx"), options)
    return lambda pixels: session.run(None, {images.INPUT.name: np.asarray(pixels)})[0]


def fold(*folders: str) -> None:
    for folder in folders:
        with patch.object(graphs, "_fold_lengths"):
            before = exported(folder)
        after = exported(folder)
        for rows in (1, 3, 8):
            pixels = torch.randn(rows, 3, 224, 224)
            race(f"{folder}, batches of {rows}", partial(before, pixels), partial(after, pixels))


def jpeg(folder: str, *paths: str) -> None:
    steps = configs.read_configs({path.name: path.read_bytes() for path in Path(folder).glob("*.json")}).image
    model, photos = exported(folder), []
    for path in paths:
        Image.open(path).resize((4000, 3000)).save(file := io.BytesIO(), "JPEG", quality=92)
        photos.append(file.getvalue())

    def rows(**more: bool) -> list[Any]:
        return [preprocess(photo, images.INPUT, ImagePreprocessing(**steps, **more)) for photo in photos]

    race(
        f"preprocessing files of {np.mean(list(map(len, photos))) / 1e6:.1f} MB", rows, partial(rows, reduce_jpeg=True)
    )
    exact, reduced = race("with the model", lambda: model(rows()), lambda: model(rows(reduce_jpeg=True)))
    print(f"the best label is the same for {sum(exact.argmax(1) == reduced.argmax(1))} of {len(photos)}")


def pt2(folder: str) -> None:
    graph, model = exported(folder), transformers.AutoModelForImageClassification.from_pretrained(folder).eval()
    batch = ({0: torch.export.Dim.DYNAMIC},)
    program = torch.export.export(model, (torch.zeros(2, 3, 224, 224),), dynamic_shapes=batch).module()
    scores = torch.inference_mode()(lambda pixels: program(pixels).logits.softmax(1))
    for rows in (1, 8):
        pixels = torch.randn(rows, 3, 224, 224)
        race(f"batches of {rows}", partial(scores, pixels), partial(graph, pixels))


def int8(folder: str) -> None:
    race("paragraphs", *(partial(bare, Path(folder), quantize, 1, 256, paragraphs(64)) for quantize in ("", "int8")))


if __name__ == "__main__":
    commands = {"fold": fold, "jpeg": jpeg, "pt2": pt2, "int8": int8}
    if len(sys.argv) < 3 or sys.argv[1] not in commands:
        sys.exit(__doc__)
    torch.set_num_threads(1)
    commands[sys.argv[1]](*sys.argv[2:])
