"""Collects what a model has to say about all rows of a task."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from msgspec.structs import replace

from idunno.inputs.tensors.feeds import Group
from idunno.jobs.datasets.notes import Notes
from idunno.runner.interface.model import CallContext, Model, Observer


def noting(model: Model, notes: Notes, other: Observer | None) -> Observer:
    """An Observer that adds to `notes`, and calls the `other` one."""

    def observe(context: CallContext, rows: Group, outputs: Callable[[int], Mapping[str, Any]]) -> None:
        if model.truncation is None:
            notes.add_joined(model.note([rows], replace(context, has_run=True)), is_warning=True)
        elif truncated := model.truncation.count(rows, context):  # which is usual for long texts
            notes.add(f"{truncated} rows were truncated to the limit of {model.truncation.tokens_max:,} tokens")
        if other is not None:
            other(context, rows, outputs)

    return observe
