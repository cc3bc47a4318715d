# What all routes do with models, whatever their form.
from __future__ import annotations

import asyncio
import logging
import random
import time
from collections.abc import Awaitable, Callable
from typing import Final, TypeAlias

import msgspec

from idunno.base.errors import CATCHING_UP, Conflict, IdunnoError, NotFound, NotReady
from idunno.gateway.applications.core.plans import Plan
from idunno.gateway.applications.core.runs import Applications
from idunno.gateway.http.request import Handler, Request
from idunno.gateway.inference.core.breaker import Breaker
from idunno.gateway.inference.core.cache import Cache, max_age
from idunno.gateway.inference.core.history import ERROR_CHARACTERS_MAX, History, NodeRequest
from idunno.gateway.inference.core.packing import packer
from idunno.gateway.inference.core.request import (
    Body,
    InferenceRequest,
    ModelRoute,
    Outputs,
    PackedRows,
    Predictions,
    deadline_s,
)
from idunno.gateway.inference.core.stats import APPLICATION, Counts, RequestStats
from idunno.gateway.protocols.oip.core import requests as oip
from idunno.gateway.protocols.oip.core.responses import Writer

SIGNATURE_S: Final = 0.01
"""How often a request looks whether the contract that it needs has come."""
_CACHE: Final = b"cache-control"
KEY: Final = b"idempotency-key"
PREFER: Final = b"prefer"

log = logging.getLogger("idunno.gateway")


class ModelEndpoint:
    """What the routes make of a model's contract, once."""

    __slots__ = ("breaker", "deadline_s", "figures", "name", "others", "packer", "plan", "reader", "route", "writer")

    def __init__(self, route: ModelRoute, figures: RequestStats, breaker: Breaker, plan: Plan | None = None) -> None:
        """`plan`: of the application that has this name, or of the model's trial."""
        self.route, self.figures, self.breaker = route, figures, breaker
        self.name = msgspec.json.encode(route.model)
        self.plan, self.deadline_s = plan, deadline_s([route])
        self.packer = packer(route) if plan is None else None  # each version packs by its own contract
        self.reader, self.writer = oip.Reader(route), Writer(route)
        self.others = {other.version: ModelEndpoint(other, figures, Breaker()) for other in route.others}


ReadLarge: TypeAlias = Callable[[ModelRoute, bytes, int | None], Awaitable[tuple[oip.Asked, PackedRows | Body]]]
"""Reads a large request of the Open Inference Protocol (reader_process.py)."""


async def _read_here(route: ModelRoute, body: bytes, json_size: int | None) -> tuple[oip.Asked, PackedRows | Body]:
    return oip.Reader(route).read(body, json_size)


