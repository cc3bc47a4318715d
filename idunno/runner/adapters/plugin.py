"""Checks and converts what the Model of a plug-in returns, as for a function (batches.py)."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from idunno.base.errors import IdunnoError, ModelFailed
from idunno.inputs.tensors.feeds import Group
from idunno.models.kinds.interface import Predictor, RowsRejected
from idunno.models.signature import Signature
from idunno.runner.adapters.batches import InvalidOutput, columns_of
from idunno.runner.adapters.code_errors import reason
from idunno.runner.adapters.predictor import PredictorModel
from idunno.runner.interface.model import CallContext, Model, Results
from idunno.runner.interface.outputs import Columns


class PluginModel(PredictorModel):
    def __init__(self, model: Model, folder: Path) -> None:
        declared = Predictor(
            model.run, "arrays", model.inputs, independent=model.independent, parameters=model.parameters
        )
        super().__init__(declared, folder)
        self._model = model

    def _columns(self, rows: Group, context: CallContext) -> Columns:
        results: object = self._model.run(rows, context)
        if not isinstance(results, Results) or not isinstance(results.columns, dict):
            raise InvalidOutput("run must return Results, with a dict of its outputs by name")
        if results.errors:
            raise RowsRejected({row: str(getattr(bad, "error", bad)) for row, bad in results.errors.items()})
        return columns_of(results.columns or None, rows.count, typed=context.typed)

    def note(self, groups: Iterable[Group], context: CallContext) -> str:
        try:
            return str(self._model.note(groups, context) or "")
        except (IdunnoError, OSError, MemoryError):  # from reading the rows
            raise
        except Exception as error:
            raise ModelFailed(f"the model's note failed: {reason(error, self._folder)}") from error

    def rows_max(self, signature: Signature) -> int:
        return self._model.rows_max(signature)
