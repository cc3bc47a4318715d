# Takes a request through the stages of an application.
#
# Rule 1: a stage asks its models as any client does. So batches, other nodes, and second tries are
#         those of the models.
# Rule 2: a shadow is asked when the answer has left. If too many are under way, it is not asked.
# Rule 3: a variant that is not ready is passed by, as long as another one of its stage is.
# Rule 4: the default stands for models that are late or away. A request that a model refuses or
#         fails on is an error, which names the stage.
# Rule 5: a trial is a plan, too. It takes the requests for its model that name no version, also
#         those of applications.
from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from typing import Final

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
    Unavailable,
    from_code,
)
from idunno.gateway.applications.core import stage_rows
from idunno.gateway.applications.core.plans import Plan, PlannedStage, PlannedVariant, next_of
from idunno.gateway.inference.core.cache import Cache
from idunno.gateway.inference.core.request import (
    Backend,
    Body,
    InferenceRequest,
    ModelRoute,
    Outputs,
    PackedRows,
    Relayed,
    deadline_s,
)
from idunno.gateway.inference.core.stream import Timer
from idunno.scheduler.api.applications import Application, VariantStats, trial_of

SHADOWS_MAX: Final = 256
"""Under way for one variant."""
BEHIND_S: Final = 1.0
"""A shadow that owes an answer for so long gets no more requests, because others may need its
model."""
SHADOW_BYTES_MAX: Final = 64 * 1024 * 1024
LATE_MAX: Final = 8
"""Questions of one application that go on after its bound, so that the cache has their answers."""
LATE: Final = "no answer came within the bound of"
AWAY: Final = (DeadlineExceeded, NotFound, NotReady, Unavailable, Exhausted)


class ApplicationResponse(Outputs, frozen=True):
    """The answer of an application. Its version is that of the last model that was asked."""

    variants: tuple[str, ...] = ()
    """Which models have answered, each as NAME@VERSION."""
    default: str = ""
    """Why the values are the default. "": they are not."""
    is_late: bool = False
    job: str = ""
    """Of a durable request."""
    number: int = 0
    """Of a durable request: how many came before it."""


class Applications:
    """All applications and trials. `later` calls back after so many seconds."""

    def __init__(
        self,
        predictions: Backend,
        cache: Cache,
        clock: Callable[[], float],
        later: Callable[[float, Callable[[], None]], Timer],
    ) -> None:
        self.predictions, self.cache, self.clock, self.later = predictions, cache, clock, later
        self.plans: dict[str, Plan] = {}
        self._trials: dict[str, tuple[tuple[int, int], Plan]] = {}
        self.shadow_bytes = 0  # under way

    def change(self, changed: Iterable[Application], gone: Iterable[str]) -> None:
        for application in changed:
            before = self.plans.get(application.name)
            if before is None or before.application != application:
                self.plans[application.name] = Plan(application, before)
        for name in gone:
            self.plans.pop(name, None)

    def trial(self, model: str) -> Plan | None:
        route = self.predictions.routes.get(model)
        if route is None or route.trial is None:
            self._trials.pop(model, None)
            return None
        tried, plan = self._trials.get(model, ((0, 0), None))
        if plan is None or tried != route.trial:
            plan = Plan(trial_of(model, *route.trial), plan if tried[0] == route.trial[0] else None)
            self._trials[model] = route.trial, plan
        return plan

    def route(self, model: str, version: int) -> ModelRoute | None:
        route = self.predictions.routes.get(model)
        return route.of(version) if route is not None else None

    def next_version(self, rollout: Plan) -> int:
        """The version whose turn it is in a canary rollout; 0: the one that serves."""
        variant = next_of(rollout.stages[0].answering).variant
        route = self.route(variant.model, variant.version)
        return variant.version if route is not None and route.state == "deployed" else 0

    def submit(self, prediction: InferenceRequest, plan: Plan, max_age_s: int = 0) -> Run:
        """The prediction ends with an Answer. `max_age_s`: of answers from the cache, if the client
        takes older ones than the application does."""
        run = Run(self, plan, prediction, max(max_age_s, plan.application.cache_s))
        run.begin()
        return run


