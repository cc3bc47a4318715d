"""The same images as loose files, in Parquet, behind paths and in a shard, and Daft on Parquet."""

from __future__ import annotations

import os
import re
import statistics
import tarfile
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from bench.jobs.datasets import inputs, peers
from bench.jobs.datasets.contests import QUIET
from bench.jobs.datasets.runs import check_rows, infer, lake_cluster, timed, url
from bench.jobs.datasets.workloads import ENDED, peak_memory

FORMS = ("loose", "parquet", "paths", "shard", "one-group")


@inputs.cached("packed-{}")
def packed_images(path: Path, count: int, folder: Path) -> None:
    """`parquet` has row groups of 100, like Hugging Face's, and `one-group` pyarrow's default."""
    path.mkdir()
    files = peers.listing(folder)
    table = pa.table({"image": [{"bytes": Path(file).read_bytes(), "path": file} for file in files]})
    table = table.append_column("id", [np.arange(count)])
    pq.write_table(table, path / "parquet.parquet", row_group_size=100)
    pq.write_table(table, path / "one-group.parquet")
    pq.write_table(table.set_column(0, "image", [files]), path / "paths.parquet")
    with tarfile.open(path / "shard.tar", "w") as shard:
        for file in files:
            shard.add(file, Path(file).name)


def cpu_s() -> float:
    """The CPU time of all descendants of this process, also of those that have ended."""
    ticks = 0
    for process in peak_memory():
        with suppress(*ENDED):
            fields = Path("/proc", process.rpartition("(")[2][:-1], "stat").read_text().rpartition(")")[2].split()
            ticks += sum(map(int, fields[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK") + os.times().children_user + os.times().children_system


def packed(data: Path, lake: Path, count=4000, forms=FORMS, runs=3, daft_python="") -> None:
    """Photos in Parquet and other forms, through a model so cheap that reading them counts.

    The first round starts the processes, and is not counted. Its peaks of memory accumulate.
    """
    model, folder = inputs.mean_colour(lake), inputs.jpegs(data, count, inputs.PHOTO_WIDTH)
    sources = {"loose": folder} | {path.stem: path for path in packed_images(data, count, folder).iterdir()}
    print(f"{count:,} images, {sources['parquet'].stat().st_size / 1e6:.0f} MB")
    times, colours = defaultdict(list), []
    with lake_cluster(data, lake) as (cluster, directory):
        cluster.deploy("model", model)
        for run in range(runs + 1):
            for form in forms:
                output, before_s = lake / f"{form}-{run}", cpu_s()
                columns = ("--column", "image", "--keep", "id") if sources[form].suffix == ".parquet" else ()
                words = ("model", url(sources[form]), *columns, "--output", url(output))
                times[form].append(infer(form, cluster, directory, *words))
                times[f"{form}, CPU"].append(cpu_s() - before_s)
                print(f"  largest process so far: {max(peak_memory().values()) / 1e6:.0f} MB")
                check_rows(output, count)
                colours.append(pq.read_table(output).to_pandas().select_dtypes(float).to_numpy())
                np.testing.assert_allclose(colours[-1], colours[0], atol=1e-6)
            for decoder in ("native", "pillow") if daft_python else ():
                output, before_s = lake / f"{decoder}-{run}", os.times()
                variables = QUIET | {"HOME": str(lake), "PATH": os.environ["PATH"], "PYTHONPATH": str(inputs.TOP)}
                words = (peers.__name__, f"daft_{decoder}", model, sources["parquet"], output)
                seconds, printed = timed(daft_python, "-m", *words, env=variables)
                print(f"daft, {decoder}: {seconds:.2f} s", *printed.split())
                times[f"daft, {decoder}, CPU"].append(sum(os.times()[2:4]) - sum(before_s[2:4]))
                times[f"daft, {decoder}"].append(seconds)
                times[f"daft, {decoder}, without start-up"].append(float(re.search("seconds=(.+)", printed)[1]))
                np.testing.assert_allclose(pq.read_table(output).sort_by("id")["y"].to_pylist(), colours[0], atol=0.02)
    for label, (_, *values) in times.items() if runs else ():
        print(f"{label:32}{statistics.median(values):7.2f} s ({min(values):.2f} to {max(values):.2f})")
