"""What a skilled user writes instead of a dataset job. contests.py runs it in a closed network.

    python -m bench.jobs.datasets.peers polars|ray|daft MODEL_FILE INPUT OUTPUT_FOLDER

Each core makes single-threaded calls of the model's library. It prints its seconds without
start-up, which is the imports, the engine's start and the load of the model.
"""

from __future__ import annotations

import functools
import io
import os
import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np

from bench.peers.tables_script import NUMBERS, predictor

CORES = len(os.sched_getaffinity(0))
BATCH_ROWS, BATCH_IMAGES = 65_536, 4
MEAN, STD = np.float32([[0.485, 0.456, 0.406], [0.229, 0.224, 0.225]])[:, :, None, None] * 255


@functools.cache
def load(model: Path):
    if model.suffix == ".ubj":
        return predictor(model, threads=1)[0]
    import onnxruntime

    onnxruntime.disable_telemetry_events()
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    return onnxruntime.InferenceSession(model, options, providers=["CPUExecutionProvider"])


def score(model: Path, columns) -> dict:
    positive = load(model)(np.array([np.asarray(column) for column in columns], np.float32).T)
    return {"label": (positive > 0.5).astype(int), "p0": 1 - positive, "p1": positive}


def pixels(file: str) -> np.ndarray:
    from PIL import Image

    image = Image.open(file).convert("RGB")
    size = [edge * 256 // min(image.size) for edge in image.size]
    left, top = (round((edge - 224) / 2) for edge in size)
    image = image.resize(size, Image.Resampling.BILINEAR).crop((left, top, left + 224, top + 224))
    return (np.asarray(image).transpose(2, 0, 1).astype(np.float32, order="C") - MEAN) / STD


def chunks(items, size: int) -> list:
    return [items[at : at + size] for at in range(0, len(items), size)]


def classify(model: Path, files) -> dict:
    batches = (np.stack([pixels(file) for file in batch]) for batch in chunks(files, BATCH_IMAGES))
    logits = np.concatenate([load(model).run(None, {"x": batch})[0] for batch in batches])
    return {"file": files, "label": logits.argmax(1), "score": logits.max(1)}


def listing(folder: Path) -> list[str]:
    return sorted(map(str, folder.rglob("*.jpg")))


def with_polars(model: Path, source: Path, target: Path):
    """Only for images. The script for tables is bench/peers/tables_script.py."""
    import polars as pl

    load(model)
    yield
    with ThreadPoolExecutor(CORES) as pool:
        results = pool.map(functools.partial(classify, model), chunks(listing(source), 32))
        pl.concat(map(pl.DataFrame, results)).write_parquet(target / "scores.parquet")


def with_ray(model: Path, source: Path, target: Path):
    """One fused task reads, scores and writes each row group or list of files, so that all cores
    share a single file and no input passes through the object store."""
    import pyarrow as pa
    import pyarrow.parquet as pq
    import ray

    def warm_up(batch):
        load(model)
        return batch

    def row_groups(batch):
        for rows in pq.ParquetFile(source).iter_batches(BATCH_ROWS, batch["id"].tolist(), ["id", *NUMBERS]):
            yield pa.table({"id": rows["id"], **score(model, rows.select(NUMBERS).columns)})

    # Without this file, Ray asks cloud metadata addresses even if usage statistics are off.
    with (Path.home() / "ray_bootstrap_config.yaml").open("x") as file:
        file.write("{}")
    ray.init("local", num_cpus=CORES, include_dashboard=False, _node_ip_address="127.0.0.1", _temp_dir=str(Path.home()))
    ray.data.DataContext.get_current().enable_progress_bars = False
    ray.data.range(CORES, override_num_blocks=CORES).map_batches(warm_up, batch_size=None).materialize()
    yield
    if source.is_file():
        groups = pq.read_metadata(source).num_row_groups
        scored = ray.data.range(groups, override_num_blocks=groups).map_batches(row_groups, batch_size=None)
    else:
        files = ray.data.from_items(listing(source), override_num_blocks=16 * CORES)
        scored = files.map_batches(lambda batch: classify(model, batch["item"]), batch_size=None)
    scored.write_parquet(str(target))


def with_daft(model: Path, source: Path, target: Path):
    """Its functions run in threads: the libraries release the GIL, and processes would copy."""
    import daft
    import pyarrow as pa

    def function(call, size: int, **fields):
        def rows(*columns):
            return pa.record_batch(call(columns)).to_struct_array()

        kind = daft.DataType.from_arrow_type(pa.struct(fields))
        return daft.func.batch(return_dtype=kind, unnest=True, batch_size=size, use_process=False)(rows)

    load(model)
    yield
    if source.is_file():
        fields = {"label": pa.int64(), "p0": pa.float32(), "p1": pa.float32()}
        predict = function(lambda columns: score(model, (c.to_arrow() for c in columns)), BATCH_ROWS, **fields)
        scored = daft.read_parquet(str(source)).select("id", predict(*map(daft.col, NUMBERS)))
    else:
        fields = {"file": pa.string(), "label": pa.int64(), "score": pa.float32()}
        predict = function(lambda columns: classify(model, columns[0].to_pylist()), 32, **fields)
        scored = daft.from_pydict({"path": listing(source)}).into_batches(32).select(predict(daft.col("path")))
    scored.write_parquet(str(target))


def with_daft_native(model: Path, source: Path, target: Path, *, uses_pillow: bool = False):
    """For packed.py: images in Parquet, which Daft itself decodes and resizes."""
    import daft
    import pyarrow as pa
    from PIL import Image

    def small(content: bytes):
        return Image.open(io.BytesIO(content)).resize((32, 32), Image.Resampling.BILINEAR)

    @daft.func.batch(return_dtype=daft.DataType.list(daft.DataType.float32()), batch_size=100, use_process=False)
    def predict(cells):
        batch = np.stack([small(cell) if uses_pillow else cell for cell in cells.to_pylist()])
        return pa.array(list(load(model).run(None, {"x": batch.transpose(0, 3, 1, 2) / np.float32(255)})[0]))

    load(model)
    yield
    images = daft.col("image")["bytes"]
    images = images if uses_pillow else images.decode_image(mode="RGB").resize(32, 32)
    daft.read_parquet(str(source)).into_batches(100).select("id", predict(images).alias("y")).write_parquet(str(target))


with_daft_pillow = functools.partial(with_daft_native, uses_pillow=True)

if __name__ == "__main__":
    from bench.jobs.datasets import peers  # by its name, so that Ray's workers import it and keep their models

    steps = getattr(peers, f"with_{sys.argv[1]}")(*map(Path, sys.argv[2:]))
    next(steps)  # each yields after its start-up
    began_s = time.perf_counter()
    next(steps, None)
    print(f"seconds={time.perf_counter() - began_s}")
    print("peak_kB=" + re.search(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())[1])
