"""From file to file, with one forked process for each core."""

import multiprocessing
import os
import sys

os.environ.update(OMP_NUM_THREADS="1", LOKY_MAX_CPU_COUNT="1")  # LightGBM follows only the second
import numpy as np
import pandas as pd
from scorer import scorer

score, rows = scorer(sys.argv[1]), pd.read_parquet(sys.argv[2])


def piece(start):
    return score(rows[start : start + 25_000])


with multiprocessing.get_context("fork").Pool() as pool:
    pd.DataFrame({"id": rows.id, "p1": np.concatenate(pool.map(piece, range(0, len(rows), 25_000), 1))}).to_parquet(
        sys.argv[3]
    )
