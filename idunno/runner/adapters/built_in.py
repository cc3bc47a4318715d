"""What built-in kinds tell the runner beyond the Predictor of plug-ins."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Any, Protocol

from idunno.inputs.common.rows import Origin
from idunno.models.kinds.interface import Predictor
from idunno.models.openai import SlotReport
from idunno.models.signature import Column, TensorSpec, Training
from idunno.runner.interface.contributions import NO_EXPLAINER, Explainer
from idunno.runner.interface.web import WebApp


class Restore(Protocol):
    """Gives a model its columns as they were in training (plugins/runtimes/tabular/)."""

    @property
    def training(self) -> Training: ...

    @property
    def has_categories(self) -> bool: ...

    def __call__(self, specs: Sequence[TensorSpec], arrays: Mapping[str, Any], origin: Origin) -> Mapping[str, Any]:
        """The arrays for `fast`, and for the batch of `predict`. Raises RowsRejected."""
        ...

    def note(self, specs: Sequence[TensorSpec], arrays: Mapping[str, Any], origin: Origin, has_run: bool) -> str: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class BuiltInPredictor(Predictor):
    """A Predictor with the fields that are not public. The default of each has no effect."""

    restore: Restore | None = None
    explainer: Explainer = NO_EXPLAINER
    is_library: bool = False  # none of its steps is code of its owner
    builds_frame: bool = False  # its code makes a DataFrame, perhaps of its batch
    classes: Sequence[str] = ()  # as in Signature
    warnings: Sequence[str] = ()  # as in Signature
    applies_missing: bool = False  # the number in model.toml
    applies_offset: bool = False
    validated: Sequence[str] = ()  # as in Signature
    unions: Sequence[Column] = ()  # as in Signature
    slots: Callable[[], SlotReport] | None = None
    """Of a chat model: reports which prompts it has cached."""
    web: WebApp | None = None
    route: str = ""
    """The declared route of a web app, to which its `predict` posts rows."""
    port: int = 0  # as in Signature
    token_limit: str = ""  # as in Signature


def extended(predictor: Predictor) -> BuiltInPredictor:
    """The predictor, with the defaults of the fields that it lacks."""
    return predictor if isinstance(predictor, BuiltInPredictor) else BuiltInPredictor(**public_fields(predictor))


def public_fields(predictor: Predictor) -> dict[str, Any]:
    return {one.name: getattr(predictor, one.name) for one in fields(Predictor)}
