"""The soak's models, and what their own libraries answer."""

from __future__ import annotations

import os
import subprocess
import sys
import zipfile
from pathlib import Path

import joblib
import numpy as np
import onnxruntime
import pandas as pd
import sklearn
import tokenizers
from huggingface_hub import hf_hub_download, snapshot_download
from sklearn.compose import ColumnTransformer
from sklearn.ensemble import RandomForestClassifier
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder

from idunno.plugins.runtimes.gguf.find import ENGINE
from tests.support.gguf import write_gguf

PYTHON_MODELS = {  # the body of predict(batch), where each row is one number
    "double": "import soaklib\n    return [[soaklib.twice(float(r[0]))] for r in batch]",
    "plus": "return [[float(r[0]) + 1] for r in batch]",
    "stamp": "import os\n    return [[float(r[0]), int.from_bytes(os.urandom(4), 'big')] for r in batch]",
    "slow": "import time\n    time.sleep(0.004 * len(batch))\n    return [float(r[0]) * 3 for r in batch]",
    "roll": "return [[float(r[0]), {mark}] for r in batch]",
}
TEXTS = [
    f"Order {n} of {thing} was {how}." for n in range(20) for thing in ("tea", "tyres") for how in ("late", "lost")
]


def python_model(parent: Path, name: str, mark: int = 1) -> Path:
    folder = parent / name
    folder.mkdir(exist_ok=True)
    (folder / "model.py").write_text(f"def predict(batch):\n    {PYTHON_MODELS[name].format(mark=mark)}\n")
    if name == "stamp":
        (folder / "model.toml").write_text("batch = false\n")
    if name == "roll":
        (folder / "weights.bin").write_bytes(os.urandom(2_000_000))
    if name == "double":
        (folder / "requirements.txt").write_text("soaklib==1.0\n")
        (folder / "wheels").mkdir()
        with zipfile.ZipFile(folder / "wheels" / "soaklib-1.0-py3-none-any.whl", "w") as wheel:
            wheel.writestr("soaklib.py", "def twice(x): return 2 * x\n")
            wheel.writestr("soaklib-1.0.dist-info/METADATA", "Metadata-Version: 2.1\nName: soaklib\nVersion: 1.0\n")
            wheel.writestr(
                "soaklib-1.0.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
            )
            wheel.writestr("soaklib-1.0.dist-info/RECORD", "")
    return folder


def customers(rows: int, seed: int) -> tuple[pd.DataFrame, np.ndarray]:
    """A table, and who has churned."""
    rng = np.random.default_rng(seed)
    table = pd.DataFrame(rng.standard_normal((rows, 8)).round(3), columns=[f"f{i}" for i in range(8)])
    table["plan"] = rng.choice(["basic", "pro", "team"], rows)
    risk = table["f0"] + table["f1"] * table["f2"] + (table["plan"] == "basic") + rng.standard_normal(rows)
    return table, np.where(risk > 0, "yes", "no")


def vectors(texts: list[str]) -> np.ndarray:
    """By onnxruntime, from an export of MiniLM that idunno does not use."""
    repository = "Xenova/all-MiniLM-L6-v2"
    tokenizer = tokenizers.Tokenizer.from_file(hf_hub_download(repository, "tokenizer.json"))
    tokenizer.no_padding()
    session = onnxruntime.InferenceSession(hf_hub_download(repository, "onnx/model.onnx"))
    means = []
    for text in texts:
        ids = np.array([tokenizer.encode(text).ids])
        feed = {"input_ids": ids, "attention_mask": np.ones_like(ids), "token_type_ids": np.zeros_like(ids)}
        means.append(session.run(None, feed)[0][0].mean(axis=0))
    return np.array(means) / np.linalg.norm(means, axis=1, keepdims=True)


class Inputs:
    """Made while the network is still there: the hosts reach no package index and no hub."""

    def __init__(self, folder: Path, gguf: Path | None) -> None:
        self.folder = folder
        self.churn, self.csv, self.wheels = folder / "churn.joblib", folder / "customers.csv", folder / "wheels"
        folder.mkdir()
        self.gguf = gguf.resolve() if gguf else write_gguf(folder / "chat.gguf")
        columns = ColumnTransformer([("plan", OneHotEncoder(), ["plan"])], remainder="passthrough")
        forest = make_pipeline(columns, RandomForestClassifier(25, max_depth=8, random_state=0))
        joblib.dump(forest.fit(*customers(5_000, seed=1)), self.churn)
        table, self.labels = customers(50_000, seed=2)
        self.rows, self.probabilities = table.to_dict("records"), forest.predict_proba(table)
        table.assign(id=[f"{row:07}" for row in table.index]).to_csv(self.csv, index=False)
        self.vectors = vectors(TEXTS)
        files = ["*.json", "vocab.txt", "model.safetensors"]
        self.minilm = snapshot_download("sentence-transformers/all-MiniLM-L6-v2", allow_patterns=files)
        packages = [f"scikit-learn=={sklearn.__version__}", "pandas", "fastapi", "flask", "tokenizers<0.24", ENGINE]
        subprocess.run(
            [sys.executable, "-m", "pip", "download", "--quiet", "--dest", self.wheels, *packages], check=True
        )
