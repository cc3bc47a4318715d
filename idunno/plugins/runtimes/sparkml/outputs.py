# Chooses what a pipeline returns.
#
# Rule 1: the last predictor's results are named as those of scikit-learn. What later stages make of
#         them, and the predictions that no stage uses, keep Spark's names.
# Rule 2: without a predictor, the outputs are the columns that no stage uses.
# Rule 3: model.toml may name any of these, and any other column of the pipeline.
from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np

from idunno.plugins.runtimes.interface import InvalidArgument, listed, model_toml
from idunno.plugins.runtimes.sparkml import predictors
from idunno.plugins.runtimes.sparkml.columns import NUMBERS, STRINGS, Column, Graph, Slot, reading
from idunno.plugins.runtimes.sparkml.folder import PREDICTORS

ONLY: Final = "output"
"""The name of a regressor's prediction."""
LABEL: Final = "label"


@dataclass(frozen=True, slots=True)
class Outputs:
    columns: dict[str, Column]
    labels: Sequence[str] = ()
    """The names of the classes."""


def choose(graph: Graph, wanted: Sequence[str]) -> Outputs:
    """`wanted`: by model.toml. Raises InvalidArgument."""
    end, unused = len(graph.stages), _unused(graph)
    last = max((index for index, stage in enumerate(graph.stages) if stage.kind in PREDICTORS), default=None)
    if last is None:
        usual, names = Outputs({}), [name for name in unused if name != LABEL] or unused
    else:
        usual, names = _of_predictor(graph, last, unused)
    for name in wanted:
        if name not in usual.columns and graph.maker(name, end) is None:
            known = [*usual.columns, *(one for stage in graph.stages[::-1] for one in stage.outputs() if one)]
            raise InvalidArgument(f"{model_toml.NAME}: the pipeline has no output {name}: use {listed(known, 9)}")
    chosen = wanted or [*usual.columns, *names]
    if not chosen:
        raise InvalidArgument("the pipeline has no output column: set the outputCol of its last stage")
    return Outputs({name: usual.columns.get(name) or graph.column(name, end) for name in chosen}, usual.labels)


def _unused(graph: Graph) -> list[str]:
    """The columns that no later stage takes. Of a predictor, only its prediction counts."""
    found: dict[str, None] = {}
    for stage in graph.stages:
        for name in stage.inputs():
            found.pop(name, None)
        found |= dict.fromkeys(filter(None, stage.outputs()[: 1 if stage.kind in PREDICTORS else None]))
    return list(found)


def _of_predictor(graph: Graph, index: int, unused: Sequence[str]) -> tuple[Outputs, list[str]]:
    """Also the other columns to return."""
    stage, predicted = graph.stages[index], set[str]()
    with reading(stage):
        found = predictors.results(Slot(graph, index, 0, None))
    for one in graph.stages:
        if one.kind in PREDICTORS or predicted.intersection(one.inputs()):
            predicted.update(one.outputs())
    prediction = found.prediction
    others = [name for name in unused if name in predicted and name != prediction.name]
    if found.raw is None:
        return Outputs({ONLY: prediction}), others

    labels = list(prediction.labels)
    for later in graph.stages[index:]:
        if later.kind == "IndexToString" and later.inputs() == [prediction.name]:
            given = later.param("labels", list[str] | None) or labels
            # They often come from the StringIndexer, without the class that it adds for `keep`.
            given = [*given, *labels[len(given) :]][: found.raw.width]
            if len(given) == found.raw.width:
                labels, others = given, [name for name in others if name not in later.outputs()]
            break
    if labels:
        words = np.array(labels, object)
        label = Column(LABEL, STRINGS, lambda classes: words.take(classes.astype(int)), [prediction])
    else:
        label = Column(LABEL, NUMBERS, lambda classes: classes.astype(np.int64), [prediction], is_class=True)
    columns = {LABEL: label} | ({"probabilities": found.probabilities} if found.probabilities else {})
    return Outputs(columns, labels or list(map(str, range(found.raw.width)))), others