class Models:
    """`clock`: the loop's time."""

    def __init__(
        self, predictions: Predictions, clock: Callable[[], float], read_large: ReadLarge = _read_here
    ) -> None:
        self.predictions, self.clock = predictions, clock
        self.cache = Cache(predictions, clock)
        self.read_large = read_large
        self.history = History(clock, time.time, random.getrandbits(32))
        self.applications = Applications(
            predictions, self.cache, clock, lambda after_s, call: asyncio.get_running_loop().call_later(after_s, call)
        )
        self.durably: Callable[[HttpPrediction], None] | None = None
        """Has a prediction answered as a durable request (durable.py)."""
        self.clashes: frozenset[tuple[str, str]] = frozenset()
        """Aliases that hide a name of another owner, each with that name (base/aliases.py)."""
        self._known: dict[str, ModelEndpoint] = {}
        self._known_applications: dict[str, ModelEndpoint] = {}

    def asked(self, name: str) -> ModelEndpoint:
        """The application of this name, or else the model. Raises NotFound."""
        plan = self.applications.plans.get(name)
        if plan is None:
            return self.known(name)
        known = self._known_applications.get(name)
        if known is None or known.plan is not plan:
            route = ModelRoute(model=name, version=0, state="deployed")
            known = self._known_applications[name] = ModelEndpoint(
                route, known.figures if known else RequestStats(), Breaker(), plan
            )
            for gone in self._known_applications.keys() - self.applications.plans.keys():
                del self._known_applications[gone]
        # Its models change without it.
        known.deadline_s = deadline_s(self.predictions.routes.get(one.model) for one in plan.application.variants())
        return known

    def route(self, model: str) -> ModelRoute:
        """Raises NotFound."""
        return self.known(model).route

    def known(self, model: str, version: int = 0) -> ModelEndpoint:
        """`version`: 0 for the one that serves. Raises NotFound."""
        if version:
            serving = self.known(model)
            found = serving if version == serving.route.version else serving.others.get(version)
            if found is None:
                raise NotFound(f"model {model} serves version {serving.route.version}, not {version}")
            return found
        route = self.predictions.routes.get(model)
        known = self._known.get(model)
        if known is not None and known.route is route:
            return known
        if route is None:
            self._known.pop(model, None)
            self.check_knows()
            raise NotFound(f"there is no model {model[:80]!r}; see /models")
        figures = RequestStats() if known is None else known.figures
        is_same = known is not None and known.route.version == route.version and known.route.state == route.state
        breaker = known.breaker if known is not None and is_same else Breaker()
        made = self._known[model] = ModelEndpoint(route, figures, breaker, self.applications.trial(model))
        for name in self._known.keys() - self.predictions.routes.keys():
            del self._known[name]
        return made

    def counts(self) -> list[Counts]:
        """Of all models."""
        routes, load = self.predictions.routes, self.predictions.load
        return [
            Counts(model, route.version, self.known(model).figures, *load(model)) for model, route in routes.items()
        ]

    def all_counts(self) -> list[Counts]:
        """Also of the applications that have been asked."""
        asked = [(name, one) for name, one in self._known_applications.items() if name in self.applications.plans]
        return [*self.counts(), *(Counts(APPLICATION + name, 0, one.figures, 0, 0) for name, one in asked)]

    def count(self, ended: NodeRequest) -> None:
        """A request that has come over the cluster's own port."""
        try:
            figures = (self.known(ended.model) if ended.is_to_model else self.asked(ended.model)).figures
        except IdunnoError:  # there is no such model, and over HTTP nothing is kept of that either
            return
        self.history.add(ended)
        if ended.code:
            figures.add_failure(ended.seconds, ended.code)
        else:
            now = self.clock()
            figures.add(ended.rows, now - ended.seconds, now)

    def check_alias(self, alias: str, name: str) -> None:
        """Call this before `alias` gets a request that may be meant for `name`. Raises Conflict."""
        if (alias, name) in self.clashes:
            raise Conflict(
                f"this request may be meant for {alias} or for {name}, which have different owners: have one of them "
                "removed, or use the exact name at idunno's own address"
            )

    def check_knows(self) -> None:
        """Raises NotReady."""
        if not self.predictions.knows_all:
            raise NotReady(CATCHING_UP)

    def check_ready(self, request: Request) -> None:
        """Raises NotReady."""
        if request.server_ends:
            raise NotReady("this node is stopping: ask another one")
        self.check_knows()


