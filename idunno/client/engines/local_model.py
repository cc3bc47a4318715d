"""`idunno.load`: a model in the caller's process, without a cluster.

pyarrow and numpy are imported on first use, since every client imports this module.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Literal

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.client.engines.backends import Carried
from idunno.client.engines.predictor import Predictor, is_dask_guessing
from idunno.client.engines.requests import RETRY_S, Plan, checked_options
from idunno.client.engines.spark import column_function
from idunno.client.serving.pieces import may_split, row_count
from idunno.client.serving.predictions import encoded
from idunno.client.serving.python_input import as_dense
from idunno.client.serving.tables import partition_of, table_of
from idunno.models.examples import example_or_path
from idunno.models.kinds import find_model, upstream
from idunno.models.kinds.unknown import NoSingleModel
from idunno.models.signature import Signature, may_need_one_call

if TYPE_CHECKING:
    from idunno.formats.outputs import Form
    from idunno.formats.values import Values

log = logging.getLogger("idunno.client")


class LocalModel(Predictor):
    """A model that runs on this machine. `idunno.load` returns it.

    `predict` takes any input. Engines call the model itself, like a `Predictor`. Threads may share
    it, and its pickle contains the model's files.
    """

    def __reduce__(self) -> tuple[Any, ...]:
        return LocalModel, (self._backend, self._plan, self._given_form)

    def __repr__(self) -> str:
        return f"<LocalModel {self.model} of kind {self.signature.kind}>"

    @property
    def signature(self) -> Signature:
        """Its inputs and outputs."""
        return self._plan.signature

    def predict(self, data: Any, params: Mapping[str, Any] | None = None) -> Any:
        """Return the outputs for `data`, which is what `Cluster.predict` takes, of any length.

        A table of pandas, Polars or Arrow gives a table of that library. An array, or a dict of
        arrays, gives an array, or a dict of them if the model has several outputs. Anything else,
        such as one row or a list of rows, gives a list with an output for each row. `params` are
        added to those of `load`. Raises InvalidArgument, ModelFailed.
        """
        from idunno.client.engines import pieces

        data, chosen = as_dense(data, self.signature), self._plan.chosen
        plan = replace(self._plan, chosen=replace(chosen, params=chosen.params | dict(params or {})))
        if table_of(data) is not None:
            return self._of_table(plan, data)
        plan = replace(plan, error_column=False, per_partition=False)
        if pieces.are_arrays(data):
            values = self._outputs(plan, pieces.of_arrays(data, plan.signature), tensors=True)
            return pieces.as_arrays(pieces.as_declared(values, plan))
        return self._outputs(plan, data, tensors=False)

    def spark_udf(self) -> Callable[..., Any]:
        """Return a function that makes a Spark column of predictions: see `Cluster.spark_udf`."""
        return column_function(self)

    def _of_table(self, plan: Plan, table: Any) -> Any:
        from idunno.client.engines import scoring
        from idunno.formats import forms

        partition, form = partition_of(table), self._known_form()
        kept = scoring.kept_names(plan, partition.labels)
        values: Values = [None] * len(partition)
        errors: dict[int, str] = {}
        if len(partition) and (form is None or not is_dask_guessing()):
            inputs = scoring.inputs_of(plan, partition)
            if plan.error_column:
                plan.check_may_partition()
                values, errors = scoring.Scoring(plan, self._backend).outputs(inputs)
            else:
                values = self._outputs(plan, inputs, tensors=True)
        outputs = self._table(values, errors, self._given_form or forms.fitting(form, values), kept)
        if kept and len(outputs) != len(partition):
            raise InvalidArgument(f"{plan.model} returned {len(outputs)} outputs for {len(partition)} rows: omit keep")
        return partition.joined(kept, outputs)

    def _known_form(self) -> Form | None:
        with suppress(InvalidArgument):  # only engines need it beforehand
            return self._form
        return None

    def _outputs(self, plan: Plan, data: Any, *, tensors: bool) -> Values:
        """The outputs of all rows. Those that may interact are one request."""
        from idunno.client.engines.scoring import Scoring

        scoring, rows = Scoring(plan, self._backend, tensors=tensors, source="the input"), row_count(data)
        if rows == 0:
            return []
        is_one_request = plan.per_partition or may_need_one_call(plan.signature)
        if rows is not None and not is_one_request and may_split(data, plan.signature):
            return scoring.outputs(data).values
        return scoring.of_request(*encoded(data, plan.signature, plan.sent)).values


def load(
    path: str | os.PathLike[str],
    *,
    api: str = "",
    keep: str | Sequence[str] = (),
    keep_all: bool = False,
    drop: str | Sequence[str] = (),
    on_error: Literal["raise", "column"] = "raise",
    sample: Any = None,
    schema: Any = None,
    column: str = "",
    params: Mapping[str, Any] | None = None,
    per_partition: bool = False,
) -> LocalModel:
    """Load a model file or folder into this process, without a cluster.

    `path` and `api` are as in `Cluster.deploy`, and the other arguments as in `Cluster.predictor`.
    The model's packages must be installed. There is no sandbox: a pickle or a Python model runs its
    code with your rights, so load only what you trust (see `idunno docs reference/local-models`).
    Raises InvalidArgument, ModelFailed, OSError.

    >>> idunno.load("example:iris").predict([[5.1, 3.5, 1.4, 0.2]])
    """
    chosen = checked_options(keep, keep_all, drop, column, params, on_error, per_partition)
    if upstream.is_source(path) or (isinstance(path, str) and ("://" in path or path.startswith("hf:"))):
        raise InvalidArgument("load takes a file or folder on this machine: download the model first, or deploy it")
    local = example_or_path(path)
    try:
        found = find_model(local, api)
    except NoSingleModel as error:
        from idunno.models.kinds.usage import files_below
        from idunno.planner.projects.drafts import draft_advice

        if local.is_dir() and (draft := draft_advice(local, files_below(local))):
            raise InvalidArgument(f"{error}\n\n{draft}") from None
        raise
    if found.conversion is not None:
        raise InvalidArgument(
            f"{path} has to be converted first: deploy it, and use `cluster.predictor(NAME, local=True)`"
        )
    name = local.resolve().name
    backend, signature = Carried.load(name, found)
    for text in signature.warnings:
        log.warning("%s: %s", name, text)
    plan = Plan(name, 0, signature, chosen, on_error == "column", per_partition, RETRY_S)
    plan.check_params()
    return LocalModel._of(backend, plan, sample, schema)
