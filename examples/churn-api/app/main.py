"""An ordinary FastAPI app, which knows nothing of idunno: `uvicorn app.main:app` runs it too."""

import os
from typing import Literal

import joblib
import pandas as pd
from fastapi import FastAPI
from pydantic import BaseModel, Field

THRESHOLD = float(os.getenv("THRESHOLD", "0.5"))
model = joblib.load("models/churn.joblib")
print(f"model loaded, threshold {THRESHOLD}")
app = FastAPI(title="Churn")


class Customer(BaseModel):
    plan: Literal["basic", "pro"]
    tenure: int = Field(ge=0)


@app.post("/predict")
def predict(customer: Customer):
    risk = float(model.predict_proba(pd.DataFrame([customer.model_dump()]))[0, 1])
    return {"risk": risk, "churn": risk > THRESHOLD}
