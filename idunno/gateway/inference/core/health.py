# Tells a model's faults from its callers', and finds the versions that fail at this gateway
# (docs/internals/decisions/0084-operations.md).
#
# Rule 1: an exception in a model's code may be the caller's fault. A probe decides: a request that
#         the model has answered before. It is sent only while most requests fail.
# Rule 2: a request that may have effects is never sent again, nor one to a model that sleeps. Then
#         faults alone decide.
# Rule 3: a cause is one of a few fixed texts, since an error may quote a row.
# Rule 4: evidence is kept by route. Only a success of that route, or its probe, takes any away.
from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final, NamedTuple

import msgspec

from idunno.base.causes.cause import Why
from idunno.base.errors import Cancelled, DeadlineExceeded, Exhausted, IdunnoError, ModelFailed
from idunno.gateway.inference.core.breaker import FAILURES, SLOW_S, Breaker, BreakerOpen
from idunno.gateway.inference.core.request import (
    Backend,
    Body,
    InferenceRequest,
    ModelRoute,
    Outputs,
    PackedRows,
    parts_of,
)
from idunno.gateway.inference.core.route_table import ROUTES_MAX
from idunno.models.hosted.routes import ROWS, Route

EXCESS: Final = 3
"""So many more failures than successes are no accident."""
PROBE_S: Final = 10.0
"""The first pause between probes, and the timeout of one for a fast model."""
PAUSE_MAX_S: Final = 30.0
CALM_S: Final = 3.0
"""A success this long after the last failure shows that the failures are over."""
QUIET_S: Final = 600.0
"""Failures that no probe confirms are forgotten after this time."""
OPEN_S: Final = 20.0
"""A circuit breaker that is open for so long has let several requests through, if any came."""
SAMPLE_BYTES_MAX: Final = 4 * 1024 * 1024
SAMPLES_BYTES_MAX: Final = 32 * 1024 * 1024

RAISES: Final = "its code raises an error"
DIES: Final = "its process crashes, or is stopped at its timeout"
HANGS: Final = "it does not respond in time"
UNAVAILABLE: Final = "it is unavailable, or responds with a server error"
LOCKED: Final = "its circuit breaker stays open, because no request succeeds"

WHOLE_APP: Final = Route("", "", 1)
"""Stands for the requests that have not reached a web app. Any response shows that it is back."""


class FailingVersion(msgspec.Struct, frozen=True):
    """A version that fails most requests of one gateway, which is not their callers' fault."""

    model: str
    version: int
    cause: str
    route: str = ""  # of a web app, with its method
    is_urgent: bool = True


class _Key(NamedTuple):
    """What a piece of evidence is about."""

    model: str
    version: int
    route: Route


class _Sample(NamedTuple):
    """A request that a model has answered."""

    content: Body | PackedRows
    values: bool
    size: int
    seconds: float
    version: int
    owner: str  # the name may pass to another user, whose code must not get the rows


class _Evidence(msgspec.Struct):
    """The recent failures of a route. Each success takes one from both counts."""

    began_at: float
    failures: int = 0
    faults: int = 0
    callers: set[str] = set()  # whose requests have failed since the last success; at most EXCESS
    batches: tuple[int, float] = (-1, 0.0)  # how many the model has taken, and since when
    cause: str = RAISES
    failed_at: float = 0.0
    fault_at: float = -math.inf
    probe_at: float = 0.0  # when the next one is due
    has_probe_failed: bool = False  # the last one
    has_had_outage: bool = False  # any probe has failed
    is_failing: bool = False


def _cause_of(request: InferenceRequest, error: IdunnoError) -> str:
    """How the request has failed; "" if it is certainly the caller's fault."""
    if isinstance(error, DeadlineExceeded | Cancelled):
        return HANGS
    if error.http_status >= 500:
        return UNAVAILABLE
    if error.code != ModelFailed.code:
        return ""
    return DIES if request.failed_attempts else RAISES


def _is_fault(cause: str, error: IdunnoError, seconds: float) -> bool:
    if cause == RAISES:
        return error.cause.kind == Why.ENVIRONMENT
    return seconds >= SLOW_S if cause == HANGS else bool(cause)


def stuck_breaker(route: ModelRoute, breaker: Breaker, now: float) -> FailingVersion | None:
    """The problem of a breaker that stays open. It is urgent if requests have gone on failing."""
    if not breaker.is_open or route.is_unloaded or route.state != "deployed":
        return None
    stuck_at = breaker.opened_at + OPEN_S
    if breaker.failed_at < stuck_at and now < breaker.failed_at + OPEN_S:  # it is too early to tell
        return None
    if now >= breaker.failed_at + QUIET_S:
        return None
    return FailingVersion(route.model, route.version, LOCKED, is_urgent=breaker.failed_at >= stuck_at)


