# The inference service: the only way to get a prediction. HTTP, gRPC and the node's RPCs each
# subclass ClientRequest and call `InferenceService.submit`, which knows no transport.
#
# Rule 1: the service decides between application, rollout, call, cache and circuit breaker, and
#         records the statistics. The backend (dispatcher.py) queues, routes and retries.
# Rule 2: a request that was packed for a version which has since been replaced is packed again.
# Rule 3: streams and other calls (core/calls.py) bypass the cache and shadows.
from __future__ import annotations

import asyncio
import logging
import random
import time
from collections import Counter, deque
from collections.abc import Callable, Hashable, Iterable, Mapping
from functools import partial
from typing import Any, Final

import msgspec

from idunno.base.errors import CATCHING_UP, Conflict, IdunnoError, InvalidArgument, ModelFailed, NotFound, NotReady
from idunno.base.ids import APPLICATION_PREFIX
from idunno.features.accuracy.core.segments import Collector
from idunno.features.model_logs.core.failed_requests import UNMASKED_BYTES_MAX, FailedRequest, FailureReports
from idunno.formats.ensembles import CLASS_PARTS
from idunno.gateway.applications.core.contributions import predictions_in
from idunno.gateway.applications.core.plans import Plan
from idunno.gateway.applications.core.runs import INVALID_ERRORS, ApplicationResponse, Applications, Run
from idunno.gateway.inference.core.breaker import Breaker
from idunno.gateway.inference.core.cache import Cache
from idunno.gateway.inference.core.calls import Answered, Calls, OpenCall, Timer, check_api, serves
from idunno.gateway.inference.core.health import UNAVAILABLE, FailingVersion, ModelHealth, stuck_breaker
from idunno.gateway.inference.core.history import (
    ERROR_CHARACTERS_MAX,
    NO_TARGET,
    PATH_BYTES_MAX,
    Entry,
    History,
    Target,
)
from idunno.gateway.inference.core.packing import packer
from idunno.gateway.inference.core.request import (
    Backend,
    Body,
    InferenceRequest,
    ModelRoute,
    Outputs,
    PackedRows,
    PartialOutputs,
    RoundTrip,
    deadline_s,
    wakes_s,
)
from idunno.gateway.inference.core.route_table import RouteTable
from idunno.gateway.inference.core.stats import Counts, RequestStats
from idunno.gateway.inference.core.web_calls import AppLost
from idunno.ipc.inference import Step
from idunno.models.openai import PREDICT
from idunno.scheduler.api.applications import Application, Stage
from idunno.scheduler.api.calls import Streaming
from idunno.scheduler.state.printed_lines import without_lines

log = logging.getLogger("idunno.gateway")

PACKED_BYTES_MAX: Final = 100 * 1024
"""Larger bodies are parsed in the model's process. A megabyte of JSON would block all requests here
for 5 ms."""
CROWDING: Final = 8
"""After this many requests in a row that ran alone, no more bundles are opened."""


