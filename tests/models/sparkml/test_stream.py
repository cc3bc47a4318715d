from __future__ import annotations

import joblib
import pandas as pd
from sklearn.ensemble import RandomForestRegressor

from tests.connectors.brokers import takeovers


def test_scikit_learn_then_spark_then_a_function_lose_no_message_when_their_machine_dies(tmp_path):
    table = pd.DataFrame(map(takeovers.row, range(1_000)))
    model = RandomForestRegressor(20, max_depth=6, random_state=0).fit(table, table["age"] / 4 + table["spent"] / 50)
    joblib.dump(model, tmp_path / "forest.joblib")
    takeovers.run(tmp_path, tmp_path / "forest.joblib", lambda rows: model.predict(pd.DataFrame(rows)), 200)
