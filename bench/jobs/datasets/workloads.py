"""Large inputs, and a run after a small change."""

from __future__ import annotations

import contextlib
import math
import os
import re
import shutil
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import numpy as np
import pandas as pd

from bench.jobs.datasets import inputs, peers
from bench.jobs.datasets.runs import check_rows, infer, lake_cluster, url
from bench.support import tables_data

ENDED = (FileNotFoundError, ProcessLookupError)


def peak_memory() -> Counter:
    """The kernel's peak of resident bytes for each descendant of this process."""
    children = defaultdict(list)
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(*ENDED):
            children[(process / "stat").read_text().rpartition(")")[2].split()[1]].append(process)
    peaks, pending = Counter(), children[str(os.getpid())]
    while pending:
        process = pending.pop()
        pending += children[process.name]
        with contextlib.suppress(*ENDED):
            command = (process / "cmdline").read_text().replace("\0", " ")
            peak = re.search(r"VmHWM:\s*(\d+)", (process / "status").read_text())
            name = re.search(r"idunno(\.[\w.]+| infer)", command)
            if peak and __package__ not in command:  # before its exec, a child shows our memory
                peaks[f"{name[0] if name else command[-60:]} ({process.name})"] = 1024 * int(peak[1])
    return peaks


def disk_bytes(folder: Path) -> int:
    """Allocated ones: a worker's copy of a file has holes."""
    blocks = {}
    for parent, _, names in os.walk(folder):
        for name in names:
            with contextlib.suppress(*ENDED):
                status = os.lstat(f"{parent}/{name}")
                blocks[status.st_ino] = status.st_blocks
    return 512 * sum(blocks.values())


def large_case(data: Path, kind: str, lake: Path, fraction: float) -> tuple[Path, Path, int]:
    """The model, the input and its rows."""
    if kind == "images":
        count = round(inputs.THUMBNAILS * fraction)
        return inputs.mean_colour(lake), inputs.jpegs(data, count, inputs.THUMBNAIL_WIDTH), count
    if kind == "csv":
        rows = round(inputs.CSV_ROWS * fraction)
        return inputs.trees(data, "xgb"), inputs.csv(data, rows), rows
    file = inputs.parquet(data, inputs.ROWS)
    count = math.ceil(20e9 * fraction / file.stat().st_size)
    return inputs.trees(data, "xgb"), inputs.copies(file, lake / "in", count), count * inputs.ROWS


def large(data: Path, lake: Path, kinds=("parquet", "csv", "images"), fraction=1.0) -> None:
    """Memory and disk for 20 GB of Parquet, one CSV of 3 GB, and 200,000 small images.

    Each gets a new node, which is sampled four times a second. The output needs 10 GB of disk.
    """
    for kind in kinds:
        model, source, rows = large_case(data, kind, lake, fraction)
        keep = () if kind == "images" else ("--keep", "id")
        with lake_cluster(data, lake) as (cluster, directory), ThreadPoolExecutor(1) as pool:
            cluster.deploy("model", model)
            peaks, sizes = Counter(), [disk_bytes(directory)]
            words = ("model", url(source), *keep, "--output", url(lake / kind))
            run = pool.submit(infer, f"{kind}, {rows:,} rows", cluster, directory, *words)
            while not run.done():
                wait([run], 0.25)
                peaks |= peak_memory()
                sizes.append(disk_bytes(directory))
            run.result()
        for process, size in peaks.most_common():
            print(f"  {size / 1e6:5.0f} MB peak RSS of {process}")
        print(f"  {(max(sizes) - sizes[0]) / 1e6:5.0f} MB peak growth of the node's folder")
        check_rows(lake / kind, rows)
        shutil.rmtree(lake / kind)


def changed(data: Path, lake: Path, file_rows=inputs.FILE_ROWS, runs=3) -> None:
    """A run after 1 file of 100 has changed, against the first. XGBoost with 500 trees."""
    model, output = inputs.trees(data, "xgb500"), lake / "out"
    source = inputs.copies(inputs.parquet(data, file_rows), lake / "in", 100)
    with lake_cluster(data, lake) as (cluster, directory):
        cluster.deploy("model", model)
        words = ("model", url(source), "--keep", "id", "--output", url(output))
        first_s = infer("first run", cluster, directory, *words)
        for seed, file in enumerate(sorted(source.iterdir())[:runs], 1):
            table = tables_data.table(file_rows, seed)
            file.unlink()  # it is a hard link
            table.to_parquet(file)
            os.sync()
            print(f"  {infer('1 file changed', cluster, directory, *words) / first_s:.1%} of the first run")
            report = cluster.report(cluster.jobs()[-1].job)
            assert (report.scored, report.unchanged) == (1, 99), report
            scored = pd.concat(map(pd.read_parquet, sorted(output.glob(f"{file.name}.*"))))
            expected = peers.load(model / "model.ubj")(table[peers.NUMBERS][::101])
            np.testing.assert_allclose(scored.filter(regex="1$").squeeze()[::101], expected, rtol=1e-5)
        infer("nothing changed", cluster, directory, *words)
    check_rows(output, 100 * file_rows)