class ModelEndpoint:
    """A model or an application as clients address it, with what is derived once from its route.

    `plan`: of the application with this name, or of the model's rollout.
    """

    __slots__ = (
        *("breaker", "codecs", "crowding", "deadline_s", "last_trip", "name", "others", "packer", "plan", "route"),
        *("is_stepwise", "route_table", "stats", "unbundled_until", "wakes_s"),
    )

    def __init__(self, route: ModelRoute, stats: RequestStats, breaker: Breaker, plan: Plan | None = None) -> None:
        self.route, self.stats, self.breaker = route, stats, breaker
        self.name = msgspec.json.encode(route.model)
        self.plan, self.deadline_s, self.wakes_s = plan, deadline_s([route]), wakes_s([route])
        self.packer = packer(route) if plan is None else None  # each version has its own signature
        self.route_table = RouteTable()
        self.codecs = _Codecs(route)
        self.is_stepwise = route.is_stepwise
        self.others = {other.version: ModelEndpoint(other, stats, Breaker()) for other in route.others}
        # These decide whether requests are bundled (protocols/common/bundles.py).
        self.last_trip: RoundTrip | None = None
        self.crowding = 0  # positive: requests have shared a batch lately
        self.unbundled_until = 0.0

    @property
    def may_stream(self) -> bool:
        """Also true while the signature is unknown: then the model's process decides."""
        is_application = self.plan is not None and not self.plan.application.trial
        signatures = [route.signature for route in (self.route, *self.route.others)]
        return not is_application and any(one is None or one.streams for one in signatures)

    def with_stages(self, stages: list[Stage]) -> ModelEndpoint:
        """This application with other stages, for one request. It counts in the same statistics."""
        assert self.plan is not None
        plan = Plan(msgspec.structs.replace(self.plan.application, stages=stages))
        plan.stats = self.plan.stats
        return ModelEndpoint(self.route, self.stats, self.breaker, plan)

    def count_refusal(self, error: IdunnoError) -> None:
        """Count a request that is refused before it becomes a ClientRequest."""
        self.stats.add_failure(0.0, error.code, is_fault=error.http_status >= 500)

    def pack(self, body: bytes) -> PackedRows | None:
        """None: the body is not plain JSON rows of numbers."""
        return self.packer.pack(body) if self.packer is not None and len(body) <= PACKED_BYTES_MAX else None


class _Codecs(dict[Callable[[ModelRoute], Any], Any]):
    """`codecs[Reader]` is a protocol's `Reader(route)`, which is made on first use."""

    def __init__(self, route: ModelRoute) -> None:
        self._route = route

    def __missing__(self, make: Callable[[ModelRoute], Any]) -> Any:
        made = self[make] = make(self._route)
        return made


def _drop_stale(endpoints: dict[str, ModelEndpoint], current: Mapping[str, object]) -> None:
    """Only once there must be some, since this is called for each new endpoint of thousands."""
    if len(endpoints) > len(current):
        for name in endpoints.keys() - current.keys():
            del endpoints[name]


def _later(seconds: float, call: Callable[[], None]) -> Timer:
    return asyncio.get_running_loop().call_later(seconds, call)


