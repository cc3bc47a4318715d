"""The rates of two jobs at once."""

from __future__ import annotations

import os
import time
from pathlib import Path

import numpy as np
import pandas as pd

from bench.jobs.datasets import inputs
from bench.jobs.datasets.runs import LIMIT_S, check_rows, lake_cluster, phases, url

STEP_S = 0.2
FILES = 10
MODEL = """import time
import numpy as np
import pandas as pd

def predict(batch: pd.DataFrame):
    began = time.time()
    time.sleep(len(batch) * {row_s})
    return pd.DataFrame({{"y": batch["f0"] * 2, "at": np.linspace(began, time.time(), len(batch)).astype(str)}})
"""


def stamping_sleeper(folder: Path, row_s: float) -> Path:
    """A model that waits `row_s` for each row, and returns when it did so."""
    path = folder / "sleeper.py"
    path.write_text(MODEL.format(row_s=row_s))
    path.with_suffix(".toml").write_text("batch = true\n")
    return path


def print_windows(label: str, samples: np.ndarray) -> None:
    """A sample is a time and both jobs' rows. Gaps are relative to the higher rate."""
    times, done = samples[:, 0] - samples[0, 0], samples[:, 1:]
    rates = (done[-1] - done[0]) / times[-1]
    print(f"{label}: {times[-1]:.0f} s, {rates[0]:.0f} and {rates[1]:.0f} rows/s")
    for window_s in (10, 30, 60):
        if window_s < times[-1]:
            ends = np.searchsorted(times, times + window_s)
            rows = done[ends[ends < len(times)]] - done[ends < len(times)]
            gaps = np.ptp(rows, axis=1) / np.maximum(rows.max(axis=1), 1)
            worst = gaps.argmax()
            print(
                f"  windows of {window_s} s: median gap {np.median(gaps):.1%}, worst {gaps[worst]:.1%} "
                f"(from {times[worst]:.1f} s: {rows[worst, 0]:.0f} and {rows[worst, 1]:.0f} rows); "
                f"{np.mean(gaps <= 0.2):.0%} are within 20%"
            )


def scored_rows(outputs: list[Path]) -> np.ndarray:
    """Samples from the later job's first row to the earlier one's last, by the models' stamps."""
    stamps = [np.sort(pd.read_parquet(output)["at"].astype(float)) for output in outputs]
    times = np.arange(max(one[0] for one in stamps), min(one[-1] for one in stamps), STEP_S)
    return np.column_stack([times, *(np.searchsorted(one, times) for one in stamps)])


def fair(data: Path, lake: Path, seconds=180, row_ms=1.0, ratio=5.0, workers=3, batch_size=0, delay=0.0) -> None:
    """Two jobs, whose models sleep ROW_MS and RATIO times that for each row.

    The costly one starts DELAY seconds after the cheap one, or before it if that is negative.
    It prints the rows that were really scored, the jobs' progress, and the spread in `rates`.
    """
    costs = {"cheap": row_ms / 1000, "costly": ratio * row_ms / 1000}
    nodes = workers + (workers > 4)  # of five or more, the scheduler does not work
    slots = max(workers, os.cpu_count())
    file_rows = round(slots * seconds / sum(costs.values()) / FILES)
    source = inputs.copies(inputs.parquet(lake, file_rows), lake / "in", FILES)
    with lake_cluster(data, lake, nodes) as (cluster, _):
        for name, row_s in costs.items():
            cluster.deploy(name, stamping_sleeper(lake, row_s))
        order = sorted(costs, key=costs.get, reverse=delay < 0)
        for name, pause_s in zip(order, (0, abs(delay)), strict=True):
            time.sleep(pause_s)
            cluster.infer(name, url(source), output=url(lake / name), keep=["id"], batch_size=batch_size)
        history, shown, deadline_s = [cluster.jobs()], [], time.monotonic() + LIMIT_S
        while not all(job.finished for job in history[-1]) and time.monotonic() < deadline_s:
            time.sleep(STEP_S)
            history.append(cluster.jobs())
            shown.append(cluster.rates())
    for name, states in zip(order, zip(*history, strict=True), strict=True):
        assert states[-1].state == "success", states[-1]
        check_rows(lake / name, FILES * file_rows)
        print(f"{name}: {states[-1].seconds:.2f} s ({phases(states)})")
    print_windows("scored, while both score", scored_rows([lake / name for name in order]))
    progress = [(a.seconds, a.done, b.done) for a, b in history if a.state == b.state == "running"]
    print_windows("shown by `jobs`, while both are running", np.array(progress))
    for least_s in (10, 30):
        if spreads := [rates.spread for rates in shown if rates.window_s > least_s]:
            print(
                f"shown by `rates`, over more than {least_s} s: median {np.median(spreads):.1%}, worst {max(spreads):.1%}"
            )
