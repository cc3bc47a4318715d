# Takes a request through the stages of an application.
#
# Rule 1: a stage calls its models as any client does, with the same batching, routing and retries.
# Rule 2: a shadow is called after the response is sent, unless too many calls are in flight.
# Rule 3: a variant that is not ready is skipped, as long as another one of its stage is ready.
# Rule 4: the default replaces models that are late or unavailable. If a model rejects a request or
#         fails on it, the error names the stage.
# Rule 5: a rollout (canary or shadow) is a plan too. It takes the requests for its model that name
#         no version, including those of applications.
# Rule 6: a rollout with a rule also replays a request that was rejected, because only the other
#         version can tell a bad request from a bad version (features/canary/core/pairs.py).
# Rule 7: a model that the application awaits is never called, not even as a shadow: the name may
#         be another user's now.
# Rule 8: a tracked model's own outputs are kept under the id of the client's request, whatever the
#         application makes of them.
from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from msgspec.structs import replace

from idunno.base.errors import (
    Conflict,
    DeadlineExceeded,
    DecodeError,
    Exhausted,
    IdunnoError,
    InvalidArgument,
    ModelFailed,
    NotFound,
    NotReady,
    TooLarge,
    Unavailable,
    from_code,
)
from idunno.base.text import join_notes
from idunno.features.accuracy.core.segments import OTHER_ROW
from idunno.features.canary.core.pairs import Pairs
from idunno.formats import ensembles, typed_cells
from idunno.formats.stages import calls_all, choice, choice_key, combine
from idunno.formats.values import Values, as_list
from idunno.gateway.applications.core import stage_rows, typed_outputs
from idunno.gateway.applications.core.contributions import predictions_in
from idunno.gateway.applications.core.plans import Plan, StageState, VariantState
from idunno.gateway.applications.core.shadows import FirstOutcome, Shadow
from idunno.gateway.inference.core.cache import Cache
from idunno.gateway.inference.core.calls import Timer
from idunno.gateway.inference.core.health import ModelHealth
from idunno.gateway.inference.core.parameters import attach, declared_by, select, take_contributions, with_contributions
from idunno.gateway.inference.core.request import (
    Backend,
    Body,
    InferenceRequest,
    ModelRoute,
    Outputs,
    PackedRows,
    Relayed,
    Stopping,
)
from idunno.models import envelopes, options
from idunno.models.parameters import check_stage_contributions
from idunno.models.signature import Signature
from idunno.scheduler.api.applications import Application, VariantStats, trial_of

ENSEMBLE_BYTES_MAX: Final = 8 * 1024 * 1024
"""Of the outputs for one vote or mean. All other requests wait while they are combined."""
SIGNATURE_POLL_S: Final = 0.01
"""An ensemble needs its members' classes. A node reads them within two seconds, or gives up."""
LATE_MAX: Final = 8
"""Requests per application that continue past its SLO, so that their outputs get cached."""
SLO_MISSED: Final = "no answer came within the bound of"
"""Stored with durable responses and matched there, so it must not change."""
UNAVAILABLE_ERRORS: Final = (DeadlineExceeded, NotFound, NotReady, Unavailable, Exhausted)
NO_OUTPUTS: Final = Outputs(0)
INVALID_ERRORS: Final = (InvalidArgument, DecodeError, TooLarge)


class ApplicationResponse(Outputs, frozen=True, kw_only=True):
    """The response of an application. Its version is that of the last model called."""

    variants: tuple[str, ...] = ()
    """The models that responded, each as NAME@VERSION."""
    default: str = ""
    """Why the values are the default. "": they are not."""
    is_late: bool = False
    job: str = ""
    """The job id of a durable request."""
    number: int = 0
    """For a durable request, how many came before it."""


def plain_rows(response: Outputs) -> list[Any]:
    """An application's rows as Python's own values. Raises IdunnoError."""
    rows: list[Any] = typed_cells.with_nulls(as_list(typed_outputs.decode(response, only_nulls=True)))
    return rows


