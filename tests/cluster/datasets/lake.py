"""A folder of inputs and outputs. It imports nothing of idunno, so that any release can use it."""

import json

import pandas as pd

MODELS = {
    "double": "def predict(batch: pd.DataFrame):\n    return pd.DataFrame({'y': batch['x'] * 2 + batch.get('z', 0)})",
    "centre": "def predict(batch: pd.DataFrame):\n    return batch['x'] - batch['x'].mean()",
    "repeats": "def predict(batch: pd.DataFrame):\n    return batch.duplicated('x')",
    "codes": "def predict(batch: pd.DataFrame):\n    return batch['x'].cat.codes",
    "inverse": "import os\ndef predict(batch: list[dict]):\n"
    "    return [1 / r['x'] if r['x'] != 13 else os._exit(9) for r in batch]",
    "cells": "def predict(batch: pd.DataFrame):\n    return list(map(repr, batch.astype(object).values.tolist()))",
    "named": "import numpy as np\ndef predict(batch):\n    return np.nan_to_num(batch) @ [10, 1]",
    "length": "def predict(batch: list[str]):\n    return [len(text) for text in batch]",
    "grey": "from PIL import Image\ndef predict(batch: list[Image.Image]):\n"
    "    return [one.getpixel((0, 0))[0] for one in batch]",
    "size": "def predict(batch: list[bytes]):\n    return [len(content) for content in batch]",
}


class Lake:
    def __init__(self, client, folder, **options):
        """`options`: of each run that gives no others."""
        self.client, self.folder, self.options = client, folder, options
        self.input, self.output = folder / "in", folder / "out"

    def put(self, name, content, **options):
        path = self.input / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if isinstance(content, bytes):
            path.write_bytes(content)
        elif ".csv" in name:
            pd.DataFrame(content).to_csv(path, index=False, **options)
        elif ".jsonl" in name:
            pd.DataFrame(content).to_json(path, orient="records", lines=True)
        else:
            pd.DataFrame(content).to_parquet(path, **options)

    def deploy(self, name):
        (self.folder / f"{name}.py").write_text(f"import pandas as pd\n{MODELS[name]}\n")
        if name == "named":
            (self.folder / "named.toml").write_text('columns = ["x", "z"]\n')
        elif name not in ("centre", "repeats") and "pd.DataFrame" in MODELS[name]:
            (self.folder / f"{name}.toml").write_text("batch = true\n")
        self.client.deploy(name, self.folder / f"{name}.py")

    def run(self, model="double", *, state="success", source="in/", output="out/", **options):
        """Returns its report, and keeps its end as `info`."""
        if model in MODELS and model not in [one.model for one in self.client.models()]:
            self.deploy(model)
        job = self.client.infer(
            model, f"file://{self.folder}/{source}", output=f"file://{self.folder}/{output}", **self.options | options
        )
        self.info = job.wait() if state == "success" else job.wait(check=False)
        report = job.report()
        assert self.info.state == state, (self.info.reason, report)
        return report

    def table(self):
        return pd.read_parquet(self.output)

    def files(self):
        """Of the output, each with its time."""
        paths = sorted(path for path in self.output.rglob("*") if path.is_file())
        return {str(path.relative_to(self.output)): path.stat().st_mtime_ns for path in paths}

    def parts(self):
        return [name for name in self.files() if not name.startswith("_")]

    def manifest(self):
        return json.loads((self.output / "_manifest.json").read_text())
