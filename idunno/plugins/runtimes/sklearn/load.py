"""Loads scikit-learn estimators and pipelines, and any other pickled object with `predict`.

A classifier returns its label and its probabilities, each by the library's own method.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Any

from idunno.plugins.runtimes.boosters import load as boosters
from idunno.plugins.runtimes.compiled.accelerate import accelerate
from idunno.plugins.runtimes.interface import ModelFailed, Predictor, Setup, objects, some_of
from idunno.plugins.runtimes.interface.finding import head, mismatches
from idunno.plugins.runtimes.interface.loading import enter
from idunno.plugins.runtimes.sklearn.find import is_alone
from idunno.plugins.runtimes.tabular.estimators import library_of, methods_of, predict_of
from idunno.plugins.runtimes.tabular.formulas import of_formula


def load(setup: Setup) -> Predictor:
    _check_python(setup.folder)
    if not is_alone(setup.folder):
        enter(setup.folder)  # for modules of the user's own steps
    with _naming_versions(setup.entry):
        predictor = _predictor(deserialize(setup.entry), setup)
    return replace(predictor, predict=_naming_versions(setup.entry)(predictor.predict))


def _check_python(folder: Path) -> None:
    """Bytecode of another Python would crash, or compute something else."""
    saved = objects.of_folder(folder)
    if saved is not None and saved.code and saved.python != objects.PYTHON:
        raise ModelFailed(
            f"the code of {some_of(saved.code)} was saved by Python {saved.python}, but here is Python {objects.PYTHON}: "
            f"use it on Python {saved.python}, or deploy a folder with the saved model and a module with that code"
        )


def _predictor(model: Any, setup: Setup) -> Predictor:
    if isinstance(model, tuple | list | dict) and not hasattr(model, methods_of(model, setup.api).get("", "predict")):
        model = _pipeline_of(model)
    if type(model).__name__ == "Booster":
        return accelerate(boosters.of_booster(model, setup), model, {"": "predict"}, setup)
    formula = of_formula(model, predict_of(model, setup.api)) if library_of(model) == "statsmodels" else None
    return boosters.of_estimator(model, setup) if formula is None else formula


def _pipeline_of(parts: Any) -> Any:
    """The pipeline of a (transformer, model) pair. In any other order, or among more parts, a
    transformer may be that of the target. Raises ModelFailed."""
    if isinstance(parts, dict):
        shown = [f"{key!r:.40}: {type(part).__name__}" for key, part in parts.items()]
    elif len(parts) == 2 and _feeds(*parts):
        from sklearn.pipeline import Pipeline

        return Pipeline([("transformer", parts[0]), ("model", parts[1])])
    else:
        shown = [type(part).__name__ for part in parts]
    raise ModelFailed(
        f"the file holds a {type(parts).__name__} ({some_of(shown)}), which is neither a model nor a pair of a "
        "transformer and the estimator that takes its output: save one Pipeline, or load the file in a model.py; see "
        "`idunno docs scripts`"
    )


def _feeds(step: Any, model: Any) -> bool:
    """Whether the step is a transformer of features, and its output fits the model."""
    is_step = hasattr(step, "transform") and not hasattr(step, "predict") and not hasattr(step, "classes_")
    if not (is_step and hasattr(model, "fit") and hasattr(model, "predict")):
        return False
    try:
        return model.n_features_in_ in (0, len(step.get_feature_names_out()))  # CatBoost forgets it in a pickle
    except (AttributeError, TypeError, ValueError):  # one of them does not know its width
        return True


def deserialize(path: Path) -> Any:
    """This runs the file's code."""
    if head(path, 2) == b"PK":
        import skops.io

        return skops.io.load(path, trusted=skops.io.get_untrusted_types(file=path))
    import joblib

    try:
        return joblib.load(path)
    except AttributeError as error:
        if "__main__" not in str(error):
            raise
        raise ModelFailed(
            f"{path.name} needs code of the script that saved it ({str(error).partition(' on ')[0]}): move that into a "
            "module beside it, save the model again, and deploy the folder"
        ) from error


@contextmanager
def _naming_versions(path: Path) -> Iterator[None]:
    """A pickle of another release fails in any way, with errors that do not say so."""
    try:
        yield
    except Exception as error:
        if mismatch := _mismatch(path):
            error.add_note(mismatch)
        raise


@cache
def _mismatch(path: Path) -> str:
    return "; ".join(f"{one}: {one.remedy}" for one in mismatches({path.name: path}))
