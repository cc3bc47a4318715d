"""What a skilled user writes instead of deploying, for bench/tables/online.py: the models of the
folder $MODELS behind FastAPI, one JSON object a request. There is no pydantic, and no thread pool.
A booster gets an array, and only a model of scikit-learn the DataFrame that it needs."""

from __future__ import annotations

import os
from pathlib import Path

import numpy as np
import orjson
import pandas as pd
from fastapi import FastAPI, Request, Response

from bench.peers.tables_script import predictor

FILES = {folder.name: next(folder.glob("weights.*")) for folder in Path(os.environ["MODELS"]).iterdir()}
MODELS = {name: (*predictor(file, threads=1), file.suffix == ".joblib") for name, file in FILES.items()}
app = FastAPI()


@app.post("/models/{name}")
async def serve(name: str, request: Request) -> Response:
    (predict, names, takes_frame), row = MODELS[name], orjson.loads(await request.body())
    cells = [[row[column] for column in names]]
    positive = float(predict(pd.DataFrame(cells, columns=names) if takes_frame else np.array(cells))[0])
    output = {"label": int(positive > 0.5), "probabilities": [1 - positive, positive]}
    return Response(orjson.dumps(output), media_type="application/json")
