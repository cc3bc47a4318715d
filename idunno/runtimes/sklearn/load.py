"""Loads scikit-learn estimators and pipelines, and any other pickled object with `predict`.

A classifier returns its label and its probabilities, each by the library's own method.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import Any

from idunno.base.errors import ModelFailed
from idunno.base.text import some_of
from idunno.models import model_toml, objects
from idunno.models.kinds.contents import head
from idunno.models.kinds.files import REQUIREMENTS
from idunno.models.kinds.folders import ENTRY
from idunno.models.kinds.interface import Predictor, Setup
from idunno.models.kinds.releases import mismatches
from idunno.runtimes.boosters import load as boosters
from idunno.runtimes.common.tables import library_of, predict_of
from idunno.runtimes.compiled.accelerate import accelerate
from idunno.runtimes.python.load import enter
from idunno.runtimes.tabular.formulas import of_formula


def load(setup: Setup) -> Predictor:
    _check_python(setup.folder)
    if not is_alone(setup.folder):
        enter(setup.folder)  # for modules of the user's own steps
    with _naming_versions(setup.entry):
        predictor = _predictor(deserialize(setup.entry), setup)
    return replace(predictor, predict=partial(_call, setup.entry, predictor.predict))


def _check_python(folder: Path) -> None:
    """Bytecode of another Python would crash, or compute something else."""
    saved = objects.of_folder(folder)
    if saved is not None and saved.code and saved.python != objects.PYTHON:
        raise ModelFailed(
            f"the code of {some_of(saved.code)} was saved by Python {saved.python}, but here is Python {objects.PYTHON}: "
            f"deploy it from Python {objects.PYTHON}, or as a folder with the saved model and a module with that code"
        )


def is_alone(folder: Path) -> bool:
    """Whether the pickle has no file beside it that its code could import or open. Loading it then
    leaves the process as it is."""
    ours = (ENTRY, REQUIREMENTS, model_toml.NAME, objects.NAME)
    return len([path for path in folder.iterdir() if path.name not in ours]) == 1


def _predictor(model: Any, setup: Setup) -> Predictor:
    if type(model).__name__ == "Booster":
        return accelerate(boosters.of_booster(model, setup), model, {"": "predict"}, setup)
    formula = of_formula(model, predict_of(model, setup.api)) if library_of(model) == "statsmodels" else None
    return boosters.of_estimator(model, setup) if formula is None else formula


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


def _call(path: Path, predict: Callable[[Any], Any], batch: Any) -> Any:
    with _naming_versions(path):
        return predict(batch)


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
    return "; ".join(mismatches({path.name: path}))