class Applications:
    """All applications and rollouts. `later(seconds, call)` sets a timer."""

    def __init__(
        self,
        backend: Backend,
        cache: Cache,
        health: ModelHealth,
        clock: Callable[[], float],
        later: Callable[[float, Callable[[], None]], Timer],
    ) -> None:
        self.backend, self.cache, self.clock, self.later = backend, cache, clock, later
        self.health = health
        self.plans: dict[str, Plan] = {}
        self._rollouts: dict[str, tuple[tuple[int, int], Plan]] = {}
        self.shadow_bytes = 0  # in flight

    def change(self, changed: Iterable[Application], gone: Iterable[str]) -> None:
        for application in changed:
            before = self.plans.get(application.name)
            if before is None or before.application != application:
                self.plans[application.name] = Plan(application, before)
        for name in gone:
            self.plans.pop(name, None)

    def rollout(self, model: str) -> Plan | None:
        route = self.backend.routes.get(model)
        if route is None or route.rollout is None:
            self._rollouts.pop(model, None)
            return None
        split, plan = self._rollouts.get(model, ((0, 0), None))
        if plan is None or split != route.rollout:
            plan = Plan(trial_of(model, *route.rollout), plan if split[0] == route.rollout[0] else None)
            self._rollouts[model] = route.rollout, plan
        plan.pairs = (plan.pairs or Pairs(route.rollout[0])) if route.has_rule else None
        return plan

    def route(self, model: str, version: int) -> ModelRoute | None:
        route = self.backend.routes.get(model)
        return route.of(version) if route is not None else None

    def versions(self, model: str, version: int) -> list[ModelRoute]:
        """The routes that a request to this variant may take."""
        route = self.route(model, version)
        trial = route.of(route.rollout[0]) if route is not None and route.rollout and not version else None
        return [one for one in (route, trial) if one is not None]

    def next_version(self, rollout: Plan, can_serve: Callable[[Signature], bool], conversation: bytes = b"") -> int:
        """The canary if it is its turn and it can serve; else 0, for the version that serves."""
        variant = rollout.next_of(rollout.stages[0].serving, conversation).variant
        route = self.route(variant.model, variant.version)
        signature = route.signature if route is not None and route.state == "deployed" else None
        if signature is None or can_serve(signature):
            return 0 if signature is None else variant.version
        if variant.version and rollout.pairs is not None:
            rollout.pairs.unfit += 1
        return 0

    def record(self, rollout: Plan, version: int, seconds: float | None) -> None:
        """Count a request for which `next_version` has chosen. `seconds`: None if it has failed."""
        serving = rollout.stages[0].serving
        stats = next((one for one in serving if one.variant.version == version), serving[0]).stats
        for one in (stats, rollout.stats):
            one.answered += seconds is not None
            one.failed += seconds is None
        stats.seconds += seconds or 0.0

    def submit(self, request: InferenceRequest, plan: Plan, max_age_s: int = 0) -> Run:
        """The request ends with an ApplicationResponse. `max_age_s`: the client's limit on the age
        of cached outputs, which applies if it exceeds the application's."""
        run = Run(self, plan, request, max(max_age_s, plan.application.cache_s))
        run.begin()
        return run


