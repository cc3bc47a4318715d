"""The table that a predictor returns for one partition."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import pyarrow as pa

from idunno.base.errors import ModelFailed
from idunno.client.engines.requests import Plan
from idunno.client.tables.result_table import ERROR, QUERY, unique
from idunno.formats import forms, outputs
from idunno.formats.outputs import Form, Values
from idunno.models.results import column_labels


def table_of(values: Values, errors: Mapping[int, str], form: Form, plan: Plan, kept: Sequence[str]) -> Any:
    """The flat columns of these outputs, named apart from the `kept` ones. A row with an error has
    the output None. Raises ModelFailed."""
    found, keyed = forms.by_key(values)
    if misfit := forms.misfit(form, found, "its output"):
        raise ModelFailed(f"{misfit}: give the predictor a schema= or a sample= that covers all outputs")
    try:
        arrays = list(outputs.arrays(form, keyed))
    except OverflowError as error:
        raise ModelFailed(f"an integer of the outputs does not fit its column: {error}") from None
    taken = set(kept or [QUERY])  # the same names as in a job's table
    error_name = unique(ERROR, taken)
    names = [unique(name, taken) for name in outputs.names(form, column_labels(plan.signature))]
    if plan.error_column:
        count = len(arrays[0])
        reasons = pa.array(map(errors.get, range(count)), pa.string(), size=count) if errors else None
        arrays.append(pa.nulls(count, pa.string()) if reasons is None else reasons)
    return pa.Table.from_arrays(arrays, [*names, error_name][: len(arrays)])
