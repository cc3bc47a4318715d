# Saves models into the working directory, each with rows and its own predictions for them. It runs
# in an environment of earlier releases, without idunno.
import json
from pathlib import Path

import joblib
import lightgbm
import numpy as np
import pandas as pd
import xgboost
from sklearn.compose import make_column_transformer
from sklearn.ensemble import RandomForestClassifier
from sklearn.feature_extraction.text import TfidfVectorizer
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder

ROWS = 240


def record(name, rows, outputs):
    rows = json.loads(rows.to_json(orient="records")) if isinstance(rows, pd.DataFrame) else rows
    Path(f"{name}.expected").write_text(json.dumps([rows, outputs.tolist()]), "utf-8")


def pickled(name, model, rows):
    joblib.dump(model, name)
    record(name, rows, model.predict_proba(rows))


def main():
    random = np.random.RandomState(0)
    table = pd.DataFrame(random.randint(-64, 64, (ROWS, 3)) / 16, columns=["a", "b", "c"])
    labels = (table.a + table.b + random.normal(0, 3, ROWS) > 1).astype(int)
    counts = random.poisson(np.exp(table.a / 3))

    texts = [f"{'very ' * random.randint(6)}{('dull', 'fine')[label]} film{random.randint(9)}" for label in labels]
    pickled("texts.pkl", make_pipeline(TfidfVectorizer(), LogisticRegression()).fit(texts, labels), texts)
    mixed = table.assign(town=random.choice(["Bern", "Graz", "Lyon"], ROWS))
    columns = make_column_transformer((OneHotEncoder(), ["town"]), remainder="passthrough")
    forest = make_pipeline(columns, RandomForestClassifier(5, max_depth=4, random_state=0))
    pickled("forest.pkl", forest.fit(mixed, labels), mixed)

    table = table.mask(random.rand(ROWS, 3) < 0.1)
    stopped = xgboost.XGBClassifier(n_estimators=50, early_stopping_rounds=5)
    stopped.fit(table[60:], labels[60:], eval_set=[(table[:60], labels[:60])], verbose=False)
    pickled("xgboost.pkl", stopped, table)
    stopped.save_model("classifier.json")
    record("classifier.json", table, stopped.predict_proba(table))
    marked = table.fillna(-999).to_numpy()
    regressor = xgboost.XGBRegressor(n_estimators=8, missing=-999 if xgboost.__version__ < "2" else np.nan)
    regressor.fit(marked, counts).save_model("regressor.bin")  # only 1.x records `missing`
    record("regressor.bin", marked.tolist(), regressor.predict(marked))
    booster = xgboost.train({"objective": "reg:squaredlogerror"}, xgboost.DMatrix(table.to_numpy(), counts), 8)
    booster.save_model("booster.model")  # the release's default format
    record("booster.model", table.fillna(0).to_numpy().tolist(), booster.inplace_predict(table.fillna(0).to_numpy()))

    light = lightgbm.LGBMClassifier(n_estimators=8, verbose=-1).fit(table, labels)
    pickled("lightgbm.pkl", light, table)
    light.booster_.save_model("lightgbm.txt")
    record("lightgbm.txt", table, light.booster_.predict(table))


if __name__ == "__main__":
    main()