class InferenceService:
    """`clock`: the loop's time."""

    def __init__(self, backend: Backend, clock: Callable[[], float], rng: random.Random | None = None) -> None:
        self.backend, self.clock, rng = backend, clock, rng or random.Random()
        self.cache = Cache(backend, clock)
        self.history = History(clock, time.time, rng.getrandbits(32))
        self.kept = Collector(self.history.prefix, _later)
        self.failures = FailureReports(_later)
        self.health = ModelHealth(backend, clock, self._on_recovered)
        self.applications = Applications(backend, self.cache, self.health, clock, _later)
        self.calls = Calls(backend, clock, _later, rng.getrandbits(62))
        backend.run_in_steps = self.calls.predict
        self.clashes: frozenset[tuple[str, str]] = frozenset()
        """Aliases that hide a name of another owner, each with that name (base/aliases.py)."""
        self.http_errors = Counter[int]()
        """Error responses at all addresses, by status. Many are sent before a model is known."""
        self._models: dict[str, ModelEndpoint] = {}
        self._applications: dict[str, ModelEndpoint] = {}

    def submit(self, request: ClientRequest, max_age_s: int = 0, streaming: Streaming = "no") -> None:
        """`max_age_s`: the oldest cached response that the client accepts. The outcome goes to the
        request, perhaps before this returns."""
        endpoint = request.endpoint
        try:
            if streaming != "no" and endpoint.may_stream:
                self.call(
                    request, PREDICT if endpoint.is_stepwise else "", "open" if streaming == "required" else "try"
                )
            elif streaming == "required":
                raise InvalidArgument(f"{request.model} does not stream: only a model with a `stream` generator does")
            elif endpoint.is_stepwise:
                self.call(request, PREDICT)
            elif endpoint.plan is not None and not request.version:
                run = self.applications.submit(request, endpoint.plan, max_age_s)
                request.operation = None if request.finished else run
            else:
                if not request.skips_breaker:
                    endpoint.breaker.check(request.model, request.started)
                if max_age_s and not endpoint.route.is_unloaded:
                    self.cache.submit(request, request.version or endpoint.route.version, max_age_s)
                else:
                    self.backend.submit(request)
        except IdunnoError as error:
            request.turn_away(error)

    def call(self, request: ClientRequest, api: str, step: Step | None = None) -> None:
        """Submit a request for this endpoint of the OpenAI API, which ends with an Answered.
        Without an endpoint, it is for the model's generator. `step`: if it wants a stream."""
        endpoint = request.endpoint
        try:
            if api:
                check_api(endpoint.route, api)
            rollout = None if request.version else endpoint.plan
            if rollout is None and not request.skips_breaker:
                endpoint.breaker.check(request.model, request.started)
            request.operation = call = self.calls.add(request, api, step)
            if rollout is not None:
                request.version = self.applications.next_version(rollout, partial(serves, api=api), call.prefixes.key)
                call.is_in_rollout = bool(request.version)
        except IdunnoError as error:
            request.turn_away(error)
        else:
            call.start()

    def resolve(self, name: str) -> ModelEndpoint:
        """The application with this name, or else the model. Raises NotFound."""
        plan = self.applications.plans.get(name)
        if plan is None:
            return self.endpoint(name)
        found = self._applications.get(name)
        if found is None or found.plan is not plan:
            route = ModelRoute(model=name, version=0, state="deployed", is_tracked=plan.application.tracked)
            stats = found.stats if found else RequestStats()
            found = self._applications[name] = ModelEndpoint(route, stats, Breaker(), plan)
            _drop_stale(self._applications, self.applications.plans)
        # Its models may have changed, although the plan has not.
        routes = [self.backend.routes.get(one.model) for one in plan.application.variants()]
        found.deadline_s, found.wakes_s = deadline_s(routes), wakes_s(routes)
        return found

    def route(self, model: str) -> ModelRoute:
        """Raises NotFound."""
        return self.endpoint(model).route

    def endpoint(self, model: str, version: int = 0) -> ModelEndpoint:
        """`version`: 0 for the serving version. Raises NotFound."""
        if version:
            serving = self.endpoint(model)
            found = serving if version == serving.route.version else serving.others.get(version)
            if found is None:
                raise NotFound(f"model {model} serves version {serving.route.version}, not {version}")
            return found
        route, old = self.backend.routes.get(model), self._models.get(model)
        if old is not None and old.route is route:
            return old
        if route is None:
            self._models.pop(model, None)
            self.check_caught_up()
            raise NotFound(f"there is no model {model[:80]!r}; see /models or `idunno models`")
        is_same = old is not None and old.route.version == route.version and old.route.state == route.state
        breaker = old.breaker if old is not None and is_same else Breaker()
        stats = RequestStats() if old is None else old.stats
        new = self._models[model] = ModelEndpoint(route, stats, breaker, self.applications.rollout(model))
        if old is not None:
            new.route_table = old.route_table
        _drop_stale(self._models, self.backend.routes)
        return new

    def forget(self, models: Iterable[str]) -> None:
        """Drop the statistics of undeployed models, which a later one of that name must not get."""
        for model in models:
            self._models.pop(model, None)

    def counts(self) -> list[Counts]:
        """The statistics of all models."""
        return [self._counts_of(model) for model in self.backend.routes]

    def failing(self) -> list[FailingVersion]:
        """The versions and routes that fail here. Call it every few seconds."""
        found = self.health.check()
        locked = [model for model, one in self._models.items() if one.breaker.is_open and model in self.backend.routes]
        for endpoint in map(self.endpoint, locked):
            if stuck := stuck_breaker(endpoint.route, endpoint.breaker, self.clock()):
                found.append(stuck)
        return found

    def all_counts(self) -> list[Counts]:
        """The statistics of all models, and of the applications that have had a request."""
        used = [(name, one) for name, one in self._applications.items() if name in self.applications.plans]
        return [*self.counts(), *(Counts(APPLICATION_PREFIX + name, 0, one.stats, 0, 0) for name, one in used)]

    def check_alias(self, alias: str, name: str) -> None:
        """Call this before `alias` gets a request that may be meant for `name`. Raises Conflict."""
        if (alias, name) in self.clashes:
            raise Conflict(
                f"this request may be meant for {alias} or for {name}, which have different owners: have one of them "
                "removed, or use the exact name at idunno's own address"
            )

    def check_caught_up(self) -> None:
        """Raises NotReady until the node has reported all models."""
        if not self.backend.is_caught_up:
            raise NotReady(CATCHING_UP)

    def _counts_of(self, model: str) -> Counts:
        endpoint = self.endpoint(model)
        routes = endpoint.route_table.rows(self.health.failing_routes(model))
        return Counts(model, endpoint.route.version, endpoint.stats, *self.backend.load(model), routes)

    def _on_recovered(self, model: str) -> None:
        self.backend.forget_poison(model)
        if model in self._models:
            self._models[model].breaker.record_success()


