"""A Predictor that knows what its columns were in training (runtimes/tabular/)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from idunno.inputs.common.rows import Origin
from idunno.models.kinds.interface import Predictor
from idunno.models.signature import TensorSpec, Training
from idunno.runner.interface.contributions import NO_EXPLAINER, Explainer


class Restore(Protocol):
    @property
    def training(self) -> Training: ...

    @property
    def has_categories(self) -> bool: ...

    def __call__(self, specs: Sequence[TensorSpec], arrays: Mapping[str, Any], origin: Origin) -> Mapping[str, Any]:
        """The arrays for `fast`, and for the batch of `predict`. Raises RowsRejected."""
        ...

    def note(self, specs: Sequence[TensorSpec], arrays: Mapping[str, Any], origin: Origin) -> str: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class ExplainingPredictor(Predictor):
    explainer: Explainer = NO_EXPLAINER
    classes: Sequence[str] = ()  # as in Signature
    warnings: Sequence[str] = ()  # as in Signature
    applies_missing: bool = False  # the number in model.toml
    applies_offset: bool = False


def explainer_in(predictor: Predictor) -> Explainer:
    return predictor.explainer if isinstance(predictor, ExplainingPredictor) else NO_EXPLAINER


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoringPredictor(ExplainingPredictor):
    restore: Restore