class ModelHealth:
    """The health of all versions. `on_recovered` gets the name of a model that works again."""

    def __init__(self, backend: Backend, clock: Callable[[], float], on_recovered: Callable[[str], None]) -> None:
        self._backend, self._clock, self._on_recovered = backend, clock, on_recovered
        self._evidence: dict[_Key, _Evidence] = {}
        self._samples: dict[str, _Sample] = {}  # the oldest first
        self._sample_bytes = 0
        self.sampled: set[str] = set()  # the models whose sample is newer than the last check

    def succeeded(self, request: InferenceRequest, version: int, seconds: float, is_plain: bool = True) -> None:
        """Count a response. `is_plain`: it has no row errors, and is no stream or other API."""
        if request.trip is None and is_plain:  # it came from the cache
            return
        if self._evidence:
            self._credit(request, version, request.health_route)
            self._credit(request, version, WHOLE_APP)
        if is_plain and request.model not in self.sampled and isinstance(request.content, Body | PackedRows):
            self.keep(request.model, request.content, request.values, seconds)

    def failed(
        self, request: InferenceRequest, error: IdunnoError, seconds: float, caller: str = "", cause: str = ""
    ) -> bool:
        """Count a failure, and return whether it is a fault. `cause`: if the error hides it."""
        cause, route = cause or _cause_of(request, error), self._route(request.model, request.version)
        if not cause or route is None or route.is_stopped or (cause == HANGS and request.is_waking(self._clock())):
            return False
        is_fault = _is_fault(cause, error, seconds) and not (cause == RAISES and self.can_probe(request))
        if route.state != "deployed":  # the registry shows why
            return is_fault
        now = self._clock()
        evidence = self._evidence_for(_Key(route.model, route.version, request.health_route), now)
        if isinstance(error, BreakerOpen):  # it stands for the failures before it
            cause, is_fault = evidence.cause, evidence.faults > 0
        elif caller and len(evidence.callers) < EXCESS:
            evidence.callers.add(caller)
        evidence.failures += 1
        evidence.failed_at = now
        if is_fault or evidence.faults <= 0:
            evidence.cause = cause
        if is_fault:
            evidence.faults += 1
            evidence.fault_at = now
        return is_fault or evidence.is_failing

    def keep(self, model: str, content: Body | PackedRows, values: bool, seconds: float) -> None:
        """Remember a request that the model has answered in this time."""
        self.sampled.add(model)
        route, size = self._route(model, 0), sum(memoryview(part).nbytes for part in parts_of(content))
        if route is not None and route.may_replay and size <= SAMPLE_BYTES_MAX:
            self._drop_sample(model)
            self._samples[model] = _Sample(content, values, size, seconds, route.version, route.owner)
            self._sample_bytes += size
            while self._sample_bytes > SAMPLES_BYTES_MAX:
                self._drop_sample(next(iter(self._samples)))

    def can_probe(self, request: InferenceRequest) -> bool:
        return self._sample_for(_Key(request.model, request.version, request.health_route)) is not None

    def abandoned(self, request: InferenceRequest, seconds: float) -> None:
        """Count a request whose client has left. Clients with short timeouts see a hang only so."""
        self.failed(request, Cancelled(), seconds)

    def check(self) -> list[FailingVersion]:
        """Judge the evidence, and send the probes that are due. Call it every few seconds."""
        self.sampled.clear()
        for model in self._samples.keys() - self._backend.routes.keys():
            self._drop_sample(model)
        for key, evidence in list(self._evidence.items()):
            self._judge(key, evidence)
        return [
            FailingVersion(key.model, key.version, evidence.cause, str(self._named(key)))
            for key, evidence in self._evidence.items()
            if evidence.is_failing
        ]

    def failing_routes(self, model: str) -> set[Route]:
        return {self._named(key) for key, one in self._evidence.items() if one.is_failing and key.model == model}

    def on_probed(self, probe: _Probe, error: IdunnoError | None) -> None:
        evidence, now = probe.evidence, self._clock()
        evidence.probe_at = now + min(PROBE_S + (now - evidence.began_at) / 10, PAUSE_MAX_S)
        if error is None:
            evidence.has_probe_failed = False
            if now >= evidence.fault_at + PROBE_S:
                evidence.failures = evidence.faults = 0
        elif cause := _cause_of(probe, error):
            # After bad rows, a probe that waits behind a long call proves nothing.
            if cause != HANGS or evidence.cause != RAISES:
                evidence.has_probe_failed, evidence.cause = True, cause
        elif not isinstance(error, Exhausted):  # this version takes other inputs
            evidence.has_probe_failed = False
            self._drop_sample(probe.model)

    def _credit(self, request: InferenceRequest, version: int, route: Route) -> None:
        if (evidence := self._evidence.get(_Key(request.model, version, route))) is not None:
            count = evidence.failures if self._clock() >= evidence.failed_at + CALM_S else request.count
            evidence.failures -= count
            evidence.faults -= count
            evidence.callers.clear()

    def _evidence_for(self, key: _Key, now: float) -> _Evidence:
        """Among too many routes of a model, the one with the fewest failures makes room."""
        if key not in self._evidence:
            others = [one for one in self._evidence if one.model == key.model and one.route != ROWS]
            if len(others) >= ROUTES_MAX:
                del self._evidence[min(others, key=lambda one: self._evidence[one].failures)]
            self._evidence[key] = _Evidence(now)
        return self._evidence[key]

    def _named(self, key: _Key) -> Route:
        """The key's route, with an app's declared one in the place of ROWS."""
        version = self._route(key.model, key.version)
        if key.route == ROWS and version is not None and version.signature is not None and version.signature.route:
            return Route("POST", version.signature.route.partition("?")[0])
        return key.route

    def _judge(self, key: _Key, evidence: _Evidence) -> None:
        now, route, sample = self._clock(), self._route(key.model, key.version), self._sample_for(key)
        # A new version may rightly reject an old request, unless clients keep sending such ones.
        is_certain = evidence.has_probe_failed and sample is not None and sample.version == key.version
        is_confirmed = is_certain or (evidence.has_probe_failed and evidence.failures >= EXCESS)
        is_forgotten = now >= evidence.failed_at + QUIET_S and not is_certain
        if route is None or route.state != "deployed" or is_forgotten or evidence.failures <= 0:
            del self._evidence[key]
            if evidence.has_had_outage:
                self._on_recovered(key.model)
            return
        # With a bound, a few successes close the problem, however long it has lasted.
        evidence.failures, evidence.faults = min(evidence.failures, FAILURES), max(0, min(evidence.faults, FAILURES))
        if sample is None:
            hits_many = len(evidence.callers) == EXCESS and evidence.failures == FAILURES
            if self._is_stalled(route.model, evidence, now) or hits_many:
                evidence.faults = evidence.failures
            evidence.is_failing = evidence.faults >= EXCESS
            return
        # Even if only some rows make it hang, so many faults open the circuit breaker for everyone.
        evidence.is_failing = is_confirmed or evidence.faults == FAILURES
        evidence.has_had_outage |= is_confirmed
        is_suspect = evidence.failures >= EXCESS or evidence.faults or now >= evidence.began_at + PROBE_S
        if is_suspect and now >= evidence.probe_at:
            evidence.probe_at = math.inf
            self._backend.submit(_Probe(self, key, sample, evidence, now + PROBE_S + 3 * sample.seconds))

    def _is_stalled(self, model: str, evidence: _Evidence, now: float) -> bool:
        """Whether clients keep giving up while no process takes a batch."""
        if (batches := self._backend.load(model).batches) != evidence.batches[0]:
            evidence.batches = batches, now
        return evidence.cause == HANGS and evidence.failed_at >= evidence.batches[1] + PROBE_S

    def _route(self, model: str, version: int) -> ModelRoute | None:
        """None: the version is not meant to serve."""
        serving = self._backend.routes.get(model)
        return None if serving is None or serving.is_unloaded else serving.of(version)

    def _sample_for(self, key: _Key) -> _Sample | None:
        if key.route != ROWS:
            return None
        sample, route = self._samples.get(key.model), self._route(key.model, key.version)
        if sample is None or route is None or route.wake_s:  # a probe would wake it, or keep it awake
            return None
        return sample if route.may_replay and route.owner == sample.owner else None

    def _drop_sample(self, model: str) -> None:
        if (sample := self._samples.pop(model, None)) is not None:
            self._sample_bytes -= sample.size


class _Probe(InferenceRequest):
    """A sample that is sent again. Its outputs are discarded."""

    __slots__ = ("_health", "evidence")

    is_probe = True

    def __init__(self, health: ModelHealth, key: _Key, sample: _Sample, evidence: _Evidence, deadline: float) -> None:
        super().__init__(
            key.model, sample.content, client=health, deadline=deadline, version=key.version, values=sample.values
        )
        self._health, self.evidence = health, evidence

    def done(self, outputs: Outputs) -> None:
        self._health.on_probed(self, None)

    def failed(self, error: IdunnoError) -> None:
        self._health.on_probed(self, error)