class ClientRequest(InferenceRequest):
    """A request of a client. Its transport implements `respond` and `refuse`, of which exactly one
    is called, and `send_chunk` if it can stream."""

    __slots__ = (
        "began",
        "caller",
        "endpoint",
        "has_streamed",
        "number",
        "operation",
        "service",
        "started",
        "traceparent",
    )

    skips_breaker = False
    trips_breaker = True
    has_routes = False

    def __init__(
        self,
        service: InferenceService,
        endpoint: ModelEndpoint,
        content: PackedRows | Body,
        client: Hashable,
        caller: str,
        began: float,
        traceparent: str,
        version: int = 0,
        values: bool = True,
    ) -> None:
        """`caller`: the user, or else the address. `began`: when the first byte arrived."""
        now = self.started = service.clock()
        self.service, self.endpoint = service, endpoint
        self.caller, self.began, self.traceparent = caller, began, traceparent
        self.number = 0  # in the history, which derives the request's id from it
        self.has_streamed = False
        self.operation: Run | OpenCall | None = None
        # Calling the base class would take a twentieth of a small request's time.
        self.model, self.content, self.version, self.values = endpoint.route.model, content, version, values
        self.client, self.deadline = client, now + endpoint.deadline_s
        self.failed_attempts, self.load_began, self.finished, self.trip = 0, 0.0, False, None
        self.has_own_deadline, self.wake_waited_s, self.postponed_until = False, 0.0, now

    # -- what a transport implements ---------------------------------------------------------------

    def respond(self, outputs: Outputs) -> None:
        """`outputs` is a Chunk without values if a stream is complete."""
        raise NotImplementedError

    def refuse(self, error: IdunnoError) -> None:
        raise NotImplementedError

    def send_chunk(self, value: bytes) -> bool:
        """Returns False to pause the stream until `resume`."""
        raise NotImplementedError

    def target(self) -> Target:
        return NO_TARGET

    def path_pattern(self) -> str:
        """A web app's path without the parts that vary, such as /users/*."""
        return ""

    def status_of(self, error: IdunnoError) -> int:
        """The status that the client gets."""
        return error.http_status

    def repack(self, endpoint: ModelEndpoint) -> PackedRows | Body | None:
        """The content for the version that has replaced the one it was packed for. None: the client
        must send it again. Raises IdunnoError."""
        content = self.content
        return content if isinstance(content, PackedRows) and content.digest == endpoint.route.digest else None

    # -- what a transport calls --------------------------------------------------------------------

    def resume(self) -> None:
        if isinstance(self.operation, OpenCall):
            self.operation.resume()

    def cancel(self) -> None:
        """The client has gone."""
        if not self.has_streamed and not self.finished:  # a client may stop a stream that works
            self._report_failure(self.version, 499, "the client left before the response")
            self._pair(None)
            if not isinstance(self.operation, Run):
                self.service.health.abandoned(self, self.service.clock() - self.started)
        operation, self.operation = self.operation, None
        if operation is None:
            self.service.cache.cancel(self)
        else:
            operation.cancel()

    # -- what the service calls --------------------------------------------------------------------

    def on_postponed(self, since: float, until: float) -> None:
        self.started += until - since

    def chunk(self, value: bytes) -> bool:
        if not self.has_streamed:
            self.has_streamed = True
            self.number = self.number or self.service.history.next_number()
            self.endpoint.breaker.record_success()
            if type(self.operation) is OpenCall:
                self.endpoint.stats.add_first_token(self.service.clock() - self.started)
        return self.send_chunk(value)

    def done(self, outputs: Outputs) -> None:
        if (operation := self.operation) is not None:
            self._pair(self.service.clock() - self.started)
        service, endpoint, content, self.operation = self.service, self.endpoint, self.content, None
        history, now = service.history, service.clock()
        order = history.number = history.number + 1
        self.number = self.number or order  # a stream got its number at its start
        rows = len(outputs.values) or (content.rows if type(content) is PackedRows else outputs.rows or 1)
        endpoint.stats.add(rows, self.started, now, self.trip)
        if type(outputs) is Answered:
            endpoint.stats.prompt_tokens += outputs.ending.prompt_tokens
            endpoint.stats.completion_tokens += outputs.ending.completion_tokens
            if endpoint.plan is not None:
                service.applications.record(endpoint.plan, self.version, now - self.started)
        endpoint.breaker.record_success()
        is_partial = type(outputs) is PartialOutputs
        if is_partial and not outputs.rows:
            service.health.failed(self, ModelFailed(), now - self.started, self.caller)
        elif type(outputs) is not ApplicationResponse:  # else its stages have counted
            service.health.succeeded(self, outputs.version, now - self.started, operation is None and not is_partial)
        endpoint.crowding = CROWDING if self.trip is endpoint.last_trip else endpoint.crowding - 1
        endpoint.last_trip = self.trip
        self.respond(outputs)
        if endpoint.plan is not None and not endpoint.plan.application.trial:
            self._keep_of_application(endpoint.plan.application, outputs)
        elif endpoint.route.is_tracked and self.number == order and not is_partial:  # nor is it a stream
            self.keep(self.model, outputs, False)
        self._add_to_history(history.succeeded, order, outputs.version, 200, "", rows, now)

    def failed(self, error: IdunnoError) -> None:
        if not isinstance(error, INVALID_ERRORS):
            self._pair(None)
        if isinstance(self.operation, OpenCall) and not self.operation.is_generator and self.endpoint.plan is not None:
            self.service.applications.record(self.endpoint.plan, self.version, None)
        operation, self.operation = self.operation, None
        try:
            if isinstance(error, Conflict) and self._resubmit():
                return
        except IdunnoError as again:
            error = again
        # Once a chunk is sent, the model has worked, and the failure may be the client's.
        endpoint, now = self.endpoint, self.service.clock()
        history = self.service.history
        order = history.next_number()
        self.number = self.number or order
        is_server_error = self.has_routes and not self.has_streamed and self.status_of(error) >= 500
        is_fault = self._judge(operation, error, now) or (is_server_error and not endpoint.route.is_stopped)
        endpoint.stats.add_failure(now - self.started, error.code, is_fault=is_fault)
        # The loss of a volume's holder says nothing about the model, which serves elsewhere next.
        counts = self.trips_breaker and not (self.has_streamed or self.is_background or isinstance(error, AppLost))
        if counts and endpoint.breaker.record_failure(error, now - self.started, now):
            log.warning("model keeps failing: circuit breaker open", extra={"model": self.model, "code": error.code})
        self.refuse(error)
        text = without_lines(str(error))[:ERROR_CHARACTERS_MAX]
        self._add_to_history(
            history.failed, order, self.version or endpoint.route.version, self.status_of(error), text, 0, now
        )

    def turn_away(self, error: IdunnoError) -> None:
        """End a request that no model has got."""
        self.finished = True
        self.endpoint.stats.add_failure(0.0, error.code, is_fault=self.service.health.failed(self, error, 0.0))
        self.refuse(error)
        self._report_failure(self.version, self.status_of(error), without_lines(str(error))[:ERROR_CHARACTERS_MAX])

    def shadowed(self, outputs: Outputs) -> None:
        if self.endpoint.route.is_tracked:
            self.keep(self.model, outputs, True)

    def keep(self, model: str, outputs: Outputs, is_shadow: bool, owner: str = "") -> None:
        if self.number and not self.is_background:  # else nobody has its id
            if isinstance(self.content, (Body, PackedRows)) and self.content.options:
                outputs = predictions_in(outputs, self.content.options)
            values, tensors = outputs.values, outputs.tensors
            size = sum(map(len, values)) or sum(len(one.data) for one in tensors)
            self.service.kept.add(model, [(self.number, outputs.version, is_shadow, values, tensors)], size, owner)

    def _keep_of_application(self, application: Application, outputs: Outputs) -> None:
        assert isinstance(outputs, ApplicationResponse)
        if application.tracked:  # a default is no prediction
            values = (b"null",) * outputs.rows if outputs.default else outputs.values
            self.keep(APPLICATION_PREFIX + self.model, Outputs(0, values), False, application.owner)
        if outputs.job and outputs.variants and application.stages and not outputs.default:
            # A durable request ran elsewhere. Only what the last model returned has come here.
            model, last = outputs.variants[-1].rpartition("@")[0], application.stages[-1]
            route = self.service.backend.routes.get(model)
            if route is not None and route.is_tracked and last.mode == "split" and last.output in CLASS_PARTS:
                self.keep(model, outputs, False)

    def _judge(self, operation: Run | OpenCall | None, error: IdunnoError, now: float) -> bool:
        """Count a failure for the model's health, and return whether it is a fault."""
        if isinstance(operation, Run):  # its stages have counted
            return operation.has_fault
        if not self.endpoint.route.version:  # an application
            return error.http_status >= 500
        if self.has_streamed and error.code != ModelFailed.code:  # the client may have stopped reading
            return False
        # An API answers bad requests with statuses of its own.
        is_of_server = operation is not None and not operation.is_generator and error.code == ModelFailed.code
        return self.service.health.failed(
            self, error, now - self.started, self.caller, UNAVAILABLE if is_of_server else ""
        )

    def _pair(self, seconds: float | None) -> None:
        """Report the end of a call to the rule of its rollout. None: it has failed."""
        plan = self.endpoint.plan
        if plan is None or plan.pairs is None or not isinstance(self.operation, OpenCall):
            return
        if seconds is not None or not self.is_waking(self.service.clock()):
            plan.pairs.ended(self.version, seconds)

    def _resubmit(self) -> bool:
        """Raises IdunnoError."""
        if self.version or self.endpoint.plan is not None:
            return False
        endpoint = self.service.endpoint(self.model)
        content = self.repack(endpoint) if endpoint.route.version != self.endpoint.route.version else None
        if content is not None:
            self.endpoint, self.content, self.finished = endpoint, content, False
            self.service.submit(self)
        return content is not None

    def _report_failure(self, version: int, status: int, error: str) -> None:
        """Give the request a line in its model's log. An application has none."""
        service, serving = self.service, self.endpoint.route.version
        if not serving:
            return
        method, path = self.target()
        failed = FailedRequest(
            model=self.model,
            version=version or serving,
            method=method,
            path=path[:UNMASKED_BYTES_MAX].decode(errors="replace"),
            pattern=self.path_pattern(),
            status=status,
            seconds=service.clock() - self.started,
            error=error,
            request=service.history.request_id(self.number) if self.number else "",
            caller=self.caller,
        )
        service.failures.add(failed)

    def _add_to_history(
        self, entries: deque[Entry], order: int, version: int, status: int, error: str, rows: int, now: float
    ) -> None:
        """`order` ascends with the ends of requests, as readers of the history need it."""
        target = NO_TARGET
        if error or self.has_routes:
            method, path = self.target()
            target = method, path[:PATH_BYTES_MAX]
            if error:
                self._report_failure(version, status, error)
        entry = (
            order, self.model, version, self.caller, status, error, rows,
            self.began, self.started - self.wake_waited_s, self.trip, now, self.service.clock(), self.number, target,
        )  # fmt: skip
        entries.append(entry)
        if self.traceparent:
            self.service.history.trace(entry, self.traceparent)