class Run:
    """One request on its way through the stages."""

    __slots__ = (
        *("_asked", "_input", "_left", "_max_age_s", "_note", "_outer", "_rows", "_shadows", "_stage"),
        *("_timer", "_variants", "applications", "plan"),
    )

    def __init__(self, applications: Applications, plan: Plan, outer: InferenceRequest, max_age_s: int) -> None:
        assert not isinstance(outer.content, Relayed), "what other nodes ask has been through its application"
        self.applications, self.plan, self._outer, self._max_age_s = applications, plan, outer, max_age_s
        self._input: Body | PackedRows = outer.content  # of the last stage that was not chosen
        self._stage = self._left = self._rows = 0  # the stages that have begun; their open questions
        self._asked: list[_Question] = []
        self._shadows: list[_Shadow] = []
        self._variants: list[str] = []
        self._note = ""
        self._timer: Timer | None = None

    def begin(self) -> None:
        plan = self.plan
        if not plan.stages:
            self._end_with_default("it has no model")
            return
        try:
            if plan.application.input_type and isinstance(self._input, Body):
                self._input = stage_rows.typed(self._input, plan.application.input_type)
        except InvalidArgument as error:
            self._end(InvalidArgument(f"application {plan.application.name}: {error}"))
            return
        if plan.bound_s:
            self._timer = self.applications.later(plan.bound_s, self._is_late)
        self._begin_stage(())

    def cancel(self) -> None:
        """Nobody waits for an answer any more."""
        self._outer.over = True
        if self._timer is not None:
            self._timer.cancel()
        asked, self._asked = self._asked, []
        for question in asked:
            if not question.over:
                question.cancel()

    # -- what the questions tell -------------------------------------------------------------------

    def answered(self, question: _Question, answer: Outputs) -> None:
        if self._outer.over:
            return
        self._note = self._note or answer.note
        self._variants.append(f"{question.model}@{answer.version}")
        self._left -= 1
        if self._left:
            return
        stage = self.plan.stages[self._stage - 1]
        try:
            values = self._values(stage, answer)
        except IdunnoError as error:
            self._end(self._in_stage(error, question if stage.mode == "split" else None))
            return
        if stage.shadows or self.plan.application.trial:
            self._plan_shadows(stage, question.planned, answer)
        self._rows = len(values)
        if self._stage < len(self.plan.stages):
            self._begin_stage(values)
        else:
            self._end(
                ApplicationResponse(answer.version, tuple(values), answer.tensors, self._note, tuple(self._variants))
            )

    def failed(self, question: _Question, error: IdunnoError) -> None:
        if self._outer.over:
            return
        if self.plan.default and isinstance(error, AWAY):
            self._end_with_default(str(self._in_stage(error, question)), is_late=isinstance(error, DeadlineExceeded))
        else:
            self._end(self._in_stage(error, question))

    # -- inside ------------------------------------------------------------------------------------

    def _begin_stage(self, values: Sequence[bytes]) -> None:
        """`values`: the answers of the stage before."""
        stage = self.plan.stages[self._stage]
        self._stage += 1
        if stage.mode == "choose":
            try:
                asked = self._chosen(stage, values)
            except IdunnoError as error:
                self._end(self._in_stage(error, None))
                return
        else:
            if self._stage > 1:
                self._input = stage_rows.as_input(values)
            planned = stage.answering
            if stage.mode == "split" and len(planned) > 1:
                planned = [self._next_ready(planned)]
            asked = [_Question(self, one, self._input, self._outer) for one in planned]
        self._asked, self._left = asked, len(asked)
        if not self._rows and isinstance(asked[0].content, PackedRows):
            self._rows = asked[0].content.rows
        for question in asked:
            if not self._outer.over:
                question.submit(self._max_age_s)

    def _next_ready(self, variants: Sequence[PlannedVariant]) -> PlannedVariant:
        chosen = next_of(variants)
        if self._is_ready(chosen) or not (ready := [one for one in variants if self._is_ready(one)]):
            return chosen
        chosen.figures.skipped += 1
        return max(ready, key=lambda one: one.credit)

    def _is_ready(self, planned: PlannedVariant) -> bool:
        route = self.applications.route(planned.variant.model, planned.variant.version)
        if route is None or route.state != "deployed":
            return False
        return isinstance(self._input, Body) or self._input.digest == route.digest

    def _chosen(self, stage: PlannedStage, values: Sequence[bytes]) -> list[_Question]:
        """Raises ModelFailed, InvalidArgument."""
        by_answer = {one.variant.when: one for one in stage.answering}
        places: dict[PlannedVariant, list[int]] = {}
        for place, value in enumerate(values):
            places.setdefault(by_answer[stage_rows.choice(value, by_answer)], []).append(place)
        if len(places) == 1:
            return [_Question(self, one, self._input, self._outer, at) for one, at in places.items()]
        rows = stage_rows.rows_of(self._input) if isinstance(self._input, Body) else None
        if not places or rows is None or len(rows) != len(values):
            raise InvalidArgument(
                "the rows go to different models: send them as a JSON list or JSON lines, or each alone"
            )
        return [
            _Question(self, one, stage_rows.as_input([rows[place] for place in at]), self._outer, at)
            for one, at in places.items()
        ]

    def _values(self, stage: PlannedStage, last: Outputs) -> Sequence[bytes]:
        """What the stage answers, now that all its models have. Raises ModelFailed."""
        for question in self._asked if self._stage > 1 else ():
            sent = len(question.places) or self._rows
            if len(question.answers) != sent:
                raise ModelFailed(f"{question.model} has read {sent} rows as {len(question.answers)}")
        values: Sequence[bytes] = last.values
        if stage.mode == "choose":
            placed = sorted(pair for one in self._asked for pair in zip(one.places, one.answers, strict=True))
            values = [value for _, value in placed]
        if stage.mode != "join":
            return stage_rows.part_of(values, stage.output) if stage.output else values
        answers = {str(one.planned.variant): one.answers for one in self._asked}
        if stage.output:
            answers = {name: stage_rows.part_of(rows, stage.output) for name, rows in answers.items()}
        return stage_rows.joined(answers)

    def _plan_shadows(self, stage: PlannedStage, answering: PlannedVariant, answer: Outputs) -> None:
        pairs = [(one, one.figures) for one in stage.shadows]
        if self.plan.application.trial and answering is not stage.answering[0]:
            pairs.append((stage.answering[0], answering.figures))  # what would have answered without the canary
        for planned, figures in pairs:
            if self._is_ready(planned):
                self._shadows.append(_Shadow(self.applications, planned, self._input, answer, stage.output, figures))
            else:
                figures.skipped += 1

    def _in_stage(self, error: IdunnoError, question: _Question | None) -> IdunnoError:
        application = self.plan.application
        if application.trial:
            if question is None or not question.version:
                return error
            return from_code(error.code, f"version {question.version}, which is on trial: {error}")
        model = f" ({question.planned.variant})" if question is not None else ""
        cause = str(error)
        if question is not None and 0 < len(question.places) < self._rows:
            cause = _renumbered(cause, question.places)
        text = f"stage {self._stage}{model} of application {application.name}: {cause}"
        stages = self.plan.stages[1 : self._stage]
        if isinstance(error, (InvalidArgument, DecodeError)) and any(stage.mode != "choose" for stage in stages):
            return ModelFailed(text)  # what it refuses is not what the client has sent
        return from_code(error.code, text)

    def _is_late(self) -> None:
        self._timer, plan = None, self.plan
        waiting = [question for question in self._asked if not question.over]
        if self._max_age_s and plan.late < LATE_MAX:
            self._asked = []
            for question in waiting:
                question.is_late, plan.late = True, plan.late + 1
        error = DeadlineExceeded(f"{LATE} {plan.application.latency_ms:g} ms")
        if waiting:
            self.failed(waiting[0], error)

    def _end_with_default(self, why: str, *, is_late: bool = False) -> None:
        content = self._outer.content
        rows = self._rows or (stage_rows.likely_rows(content) if isinstance(content, Body) else 1)
        self.plan.figures.defaults += 1
        self._end(ApplicationResponse(0, (self.plan.default,) * rows, (), "", tuple(self._variants), why, is_late))

    def _end(self, outcome: ApplicationResponse | IdunnoError) -> None:
        self.cancel()
        if isinstance(outcome, ApplicationResponse):
            self.plan.figures.answered += 1
            self._outer.done(outcome)
        else:
            self.plan.figures.failed += 1
            self._outer.failed(outcome)
        for shadow in self._shadows:
            shadow.submit()


