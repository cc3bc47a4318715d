"""The model inline, on one thread, without pydantic."""

import os
import warnings

os.environ.update(OMP_NUM_THREADS="1", LOKY_MAX_CPU_COUNT="1")  # LightGBM follows only the second
import orjson
import pandas as pd
from fastapi import FastAPI, Request, Response
from scorer import scorer

warnings.simplefilter("ignore")
score, app = scorer(os.environ["MODEL"]), FastAPI()


@app.post("/models/{name}")
async def predict(request: Request):
    return Response(
        orjson.dumps({"p1": float(score(pd.DataFrame([orjson.loads(await request.body())]))[0])}),
        media_type="application/json",
    )
