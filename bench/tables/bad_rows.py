"""The CPU time that 5 % bad rows add to a predictor with `on_error="column"`.

    OMP_NUM_THREADS=1 python -m bench tables bad_rows [--cluster] [CASE ...]

Each measurement is a new program that loads a model and scores 10,000 rows. It reports the CPU
time of the whole program and of the call alone, each with that of the model's process. With
`--cluster`, it uses `cluster.predictor`, and counts all processes of one node during the call.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import numpy as np
import pandas as pd

import idunno

ROWS, BAD_ROWS = 10_000, 500
NUMBERS = list("abcdefgh")
CODE = """
def predict(frame: "pandas.DataFrame"):
    if frame.a.isna().any() or (frame.a < -100).any():
        raise ValueError("a is missing or too small")
    return frame.a * 2 + frame.b
"""
CASES = {
    "unreadable": ("forest.joblib", "a", "broken"),
    "missing": ("linear.joblib", "a", np.nan),
    "category": ("forest.joblib", "plan", "new"),
    "categories": ("forest.joblib", "plan", [f"new {at}" for at in range(BAD_ROWS)]),
    "code-missing": ("code", "a", np.nan),
    "code-raises": ("code", "a", -1000.0 - np.arange(BAD_ROWS)),
}
"""The model, and the column and the cells of the bad rows. Code runs in a child process."""


def table():
    rng = np.random.default_rng(0)
    numbers = pd.DataFrame(rng.normal(size=(ROWS, len(NUMBERS))), columns=NUMBERS)
    return numbers.assign(plan=rng.choice(["free", "basic", "pro"], ROWS))


def save_models(folder):
    import joblib
    from sklearn.compose import make_column_transformer
    from sklearn.ensemble import RandomForestClassifier
    from sklearn.linear_model import LogisticRegression
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import OneHotEncoder, StandardScaler

    rows = table()[:1000]
    for name, last in {"linear": LogisticRegression(), "forest": RandomForestClassifier(random_state=0)}.items():
        columns = make_column_transformer((StandardScaler(), NUMBERS), (OneHotEncoder(), ["plan"]))
        joblib.dump(make_pipeline(columns, last).fit(rows, rows.a > rows.b), folder / f"{name}.joblib")
        (folder / f"{name}.requirements.txt").touch()  # the node's own packages
    (folder / "code").mkdir()
    (folder / "code/model.py").write_text(f"import pandas\n{CODE}")
    (folder / "code/model.toml").write_text("batch = true\n")
    (folder / "code/requirements.txt").touch()


def cpu_s(pid):
    """The CPU time of a process and of its living descendants, on Linux."""
    children = [int(one) for path in Path(f"/proc/{pid}/task").glob("*/children") for one in path.read_text().split()]
    return time.clock_gettime(~pid << 3 | 2) + sum(map(cpu_s, children))  # as clock_getcpuclockid(3)


def measure(folder, case, rows, directory="", *nodes):
    """Print the CPU time of this program and of its call. `rows` is "good" or "bad"."""
    (name, column, cells), frame, bad = CASES[case], table(), []
    if directory:
        predict = idunno.connect(directory).predictor(Path(name).stem, on_error="column", sample=frame[:20])
    else:
        predict = idunno.load(Path(folder, name), on_error="column").predict
    if rows == "bad":
        bad = sorted(np.random.default_rng(1).choice(ROWS, BAD_ROWS, replace=False))
        frame = frame.astype({column: object}) if case == "unreadable" else frame
        frame.loc[bad, column] = cells
    pids = [os.getpid(), *map(int, nodes)]
    before_s, began_s = cpu_s(os.getpid()), sum(map(cpu_s, pids))
    scored = predict(frame)
    call_s = sum(map(cpu_s, pids)) - began_s
    assert list(scored.index[scored.error.notna()]) == bad
    print(before_s + call_s, call_s)


def main(*arguments):
    from tests.clients import nodes

    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        save_models(Path(folder))
        remote = []
        if "--cluster" in arguments:
            running = stack.enter_context(nodes.running(1))
            with idunno.connect(running.directory) as cluster:
                for name in {name for name, _, _ in CASES.values()}:
                    cluster.deploy(Path(name).stem, Path(folder, name))
            remote = [str(running.directory), str(running.pid("n1"))]
        print("| case | program, s | with bad rows | call, s | with bad rows |\n" + "| --- " * 5 + "|")
        for case in [one for one in arguments if one != "--cluster"] or CASES:
            command = [sys.executable, "-m", "bench.tables.bad_rows", "--measure", folder, case]
            times = [map(float, subprocess.check_output([*command, rows, *remote]).split()) for rows in ("good", "bad")]
            cells = (f"{good:.2f} | {bad:.2f} ({bad / good:.1f})" for good, bad in zip(*times, strict=True))
            print(f"| {case} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    if sys.argv[1:2] == ["--measure"]:
        measure(*sys.argv[2:])
    else:
        main(*sys.argv[1:])
