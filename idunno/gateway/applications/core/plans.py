# An application as a gateway holds it: whose turn it is
# in each stage, and what its requests came to.
#
# Rule 1: weights are kept by counting, not by chance. After any number of requests no variant is
#         more than about one request from its share.
# Rule 2: figures of a variant stay for as long as its stage names it.
from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final

import msgspec

from idunno.gateway.applications.core.stage_rows import READ_BYTES_MAX
from idunno.gateway.inference.core.packing import Packer, packer
from idunno.gateway.inference.core.request import Body, ModelRoute, PackedRows
from idunno.scheduler.api.applications import Application, ApplicationStats, Stage, Variant, VariantStats

MARGIN_S: Final = 0.003
"""A default leaves so much before the bound, which holds for the client: timers count milliseconds,
and request and answer take their time, too."""


class PlannedVariant:
    __slots__ = ("_packer", "_route", "credit", "figures", "owed", "variant")

    def __init__(self, variant: Variant, figures: VariantStats) -> None:
        self.variant, self.figures, self.credit = variant, figures, 0
        self.owed: deque[float] = deque()  # when it was asked as a shadow, and has not answered yet
        self._route: ModelRoute | None = None
        self._packer: Packer | None = None

    def packed(self, content: Body | PackedRows, route: ModelRoute | None) -> Body | PackedRows:
        """The content as rows by the contract of `route`, if it is plainly that."""
        if route is not self._route:
            self._route, self._packer = route, packer(route) if route is not None else None
        if self._packer is None or isinstance(content, PackedRows) or len(content.content) > READ_BYTES_MAX:
            return content
        return self._packer.pack(content.content) or content


class PlannedStage:
    __slots__ = ("answering", "mode", "number", "output", "shadows")

    def __init__(self, number: int, stage: Stage, planned: Sequence[PlannedVariant]) -> None:
        self.number, self.mode, self.output = number, stage.mode, stage.output
        self.answering = [one for one in planned if not one.variant.shadow]
        self.shadows = [one for one in planned if one.variant.shadow]


def next_of(variants: Sequence[PlannedVariant]) -> PlannedVariant:
    """Whose turn it is: smooth weighted round robin."""
    for one in variants:
        one.credit += one.variant.weight
    chosen = max(variants, key=lambda one: one.credit)
    chosen.credit -= sum(one.variant.weight for one in variants)
    return chosen


class Plan:
    """`before`: the plan that this one replaces."""

    __slots__ = ("application", "bound_s", "default", "figures", "late", "stages")

    def __init__(self, application: Application, before: Plan | None = None) -> None:
        self.application = application
        self.default = b"" if application.default is None else msgspec.json.encode(application.default)
        bound_s = application.latency_ms / 1000
        self.bound_s = bound_s - min(MARGIN_S, bound_s / 3)
        self.late = 0  # questions that go on after their bound, for the cache
        self.figures: ApplicationStats = before.figures if before is not None else ApplicationStats()
        kept = {(one.stage, one.model, one.version, one.shadow): one for one in self.figures.variants}
        self.figures.variants, self.stages = [], list[PlannedStage]()
        for number, stage in enumerate(application.stages, 1):
            planned = []
            for variant in stage.variants:
                key = number, variant.model, variant.version, variant.shadow
                figures = kept.setdefault(key, VariantStats(*key))
                planned.append(PlannedVariant(variant, figures))
                if figures not in self.figures.variants:  # several answers may choose one model
                    self.figures.variants.append(figures)
            self.stages.append(PlannedStage(number, stage, planned))
