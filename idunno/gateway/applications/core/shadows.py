"""Replays a request on a shadow, or on the version that a canary replaces (rules 2 and 6 of
runs.py)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

from idunno.base.errors import IdunnoError
from idunno.features.canary.core.pairs import Outcome, Pairs
from idunno.gateway.applications.core import stage_rows
from idunno.gateway.applications.core.contributions import predictions_in
from idunno.gateway.applications.core.plans import VariantState
from idunno.gateway.inference.core.request import (
    Backend,
    Body,
    InferenceRequest,
    ModelRoute,
    Outputs,
    PackedRows,
    deadline_s,
    parts_of,
)
from idunno.scheduler.api.applications import VariantStats

SHADOWS_MAX: Final = 256
"""The limit on shadow requests in flight per variant."""
SHADOW_LAG_S: Final = 1.0
"""A shadow that lags by this long gets no more requests, because others may need its model."""
SHADOW_BYTES_MAX: Final = 64 * 1024 * 1024


class Host(Protocol):
    """What shadows need of the gateway's Applications."""

    backend: Backend
    clock: Callable[[], float]
    shadow_bytes: int

    def route(self, model: str, version: int) -> ModelRoute | None: ...


class FirstOutcome(NamedTuple):
    """How a request of a rollout with a rule has ended, before its replay."""

    pairs: Pairs
    version: int
    outcome: Outcome

    def alone(self) -> None:
        self.pairs.ended(self.version, self.outcome)


class Shadow(InferenceRequest):
    """Replays a request on another variant and compares the outputs, or only their `part` if the
    stage names one. The differences are counted in `stats`. `copied` gets the outputs too."""

    __slots__ = ("_applications", "_began", "_copied", "_first", "_part", "_response", "_source", "_state", "_stats")

    def __init__(
        self,
        applications: Host,
        state: VariantState,
        source: Body | PackedRows,
        response: Outputs | None,
        part: str,
        stats: VariantStats,
        copied: InferenceRequest | None,
        first: FirstOutcome | None,
    ) -> None:
        variant, self._began = state.variant, applications.clock()
        super().__init__(
            variant.model,
            source,
            client="shadows",
            deadline=self._began + deadline_s([applications.route(variant.model, variant.version)]),
            version=variant.version,
            values=response is None or not response.tensors,
        )
        self._applications, self._state, self._source = applications, state, source
        self._response, self._part, self._stats, self._copied = response, part, stats, copied
        self._first = first

    def submit(self) -> None:
        applications, in_flight = self._applications, self._state.in_flight
        self._began = self.postponed_until = applications.clock()
        is_behind = bool(in_flight) and (len(in_flight) >= SHADOWS_MAX or self._began - in_flight[0] > SHADOW_LAG_S)
        route = applications.route(self.model, self.version)
        has_effects = route is not None and not route.may_replay
        if has_effects or is_behind or applications.shadow_bytes + self._size() > SHADOW_BYTES_MAX:
            self._stats.skipped += 1
            if self._first is not None:
                self._first.alone()
            return
        in_flight.append(self._began)
        applications.shadow_bytes += self._size()
        self.content = self._state.packed(self._source, route)
        applications.backend.submit(self)

    def on_postponed(self, since: float, until: float) -> None:
        self._began += until - since

    def done(self, response: Outputs) -> None:
        stats, seconds = self._stats, self._applications.clock() - self._began
        self._release(seconds)
        response = predictions_in(response, self._source.options)
        if stats.shadow:
            stats.answered += 1
            stats.seconds += seconds
        if self._copied is not None:
            self._copied.shadowed(response)
        found = [] if self._response is None else stage_rows.differences(self._response, response, self._part)
        stats.compared += len(found)
        stats.different += found.count("different")
        stats.deviating += found.count("deviating")

    def failed(self, error: IdunnoError) -> None:
        self._release(None)
        if self._stats.shadow:
            self._stats.failed += 1
        else:
            self._stats.skipped += 1

    def _release(self, outcome: Outcome) -> None:
        if (first := self._first) is not None:
            first.pairs.replayed(first.version, first.outcome, outcome)
        self._state.in_flight.popleft()
        self._applications.shadow_bytes -= self._size()

    def _size(self) -> int:
        return sum(map(len, parts_of(self._source))) + (0 if self._response is None else self._response.size)
