# An application's state in a gateway: the next variant of each stage, and its statistics.
#
# Rule 1: weights are kept by counting, not by chance. After any number of requests no variant is
#         more than about one request from its share.
# Rule 2: a variant keeps its statistics as long as its stage names it.
# Rule 3: a rollout with a rule shuffles the turns. Otherwise a client that goes through ten shops
#         would give a canary of 10 % always the same one, and its accuracy would be that shop's.
# Rule 4: a conversation stays with one version, which has its prompt cached, within LEAD_MAX.
from __future__ import annotations

import bisect
import itertools
import math
from collections import deque
from collections.abc import Sequence
from typing import Final

import msgspec

from idunno.features.canary.core.pairs import Pairs
from idunno.gateway.applications.core.stage_rows import READ_BYTES_MAX
from idunno.gateway.applications.core.typed_outputs import for_model
from idunno.gateway.inference.core.packing import Packer, packer
from idunno.gateway.inference.core.request import Body, ModelRoute, PackedRows
from idunno.ipc.prompts import draw
from idunno.scheduler.api.applications import Application, ApplicationStats, Stage, Variant, VariantStats

MARGIN_S: Final = 0.003
"""A default is sent this long before the latency SLO, which is measured at the client: timers have
millisecond resolution, and the transfer takes time too."""
LEAD_MAX: Final = 10
"""How many requests a version may be ahead of its share to keep its conversations. Requests that
all begin alike look like one conversation."""


class VariantState:
    __slots__ = ("_packer", "_route", "credit", "in_flight", "stats", "variant")

    def __init__(self, variant: Variant, stats: VariantStats) -> None:
        self.variant, self.stats, self.credit = variant, stats, 0
        self.in_flight: deque[float] = deque()  # start times of its shadow requests in flight
        self._route: ModelRoute | None = None
        self._packer: Packer | None = None

    def packed(self, content: Body | PackedRows, route: ModelRoute | None) -> Body | PackedRows:
        """The content as the model of `route` gets it: packed, if it is plain rows of numbers."""
        content = for_model(content, route)
        if route is not self._route:
            self._route, self._packer = route, packer(route) if route is not None else None
        if self._packer is None or isinstance(content, PackedRows) or len(content.content) > READ_BYTES_MAX:
            return content
        packed = self._packer.pack(content.content)
        return content if packed is None else msgspec.structs.replace(packed, options=content.options)


class StageState:
    __slots__ = ("mode", "number", "output", "serving", "shadows", "weights")

    def __init__(self, number: int, stage: Stage, state: Sequence[VariantState]) -> None:
        self.number, self.mode, self.output = number, stage.mode, stage.output
        self.weights = stage.weights or [1.0] * len(state)
        self.serving = [one for one in state if not one.variant.shadow]
        self.shadows = [one for one in state if one.variant.shadow]


def next_variant(variants: Sequence[VariantState], chosen: VariantState | None = None) -> VariantState:
    """The next variant, by smooth weighted round robin. `chosen` goes out of turn."""
    for one in variants:
        one.credit += one.variant.weight
    chosen = chosen or max(variants, key=lambda one: one.credit)
    chosen.credit -= sum(one.variant.weight for one in variants)
    return chosen


def variant_for(conversation: bytes, variants: Sequence[VariantState]) -> VariantState:
    """The same variant on every node, unless it is too far ahead."""
    bounds = list(itertools.accumulate(one.variant.weight for one in variants))
    point = draw(conversation, str(variants[-1].variant.version)) % bounds[-1]
    own = variants[bisect.bisect(bounds, point)]
    return next_variant(variants, own if own.credit > -LEAD_MAX * bounds[-1] else None)


class Plan:
    """`before`: the plan that this one replaces."""

    __slots__ = ("_turns", "application", "default", "late_requests", "pairs", "slo_s", "stages", "stats")

    def __init__(self, application: Application, before: Plan | None = None) -> None:
        self.application = application
        self.default = b"" if application.default is None else msgspec.json.encode(application.default)
        slo_s = application.latency_ms / 1000
        self.slo_s = slo_s - min(MARGIN_S, slo_s / 3)
        self.late_requests = 0  # requests that continue past the SLO, to fill the cache
        self.stats: ApplicationStats = before.stats if before is not None else ApplicationStats()
        self.pairs: Pairs | None = before.pairs if before is not None else None  # of a rollout with a rule
        self._turns: list[VariantState] = []
        old_stats = {(one.stage, one.model, one.version, one.shadow): one for one in self.stats.variants}
        self.stats.variants, self.stages = [], list[StageState]()
        for number, stage in enumerate(application.stages, 1):
            state = []
            for variant in stage.variants:
                key = number, variant.model, variant.version, variant.shadow
                stats = old_stats.setdefault(key, VariantStats(*key))
                state.append(VariantState(variant, stats))
                if stats not in self.stats.variants:  # several outputs may choose one model
                    self.stats.variants.append(stats)
            self.stages.append(StageState(number, stage, state))

    def next_of(self, variants: Sequence[VariantState], conversation: bytes = b"") -> VariantState:
        """`variants`: those that serve in one of its stages."""
        if conversation:
            return variant_for(conversation, variants)
        if self.pairs is None:
            return next_variant(variants)
        if not self._turns:
            unit = math.gcd(*(one.variant.weight for one in variants))
            self._turns = [one for one in variants for _ in range(one.variant.weight // unit)]
            self.pairs.rng.shuffle(self._turns)
        return self._turns.pop()
