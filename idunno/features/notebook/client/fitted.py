"""A fitted object with its example: its own answers, and the files that stand for it."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from contextlib import nullcontext
from copy import deepcopy
from pathlib import Path
from typing import Any, Final

import msgspec
import numpy as np

from idunno.base.errors import InvalidArgument
from idunno.base.text import one_line, some_of
from idunno.base.toml_writer import toml_value
from idunno.features.notebook.client import pickling
from idunno.features.notebook.client.example import ExampleCells, dense, describe, has_gaps, rows_of
from idunno.features.notebook.client.levels import with_levels
from idunno.features.notebook.client.packages import Packages
from idunno.models import model_toml, objects, requirements
from idunno.models.kinds import FoundModel, find_model
from idunno.plugins.runtimes import registry

LIBRARIES: Final = frozenset(("sklearn", "xgboost", "lightgbm", "catboost"))
PIECE_ROWS: Final = 1_000
_BATCH: Final = {"true": True, "false": False, "request": "request"}


class FittedObject:
    """`settings`: those of `sklearn.set_config` in the caller's thread. All methods block, and
    raise InvalidArgument."""

    def __init__(self, model: Any, example: Any, api: str, settings: Mapping[str, Any]) -> None:
        self._model, self.example, self._api, self._settings = model, example, api, settings
        self.code: list[str] = []  # the functions that are saved with it
        self._name = type(model).__name__
        if isinstance(model, type):
            raise InvalidArgument(f"{model.__name__} is a class: create an object of it, fit that, and deploy it")
        if LIBRARIES.isdisjoint(base.__module__.partition(".")[0] for base in type(model).__mro__):
            raise InvalidArgument(
                f"an object of type {self._name} cannot be deployed: give a fitted model of scikit-learn, XGBoost, "
                "LightGBM or CatBoost, or the path of any saved model (see `idunno docs models`)"
            )
        if example is None:
            raise InvalidArgument(f"deploying this {self._name} needs some rows that it can predict: add example=X")
        self._saved = describe(example)
        self.methods = registry.methods_of(model, api)
        if not all(callable(getattr(model, method, None)) for method in self.methods.values()):
            raise InvalidArgument(
                f"this {self._name} has no method {api or 'predict'}: fit it, or name another as `api`"
            )
        classes = getattr(model, "classes_", None)
        self.has_labels = classes is not None and len(classes) > 0  # a regressor of CatBoost has an empty list

    def save(self, folder: Path, batch: str = "") -> tuple[FoundModel, str]:
        """The files, and a line about the code in them. `batch`: that option's value, if any."""
        if batch and batch not in _BATCH:
            raise InvalidArgument(f'the option batch is True, False or "request", not {batch}')
        settings: dict[str, Any] = {"batch": _BATCH[batch]} if batch else {}
        packages = Packages()
        contents = pickling.dump(self._model, folder / "model.pkl", packages, ExampleCells(self.example))
        self.answers(range(PIECE_ROWS))  # only now, because a step may keep what it gets
        self.code = code = sorted(contents.code)
        output = self._settings.get("transform_output", "default")
        columns = tuple(with_levels(column, self.example, self._outcome) for column in self._saved.columns)
        saved = msgspec.structs.replace(
            self._saved, columns=columns, transform_output=output, python=objects.PYTHON, code=tuple(code)
        )
        saved = msgspec.structs.replace(saved, has_gaps=has_gaps(self.example))
        # XGBoost takes what a sparse matrix leaves out for missing, and not for 0.
        if hasattr(self.example, "tocsr") and (code or any(name.startswith("xgboost") for name in contents.modules)):
            saved = msgspec.structs.replace(saved, container="scipy")
            settings["accelerate"] = False
        (folder / objects.NAME).write_bytes(msgspec.json.encode(saved))
        (folder / requirements.NAME).write_text(packages.requirements({*contents.modules, saved.container, output}))
        if categories := self._lightgbm_categories():
            settings["categories"] = categories
        if toml := "".join(f"{key} = {toml_value(value)}\n" for key, value in settings.items()):
            (folder / model_toml.NAME).write_text(toml, "utf-8")
        found = find_model(folder, self._api)
        if names := [str(column.name) for column in columns if column.levels]:
            found.notes.append(
                f"the categories of {some_of(names)} are stored, because the model needs them; any other counts as missing"
            )
        values = f", and the values of {', '.join(sorted(contents.variables))}" if contents.variables else ""
        return found, f"the model's file has the code of {some_of(code)}{values}" if code else ""

    def _lightgbm_categories(self) -> list[str]:
        """LightGBM does not record which columns were categoricals. The example shows it."""
        if "lightgbm" not in sys.modules:
            return []
        names = [str(column.name) for column in self._saved.columns if column.dtype == "category"]
        return names if registry.are_lightgbm_categories(self._model, names) else []

    def answers(self, rows: range) -> dict[str, Any]:
        """An array for each output, by the object's own methods."""
        try:
            with self._configured():
                return {name: self._call(method, rows_of(self.example, rows)) for name, method in self.methods.items()}
        except Exception as error:
            if "NotFitted" in type(error).__name__ or not getattr(self._model, "is_fitted", lambda: True)():
                raise InvalidArgument(f"this {self._name} is not fitted: call its fit(X, y) first") from error
            raise InvalidArgument(
                f"this {self._name} fails on the example here ({type(error).__name__}: {one_line(str(error))}): give "
                "rows like those that it was fitted on"
            ) from error

    def _outcome(self, rows: Any) -> list[Any] | None:
        """With what the last step gets: a few rows may not show a change in a tree's output."""
        try:
            with self._configured():
                outputs = [self._call(method, deepcopy(rows)) for method in self.methods.values()]
                rows = registry.transformed(self._model, rows)
        except Exception:  # noqa: BLE001 - that it rejects these rows is the outcome
            return None
        return [*outputs, rows.tocsr().data if hasattr(rows, "tocsr") else np.asarray(rows)]

    def _configured(self) -> Any:
        return sys.modules["sklearn"].config_context(**self._settings) if self._settings else nullcontext()

    def _call(self, method: str, rows: Any) -> Any:
        return np.asarray(dense(registry.output_of(self._model, method, rows)))
