"""A FastAPI project, which gets requests and new versions."""

from __future__ import annotations

import random
import shutil

import sklearn

from bench.faults.soak.loads import Load

APP = """import joblib
import pandas as pd
from fastapi import FastAPI

model = joblib.load("churn.joblib")
app = FastAPI()


@app.post("/predict")
def predict(row: dict):
    return {"probabilities": model.predict_proba(pd.DataFrame([row]))[0].tolist()}
"""
REQUESTS_PER_VERSION = 1_000


class WebApp(Load):
    """Requests to the declared route, which must also succeed when their worker dies."""

    pause_s = 0.2

    def set_up(self) -> None:
        self.project = self.inputs.folder / "shop"
        self.project.mkdir()
        (self.project / "main.py").write_text(APP)
        (self.project / "requirements.txt").write_text(f"fastapi\npandas\nscikit-learn=={sklearn.__version__}\n")
        shutil.copy(self.inputs.churn, self.project)
        self.deploy()

    def deploy(self, *options: str) -> None:
        self.clients.command("deploy", "shop", self.project, "--route", "/predict", *options)

    def step(self, turn: int) -> None:
        if turn and not turn % REQUESTS_PER_VERSION:
            self.deploy("--env", f"TURN={turn}")
        row = random.randrange(len(self.inputs.rows))
        response = self.post(self.clients.healthy_host(), "/web/shop/predict", self.inputs.rows[row])
        self.expect_scores([row], [response.json()["probabilities"]])