class HttpPrediction(InferenceRequest):
    """A prediction whose answer goes to an HTTP request."""

    __slots__ = ("_models", "_started", "known", "request")

    def __init__(
        self,
        models: Models,
        request: Request,
        known: ModelEndpoint,
        content: PackedRows | Body,
        *,
        version: int = 0,
        values: bool = True,
    ) -> None:
        now = self._started = models.clock()
        self._models, self.known, self.request = models, known, request
        # Not by Prediction.__init__: that call would be a twentieth of a small request's time.
        self.model, self.content, self.version, self.values = known.route.model, content, version, values
        self.client, self.deadline = request.connection, now + known.deadline_s
        self.deaths, self.over, self.trip = 0, False, None

    def submit(self) -> None:
        """Raises NotReady for a model that keeps failing."""
        if type(self.content) is Body and self._models.durably is not None and self.is_durable():
            self._models.durably(self)
            return
        max_age_s = max_age(self.request.headers[_CACHE]) if _CACHE in self.request.headers else 0
        if self.known.plan is not None and not self.version:
            self.request.left = self._models.applications.submit(self, self.known.plan, max_age_s).cancel
            return
        self.known.breaker.check(self.model, self._started)
        self.request.left = self._cancel
        if max_age_s and not self.known.route.is_unloaded:
            self._models.cache.submit(self, self.version or self.known.route.version, max_age_s)
        else:
            self._models.predictions.submit(self)

    def is_durable(self) -> bool:
        """Whether it is to be stored before it is answered (docs/durable-requests.md)."""
        plan, request = self.known.plan, self.request
        is_wanted = KEY in request.headers or wants_no_wait(request) or (plan is not None and plan.application.durable)
        return is_wanted and self.values and not self.version

    def _cancel(self) -> None:
        self._models.cache.cancel(self)

    def done(self, answer: Outputs) -> None:
        models, known, content = self._models, self.known, self.content
        now, history = models.clock(), models.history
        number = history.number = history.number + 1
        self.request.id_header = history.header % number
        rows = len(answer.values) or (content.rows if type(content) is PackedRows else 1)
        known.figures.add(rows, self._started, now, self.trip)
        known.breaker.worked()
        self.answer(answer)
        self._record(number, answer.version, 200, "", rows, now)

    def failed(self, error: IdunnoError) -> None:
        try:
            if isinstance(error, Conflict) and self._is_asked_anew():
                return
        except IdunnoError as anew:
            error = anew
        now, history = self._models.clock(), self._models.history
        number = history.number = history.number + 1
        self.request.id_header = history.header % number
        self.known.figures.add_failure(now - self._started, error.code)
        if self.known.breaker.failed(error, now - self._started, now):
            log.warning("model keeps failing, and is asked less", extra={"model": self.model, "code": error.code})
        self.request.refuse(error)
        version, text = self.version or self.known.route.version, str(error)[:ERROR_CHARACTERS_MAX]
        self._record(number, version, error.http_status, text, 0, now)

    def packed_anew(self, known: ModelEndpoint) -> PackedRows | Body | None:
        """The content for another version, which has replaced the one that it was packed for.
        None: the client must send it again. Raises IdunnoError."""
        return (
            self.content if isinstance(self.content, PackedRows) and self.content.digest == known.route.digest else None
        )

    def _is_asked_anew(self) -> bool:
        """Raises IdunnoError."""
        if self.version or self.known.plan is not None:
            return False
        known = self._models.known(self.model)
        content = self.packed_anew(known) if known.route.version != self.known.route.version else None
        if content is not None:
            self.known, self.content, self.over = known, content, False
            self.submit()
        return content is not None

    def _record(self, number: int, version: int, status: int, error: str, rows: int, now: float) -> None:
        request, models = self.request, self._models
        client = request.user or request.connection.client
        began, queued, written = request.began, self._started, models.clock()
        entry = (number, self.model, version, client, status, error, rows, began, queued, self.trip, now, written)
        (models.history.answered if status == 200 else models.history.failed).append(entry)
        if b"traceparent" in request.headers:
            models.history.trace(entry, request.headers[b"traceparent"])

    def answer(self, answer: Outputs) -> None:
        raise NotImplementedError


def wants_no_wait(request: Request) -> bool:
    return b"respond-async" in request.headers.get(PREFER, b"").lower()


def when_signature_is_here(request: Request, again: Handler) -> None:
    """For a request whose model's `contract_comes`."""

    def look() -> None:
        if not request.is_over:
            request.handle(again)

    asyncio.get_running_loop().call_later(SIGNATURE_S, look)


def check_serves(route: ModelRoute) -> None:
    """Raises NotReady."""
    if route.state != "deployed":
        state = "loading" if route.loading else route.state
        raise NotReady(f"model {route.model} is {state}{route.reason and f': {route.reason}'}")