class Run:
    """One request as it passes through the stages."""

    __slots__ = (
        *("_requests", "_input", "_pending", "_max_age_s", "note", "_parent", "_rows", "_shadows", "_stage"),
        *("_timer", "_variants", "_kept", "_contributions", "applications", "has_fault", "plan"),
    )

    def __init__(self, applications: Applications, plan: Plan, parent: InferenceRequest, max_age_s: int) -> None:
        assert not isinstance(parent.content, Relayed), "a relayed request has been through its application"
        self.applications, self.plan, self._parent, self._max_age_s = applications, plan, parent, max_age_s
        self._input: Body | PackedRows = parent.content  # the input of the last stage that is not a "choose"
        self._stage = self._pending = self._rows = 0  # stages begun; requests in flight; rows
        self._requests: list[_StageRequest] = []
        self._shadows: list[Shadow] = []
        self._variants: list[str] = []
        self._kept: list[tuple[str, Outputs, bool]] = []  # until the request has its id
        self._contributions = False  # whether the last stage adds them
        self.note = ""
        self.has_fault = False  # a model has failed, which is not the caller's fault
        self._timer: Timer | None = None

    def begin(self) -> None:
        plan = self.plan
        if not plan.stages and self._parent.is_background:
            self._end(NotReady(f"application {plan.application.name} has no model"))
            return
        if not plan.stages:
            self._end_with_default("it has no model")
            return
        try:
            if plan.application.input_type and isinstance(self._input, Body):
                self._input = stage_rows.check_type(self._input, plan.application.input_type)
            if self._input.options and not plan.application.trial:
                self._take_contributions()
        except InvalidArgument as error:
            self._end(InvalidArgument(f"application {plan.application.name}: {error}"))
            return
        if plan.slo_s and not self._parent.is_background:
            self._timer = self.applications.later(plan.slo_s, self._on_slo_timeout)
        self._begin_stage(NO_OUTPUTS)

    def cancel(self) -> None:
        """The response is no longer wanted."""
        self._parent.finished = True
        if self._timer is not None:
            self._timer.cancel()
        requests, self._requests = self._requests, []
        for request in requests:
            if not request.finished:
                if self.plan.pairs is not None and not request.is_waking(self.applications.clock()):
                    self.plan.pairs.ended(request.version, None, is_mishap=True)
                request.cancel()

    def awaits(self, model: str) -> bool:
        """By the application as it is now, since a request may take minutes."""
        application = self.plan.application
        return (
            not application.trial
            and model in self.applications.plans.get(application.name, self.plan).application.awaited
        )

    def input_for(self, state: VariantState, source: Body | PackedRows) -> Body | PackedRows:
        """Each model of an application gets the parameters that it declares. In a rollout, each
        version gets all, as if it were called directly."""
        routes = self.applications.versions(state.variant.model, state.variant.version)
        if not self.plan.application.trial and source.options:
            source = select(source, declared_by(routes))
        if self._contributions and self._stage == len(self.plan.stages) and not state.variant.shadow:
            source = with_contributions(source)
        is_passed_on = self._stage < len(self.plan.stages) or self._parent.wants_blocks
        if is_passed_on and routes and self._parent.values and not state.variant.shadow:
            source = replace(source, options=options.with_typed(source.options))
        signature = routes[0].signature if routes else None
        if signature is None or not signature.parameters or not isinstance(source, Body):
            return source
        if options.decode(source.options).invocation:  # MLflow reads the body
            return source
        try:  # an earlier stage may have written some, or only this variant reads them from the body
            return attach(source, {}, None, envelopes.split(source.content, signature, declared_by(routes)))[0]
        except InvalidArgument, TooLarge:
            return source  # the model's process reports it

    # -- called by the stage requests --------------------------------------------------------------

    def on_done(self, request: _StageRequest, response: Outputs) -> None:
        if self._parent.finished:
            return
        self.note = join_notes(self.note, response.note)
        self._variants.append(f"{request.model}@{response.version}")
        self.keep(request, response, is_shadow=False)
        self._pending -= 1
        if not self._pending:
            self._end_stage(request, response)

    def _end_stage(self, request: _StageRequest, response: Outputs) -> None:
        """`request`: the last one to respond."""
        stage = self.plan.stages[self._stage - 1]
        if self._parent.finished:
            return
        if stage.mode in ensembles.MODES:
            if any(one.route is not None and one.route.signature_pending for one in self._requests):
                self.applications.later(SIGNATURE_POLL_S, lambda: self._end_stage(request, response))
                return
            # The response names its columns by the first member's classes.
            self._variants[-len(self._requests) :] = [f"{one.model}@{one.served}" for one in self._requests]
            response = Outputs(self._requests[-1].served)
        try:
            outputs = self._stage_outputs(stage, response)
        except IdunnoError as error:
            self._end(self._stage_error(error, request if stage.mode == "split" else None))
            return
        if stage.shadows or self.plan.application.trial:
            self._plan_shadows(stage, request, response)
        self._rows = len(outputs.values)
        if self._stage < len(self.plan.stages):
            self._begin_stage(outputs)
        else:
            answer = response.version, outputs.values, response.tensors, self.note
            self._end(ApplicationResponse(*answer, blocks=outputs.blocks, variants=tuple(self._variants)))

    def keep(self, request: _StageRequest, outputs: Outputs, *, is_shadow: bool) -> None:
        route = self.applications.backend.routes.get(request.model)
        if self.plan.application.trial or route is None or not route.is_tracked:
            return
        if request.indices:
            by_row = dict(zip(request.indices, outputs.values, strict=False))
            outputs = Outputs(outputs.version, tuple(by_row.get(row, OTHER_ROW) for row in range(self._rows)))
        if self._parent.finished:
            self._parent.keep(request.model, outputs, is_shadow)
        else:
            self._kept.append((request.model, outputs, is_shadow))

    def on_failed(self, request: _StageRequest, error: IdunnoError) -> None:
        if self._parent.finished:
            return
        has_given_up = isinstance(error, DeadlineExceeded) and request.is_waking(self.applications.clock())
        if self.plan.pairs is not None and not has_given_up:
            if isinstance(error, (*INVALID_ERRORS, ModelFailed)) and not request.failed_attempts:
                self._plan_shadows(self.plan.stages[0], request, None)
            else:  # a replay could crash the other version too, or add to an overload
                self.plan.pairs.ended(request.version, None, is_mishap=True)
        is_away = isinstance(error, UNAVAILABLE_ERRORS) and not isinstance(error, Stopping)
        if self.plan.default and is_away and not self._parent.is_background:
            self._end_with_default(str(self._stage_error(error, request)), is_late=isinstance(error, DeadlineExceeded))
        else:
            self._end(self._stage_error(error, request))

    # -- inside ------------------------------------------------------------------------------------

    def _take_contributions(self) -> None:
        """Raises InvalidArgument."""
        variants, last = self.plan.application.variants(), self.plan.stages[-1]
        routes = (route for one in variants for route in self.applications.versions(one.model, one.version))
        self._input, self._contributions = take_contributions(self._input, routes)
        if self._contributions:
            check_stage_contributions(last.mode, last.output)

    def _begin_stage(self, before: Outputs) -> None:
        """Call the models of the next stage. `before`: the outputs of the previous one."""
        stage = self.plan.stages[self._stage]
        self._stage += 1
        if stage.mode == "choose":
            try:
                requests = self._choose_requests(stage, before)
            except IdunnoError as error:
                self._end(self._stage_error(error, None))
                return
        else:
            if self._stage > 1:
                self._input = typed_outputs.as_input(before, self._input.options)
            state = stage.serving
            if stage.mode == "split" and len(state) > 1:
                state = [self._next_ready(state)]
            requests = [_StageRequest(self, one, self._input, self._parent) for one in state]
        self._requests, self._pending = requests, len(requests)
        if not self._rows and isinstance(requests[0].content, PackedRows):
            self._rows = requests[0].content.rows
        for request in requests:
            if not self._parent.finished:
                request.submit(self._max_age_s)

    def _next_ready(self, variants: Sequence[VariantState]) -> VariantState:
        chosen = self.plan.next_of(variants)
        if self._is_ready(chosen) or not (
            ready := [one for one in variants if one is not chosen and self._is_ready(one)]
        ):
            return chosen
        chosen.stats.skipped += 1
        return max(ready, key=lambda one: one.credit)

    def _is_ready(self, state: VariantState) -> bool:
        route = self.applications.route(state.variant.model, state.variant.version)
        if route is None or route.state != "deployed" or self.awaits(state.variant.model):
            return False
        fits = isinstance(self._input, Body) or self._input.digest == route.digest
        if not fits and state.variant.version and self.plan.pairs is not None:
            self.plan.pairs.unfit += 1
        return fits

    def _choose_requests(self, stage: StageState, before: Outputs) -> list[_StageRequest]:
        """A request for each model that some rows select. Raises IdunnoError."""
        by_output = {one.variant.when: one for one in stage.serving}
        indices: dict[VariantState, list[int]] = {}
        for index, value in enumerate(as_list(typed_outputs.decode(before, only_nulls=True))):
            indices.setdefault(by_output[choice(choice_key(value), by_output)], []).append(index)
        inputs = [self._input] if len(indices) == 1 else stage_rows.divided(self._input, list(indices.values()))
        routes = zip(indices.items(), inputs, strict=True)
        return [_StageRequest(self, one, source, self._parent, at) for (one, at), source in routes]

    def _stage_outputs(self, stage: StageState, last: Outputs) -> Outputs:
        """The stage's outputs, once all its models have responded. Raises IdunnoError."""
        for request in self._requests if self._stage > 1 else ():
            sent = len(request.indices) or self._rows
            if len(request.outputs.values) != sent:
                raise ModelFailed(f"{request.model} read {sent} rows as {len(request.outputs.values)}")
        if len(self._requests) == 1 and not stage.output and not calls_all(stage.mode):
            return last
        responses = [request.outputs for request in self._requests]
        if calls_all(stage.mode):
            return typed_outputs.encode(self._combined(stage, responses), responses)
        routes = [request.indices for request in self._requests]
        rows = stage_rows.merged(responses, routes) if len(routes) > 1 else typed_outputs.decode(last)
        return typed_outputs.encode(combine(stage.mode, (), [rows], stage.output), responses)

    def _combined(self, stage: StageState, responses: Sequence[Outputs]) -> Values:
        """The join, vote or mean of the responses. Raises IdunnoError."""
        is_ensemble = stage.mode != "join"
        if is_ensemble and sum(sum(map(len, one.values)) for one in responses) > ENSEMBLE_BYTES_MAX:
            raise TooLarge(f"its models return more than {ENSEMBLE_BYTES_MAX >> 20} MiB: send fewer rows, or run a job")
        members = [
            ensembles.Member.of(str(request.state.variant), weight, request.route.signature if request.route else None)
            for request, weight in zip(self._requests, stage.weights, strict=True)
        ]
        outputs = [typed_outputs.decode(response, only_nulls=is_ensemble) for response in responses]
        return combine(stage.mode, members, outputs, stage.output)

    def _plan_shadows(self, stage: StageState, request: _StageRequest, response: Outputs | None) -> None:
        """`response`: None if the request has failed."""
        replays, serving = [(one, one.stats) for one in stage.shadows], request.state
        if self.plan.application.trial and serving is not stage.serving[0]:
            replays.append((stage.serving[0], serving.stats))  # the version that the canary replaces
        first, is_cached = None, response is not None and request.trip is None
        if self.plan.pairs is not None and not is_cached:
            first = FirstOutcome(self.plan.pairs, request.version, None if response is None else request.seconds)
            if not request.version:
                first.alone()
        if response is not None and replays and not isinstance(request.content, Relayed):
            response = predictions_in(response, request.content.options)
        for state, stats in replays:
            if response is None:  # a bad request must not count as a failure of the shadow
                stats = VariantStats(stats.stage, stats.model, stats.version)
            if self._is_ready(state):
                source = self.input_for(state, self._input)
                is_copy = self.plan.application.trial and state in stage.shadows and response is not None
                copied = self._parent if is_copy else None
                self._shadows.append(
                    Shadow(self.applications, state, source, response, stage.output, stats, copied, first)
                )
            else:
                stats.skipped += 1

    def _stage_error(self, error: IdunnoError, request: _StageRequest | None) -> IdunnoError:
        application, cause = self.plan.application, error.cause._replace(row=-1, reason="")  # the row is a stage's
        if application.trial:
            if request is None or not request.version:
                return error
            return from_code(error.code, f"canary version {request.version}: {error}", cause)
        model = f" ({request.state.variant})" if request is not None else ""
        if request is not None and error.bad_row and error.bad_row[0] < len(request.indices) < self._rows:
            row, reason = error.bad_row
            error = error.of_row(request.indices[row], reason)  # the model has got only these rows
        text = f"stage {self._stage}{model} of application {application.name}: {error}"
        stages = self.plan.stages[1 : self._stage]
        if isinstance(error, (InvalidArgument, DecodeError)) and any(stage.mode != "choose" for stage in stages):
            return ModelFailed(text)  # the rejected input is not the client's
        return from_code(error.code, text, cause)

    def _on_slo_timeout(self) -> None:
        self._timer, plan = None, self.plan
        waiting = [request for request in self._requests if not request.finished]
        blamed = waiting or self._requests  # an ensemble may wait only for a signature
        if self._max_age_s and plan.late_requests < LATE_MAX:
            self._requests = []
            for request in waiting:
                request.is_late, plan.late_requests = True, plan.late_requests + 1
        error = DeadlineExceeded(f"{SLO_MISSED} {plan.application.latency_ms:g} ms")
        if blamed:
            self.on_failed(blamed[0], error)

    def _end_with_default(self, why: str, *, is_late: bool = False) -> None:
        content = self._parent.content
        rows = self._rows or (stage_rows.estimate_rows(content) if isinstance(content, Body) else 1)
        self.plan.stats.defaults += 1
        values = (self.plan.default,) * rows
        self._end(ApplicationResponse(0, values, variants=tuple(self._variants), default=why, is_late=is_late))

    def _end(self, outcome: ApplicationResponse | IdunnoError) -> None:
        self.cancel()
        if isinstance(outcome, ApplicationResponse):
            self.plan.stats.answered += 1
            self._parent.done(outcome)
            for kept in self._kept:
                self._parent.keep(*kept)
        else:
            self.plan.stats.failed += 1
            self._parent.failed(outcome)
        for shadow in self._shadows:
            if not self.awaits(shadow.model):
                shadow.submit()


