# Lets scikit-learn 1.1, the oldest with a wheel for Python 3.11, read pickles of earlier releases:
# most from 0.22 on, and linear models, trees and forests from 0.19 on.
#
# Rule 1: only names are mapped, and later settings get their defaults. An estimator whose fitted
#         state has changed in another way fails as it would without this.
from __future__ import annotations

import sys
from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from typing import Any, Final

from idunno.runner.interface.model_code import signature_of

_MADE_PRIVATE: Final = """decomposition.pca ensemble.bagging ensemble.forest ensemble.weight_boosting linear_model.base
linear_model.coordinate_descent linear_model.logistic linear_model.passive_aggressive linear_model.ridge
linear_model.sgd_fast linear_model.stochastic_gradient neural_network.multilayer_perceptron preprocessing.data
preprocessing.label"""
MODULES: Final = {f"sklearn.{name}": f"sklearn.{name.replace('.', '._')}" for name in _MADE_PRIVATE.split()} | {
    "sklearn.externals.joblib": "joblib",
    "sklearn.externals.joblib.numpy_pickle": "joblib.numpy_pickle",
    "sklearn.neighbors._dist_metrics": "sklearn.metrics._dist_metrics",
    "sklearn.tree.tree": "sklearn.tree._classes",
}
"""Not all that have moved: an SVC of 0.19 would give other scores, and its k-d tree would crash."""
ATTRIBUTES: Final = {"sigma_": "var_", "loss_": "_loss", "probA_": "_probA", "probB_": "_probB"}


def enable() -> None:
    """Does nothing with another release of scikit-learn."""
    from importlib.metadata import distributions

    if not any(one.version.startswith("1.1.") for one in distributions(name="scikit-learn")):
        return
    estimator = import_module("sklearn.base").BaseEstimator
    original = estimator.__setstate__
    estimator.__setstate__ = lambda self, state: original(self, {**missing_state(type(self), state), **state})
    sys.meta_path.insert(0, _MovedModules())


def missing_state(estimator: type, state: dict[str, Any]) -> dict[str, Any]:
    # A OneHotEncoder in its legacy mode has other columns.
    if not str(state.get("_sklearn_version")).startswith(("0.", "1.0")) or state.get("_legacy_mode"):
        return {}
    settings = signature_of(estimator).parameters.values()
    found = {one.name: one.default for one in settings if one.default is not one.empty}
    found |= {new: state[old] for old, new in ATTRIBUTES.items() if old in state}
    if "n_features_" in state and ("tree_" in state or "estimators_" in state):
        found["n_features_in_"] = state["n_features_"]
    if estimator.__name__ == "SimpleImputer" and "statistics_" in state:
        found["_fit_dtype"] = state["statistics_"].dtype
    if estimator.__name__ == "OrdinalEncoder":
        found["_missing_indices"] = {}
    if estimator.__name__ == "OneHotEncoder" and "categories_" in state:
        dropped = [None] * len(state["categories_"]) if state.get("drop_idx_") is None else state["drop_idx_"]
        widths = [len(one) - (at is not None) for one, at in zip(state["categories_"], dropped, strict=True)]
        found |= {"_infrequent_enabled": False, "drop_idx_": None, "_n_features_outs": widths}
    return found


class _MovedModules(Loader):
    """Finds and loads a module by its former name."""

    def find_spec(self, name: str, path: Any = None, target: object = None) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in MODULES else None

    def exec_module(self, module: Any) -> None:
        sys.modules[module.__name__] = import_module(MODULES[module.__name__])