def _renumbered(cause: str, places: Sequence[int]) -> str:
    """A model that got only the rows at `places` has counted them from 0."""
    found = re.match(r"row (\d{1,9}): ", cause)
    if found is None or int(found[1]) >= len(places):
        return cause
    return f"row {places[int(found[1])]}: {cause[found.end() :]}"


class _Question(InferenceRequest):
    """What a stage asks one of its models. `places`: of its rows, if the stage was chosen."""

    __slots__ = ("_began", "_given", "_outer", "_run", "_trial", "answers", "is_late", "places", "planned")

    def __init__(
        self,
        run: Run,
        planned: PlannedVariant,
        given: Body | PackedRows,
        outer: InferenceRequest,
        places: Sequence[int] = (),
    ) -> None:
        variant = planned.variant
        super().__init__(
            variant.model,
            planned.packed(given, run.applications.route(variant.model, variant.version)),
            client=outer.client,
            deadline=outer.deadline,
            version=variant.version,
            values=outer.values,
        )
        self._run, self._given, self._outer, self.planned, self.places = run, given, outer, planned, places
        self._began, self.is_late = run.applications.clock(), False
        self._trial: Run | None = None
        self.answers: Sequence[bytes] = ()

    @property
    def sees_output(self) -> bool:  # type: ignore[override]
        return self._outer.sees_output

    def submit(self, max_age_s: int) -> None:
        applications = self._run.applications
        trial = None if self.version or self._run.plan.application.trial else applications.trial(self.model)
        route = applications.route(self.model, self.version) if max_age_s else None
        if trial is not None:
            self.content = self._given  # each version has its own contract
            self._trial = applications.submit(self, trial, max_age_s)
        elif route is not None and not route.is_unloaded:
            applications.cache.submit(self, route.version, max_age_s)
        else:
            applications.predictions.submit(self)

    def cancel(self) -> None:
        if self._trial is not None:
            self._trial.cancel()
        else:
            self._run.applications.cache.cancel(self)

    def done(self, answer: Outputs) -> None:
        figures = self.planned.figures
        figures.answered += 1
        figures.seconds += self._run.applications.clock() - self._began
        self.answers, self._outer.trip = answer.values, self.trip
        self._run.plan.late -= self.is_late
        self._run.answered(self, answer)

    def failed(self, error: IdunnoError) -> None:
        if isinstance(error, Conflict) and self.content is not self._given:  # another version serves by now
            self.content, self.over = self._given, False
            self.submit(0)
            return
        self.planned.figures.failed += 1
        self._run.plan.late -= self.is_late
        self._run.failed(self, error)


