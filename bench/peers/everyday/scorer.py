"""A model's folder as a function from a DataFrame to probabilities."""

import pathlib
import sys

import joblib


def scorer(folder):
    folder = pathlib.Path(folder)
    sys.path.insert(0, str(folder))
    if (folder / "model.py").exists():
        import model

        weights = model.load(folder)
        return lambda frame: model.predict(weights, frame)
    fitted = joblib.load(folder / "model.joblib")
    if hasattr(fitted, "feature_names_"):
        return lambda frame: fitted.predict_proba(frame[fitted.feature_names_])[:, 1]
    return lambda frame: fitted.predict_proba(frame)[:, 1]
