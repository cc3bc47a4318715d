"""Trains a churn model on generated customers. Writes models/churn.joblib and customers.csv."""

from pathlib import Path

import joblib
import numpy as np
import pandas as pd
from sklearn.compose import make_column_transformer
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder, StandardScaler

rng = np.random.default_rng(0)
customers = pd.DataFrame({"plan": rng.choice(["basic", "pro"], 200), "tenure": rng.integers(0, 60, 200)})
churned = customers.tenure + 15 * (customers.plan == "pro") < rng.normal(20, 10, 200)
columns = make_column_transformer((OneHotEncoder(), ["plan"]), (StandardScaler(), ["tenure"]))
Path("models").mkdir(exist_ok=True)
joblib.dump(make_pipeline(columns, LogisticRegression()).fit(customers, churned), "models/churn.joblib")
customers.to_csv("customers.csv", index_label="id")