class _Shadow(InferenceRequest):
    """Asks a variant what another one has answered. Only `part` of the answers is compared, if
    the stage names one. `figures`: where the differences count."""

    __slots__ = ("_answer", "_applications", "_began", "_figures", "_given", "_part", "_planned")

    def __init__(
        self,
        applications: Applications,
        planned: PlannedVariant,
        given: Body | PackedRows,
        answer: Outputs,
        part: str,
        figures: VariantStats,
    ) -> None:
        variant, self._began = planned.variant, applications.clock()
        super().__init__(
            variant.model,
            given,
            client="shadows",
            deadline=self._began + deadline_s([applications.route(variant.model, variant.version)]),
            version=variant.version,
            values=not answer.tensors,
        )
        self._applications, self._planned, self._given = applications, planned, given
        self._answer, self._part, self._figures = answer, part, figures

    def submit(self) -> None:
        applications, owed = self._applications, self._planned.owed
        self._began = applications.clock()
        is_behind = bool(owed) and (len(owed) >= SHADOWS_MAX or self._began - owed[0] > BEHIND_S)
        if is_behind or applications.shadow_bytes + self._size() > SHADOW_BYTES_MAX:
            self._figures.skipped += 1
            return
        owed.append(self._began)
        applications.shadow_bytes += self._size()
        self.content = self._planned.packed(self._given, applications.route(self.model, self.version))
        applications.predictions.submit(self)

    def done(self, answer: Outputs) -> None:
        self._ended()
        figures = self._figures
        if figures.shadow:
            figures.answered += 1
            figures.seconds += self._applications.clock() - self._began
        found = stage_rows.differences(self._answer, answer, self._part)
        figures.compared += len(found)
        figures.different += found.count("different")
        figures.deviating += found.count("deviating")

    def failed(self, error: IdunnoError) -> None:
        self._ended()
        if self._figures.shadow:
            self._figures.failed += 1
        else:
            self._figures.skipped += 1

    def _ended(self) -> None:
        self._planned.owed.popleft()
        self._applications.shadow_bytes -= self._size()

    def _size(self) -> int:
        given, answer = self._given, self._answer
        parts = (given.content,) if isinstance(given, Body) else given.inputs
        return sum(map(len, (*parts, *answer.values, *(tensor.data for tensor in answer.tensors))))
