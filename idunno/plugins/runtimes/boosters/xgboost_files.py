"""Opens a file of XGBoost as the release that saved it would.

Estimators of XGBoost 1.x wrote their settings into the attribute `scikit_learn`. Later releases
open these files, but ignore the settings.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np

from idunno.plugins.runtimes.boosters.find import xgboost_version
from idunno.plugins.runtimes.common.files import tail
from idunno.plugins.runtimes.interface.finding import numbers_of
from idunno.plugins.runtimes.tabular.boosters import recorded_missing, recorded_settings


def xgboost_model(path: Path) -> Any:
    """An XGBClassifier or XGBRegressor if one has saved the file, else a Booster."""
    import xgboost

    booster = xgboost.Booster(model_file=str(path))
    booster.saved_by = numbers_of(xgboost_version(tail(path)))  # XGBoost itself forgets that
    recorded = recorded_settings(booster)
    saver = recorded.get("_estimator_type") or recorded.get("type", "").lower()  # before 1.3, the class's name
    if not saver.endswith(("classifier", "regressor")):
        _restore_best_iteration(booster, recorded)
        return booster
    estimator = xgboost.XGBClassifier if saver.endswith("classifier") else xgboost.XGBRegressor
    model = estimator(enable_categorical=True)
    # XGBoost 3.0 and earlier expect this of scikit-learn, which has removed it in 1.8.
    model._estimator_type = "classifier" if saver.endswith("classifier") else "regressor"
    model.load_model(str(path))
    model.get_booster().saved_by = booster.saved_by
    model.missing = recorded_missing(booster)
    _restore_best_iteration(model.get_booster(), recorded)
    if "_le" in recorded and not hasattr(model, "_le"):
        _restore_classes(model, np.array(recorded["_le"]["classes_"]))
    return model


def _restore_best_iteration(booster: Any, recorded: Mapping[str, Any]) -> None:
    """Before 1.6, a file lacks the number of parallel trees, so each tree of a forest now counts as
    a round. The limit in trees is still right."""
    if "n_estimators" not in recorded:  # a later release may have trained it further, and left the old limit
        return
    trees = recorded.get("best_ntree_limit") or booster.attr("best_ntree_limit")
    shape = json.loads(booster.save_config())["learner"]["gradient_booster"]
    parallel = shape.get("gbtree", shape).get("gbtree_model_param", {}).get("num_parallel_tree")
    if trees and parallel == "1":
        booster.set_attr(best_iteration=str(min(int(trees), booster.num_boosted_rounds()) - 1))


def _restore_classes(model: Any, classes: Any) -> None:
    """Until 1.5, a classifier took any labels. Today its `classes_` is a read-only 0, 1, 2, so the
    model gets a subclass that passes for the library's class."""
    library_class, predict = type(model), model.predict
    members = {"__module__": library_class.__module__, "classes_": classes}
    model.__class__ = type(library_class.__name__, (library_class,), members)
    model.predict = lambda table, **keywords: classes.take(predict(table, **keywords))