class _StageRequest(InferenceRequest):
    """A stage's request to one of its models. `indices`: its rows' indices in a "choose"."""

    __slots__ = (
        *("_began", "_parent", "_rollout", "_run", "_source", "indices", "is_late", "outputs", "seconds"),
        *("_routes", "served", "state"),
    )

    def __init__(
        self,
        run: Run,
        state: VariantState,
        source: Body | PackedRows,
        parent: InferenceRequest,
        indices: Sequence[int] = (),
    ) -> None:
        variant, source = state.variant, run.input_for(state, source)
        super().__init__(
            variant.model,
            state.packed(source, run.applications.route(variant.model, variant.version)),
            client=parent.client,
            deadline=parent.deadline,
            version=variant.version,
            values=parent.values,
        )
        self._run, self._source, self._parent, self.state, self.indices = run, source, parent, state, indices
        self._began, self.seconds, self.is_late = run.applications.clock(), 0.0, False
        self.has_own_deadline, self.postponed_until = parent.has_own_deadline, self._began
        self._rollout: Run | None = None
        self.outputs = NO_OUTPUTS
        self.served = 0  # the version that has responded
        self._routes = run.applications.backend.routes.get(variant.model)

    @property
    def route(self) -> ModelRoute | None:
        """Of the version that has responded, which may have been replaced meanwhile."""
        route = self._run.applications.route(self.model, self.served)
        if route is None and self._routes is not None and (before := self._routes.of(self.served)) is not None:
            return None if before.signature_pending else before
        return route

    def shadowed(self, outputs: Outputs) -> None:
        self._run.keep(self, outputs, is_shadow=True)

    @property
    def can_read_logs(self) -> bool:  # type: ignore[override]
        return self._parent.can_read_logs

    def submit(self, max_age_s: int) -> None:
        applications = self._run.applications
        if self._run.awaits(self.model) and applications.route(self.model, 0) is not None:
            self.finished = True
            self.failed(
                NotFound(f"{self.model} was undeployed, and another user has taken the name: see `idunno status`")
            )
            return
        rollout = None if self.version or self._run.plan.application.trial else applications.rollout(self.model)
        route = applications.route(self.model, self.version) if max_age_s else None
        if rollout is not None:
            self.content = self._source  # each version has its own signature
            self._rollout = applications.submit(self, rollout, max_age_s)
        elif route is not None and not route.is_unloaded:
            applications.cache.submit(self, route.version, max_age_s)
        else:
            applications.backend.submit(self)

    def cancel(self) -> None:
        if self._rollout is not None:
            self._rollout.cancel()
        else:
            self._run.applications.cache.cancel(self)
            self._run.applications.health.abandoned(self, self._run.applications.clock() - self._began)

    def on_postponed(self, since: float, until: float) -> None:
        self._began += until - since
        self._parent.postpone(since, until)

    def done(self, response: Outputs) -> None:
        stats, self.seconds = self.state.stats, self._run.applications.clock() - self._began
        stats.answered += 1
        stats.seconds += self.seconds
        self.served = response.version
        if type(response) is not ApplicationResponse:  # else the rollout's own request has counted
            self._run.applications.health.succeeded(self, response.version, self.seconds)
        self.outputs, self._parent.trip = response, self.trip
        self._run.plan.late_requests -= self.is_late
        self._run.on_done(self, response)

    def failed(self, error: IdunnoError) -> None:
        run = self._run
        is_gone = isinstance(error, NotFound) and run.applications.route(self.model, self.version) is None
        is_abandoned = is_gone and run.plan.application.trial and self.version  # the canary was rolled back
        if is_abandoned:
            self.version = 0
        was_packed = isinstance(self.content, PackedRows) and self.content is not self._source
        if is_abandoned or (isinstance(error, Conflict) and was_packed):  # another version serves
            self.content = typed_outputs.for_model(self._source, run.applications.route(self.model, self.version))
            self.finished = False
            self.submit(0)
            return
        self.state.stats.failed += 1
        if self._rollout is None:
            run.has_fault = run.applications.health.failed(self, error, run.applications.clock() - self._began)
        else:
            run.has_fault = self._rollout.has_fault
        self._run.plan.late_requests -= self.is_late
        self._run.on_failed(self, error)
