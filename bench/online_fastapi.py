"""What a user would write instead of deploying, for bench/tables_online.py: the models of the
folder $MODELS behind FastAPI, one JSON object a request."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pandas as pd
from fastapi import FastAPI
from tables_data import load

FOLDERS = Path(os.environ["MODELS"]).iterdir()
MODELS = {folder.name: load(next(folder.glob("weights.*"))) for folder in FOLDERS}
app = FastAPI()


@app.post("/models/{name}")
async def predict(name: str, row: dict[str, Any]):  # with a return type, FastAPI would validate the response
    model = MODELS[name]
    (probabilities,) = model.predict_proba(pd.DataFrame([row])[list(model.feature_names_in_)])
    return {"label": int(probabilities.argmax()), "probabilities": probabilities.tolist()}
