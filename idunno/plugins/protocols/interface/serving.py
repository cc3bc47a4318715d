"""What the gateway and a protocol offer each other. A protocol imitates another API.

Rule 1: a protocol stores nothing. It translates requests into predictions and calls of the Python
        client, and translates the results back.
Rule 2: it has no rights of its own. Each route states a role, and the client is the caller's.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from idunno.base.errors import IdunnoError, ModelFailed
from idunno.gateway.access.clients import UserClients
from idunno.gateway.inference.service import InferenceService
from idunno.gateway.protocols.common import metrics
from idunno.gateway.protocols.common.predictions import POLL_S, ReadLarge, check_ready
from idunno.scheduler.api.applications import SPREAD_NEWS
from idunno.scheduler.api.calls import GET_MODEL, LOAD, GetModel, LoadModel, Streaming

# Routes, and who may call them.
from idunno.gateway.http.router import FOR_CALLERS, FOR_FEEDBACK, FOR_METRICS, FOR_PREDICT, Action, HttpRoute, liveness
from idunno.wire.calls import Empty, Role

# Requests and responses. JSON and TEXT are content types.
from idunno.gateway.access.clients import folder_of
from idunno.gateway.http import forms
from idunno.gateway.http.request import JSON, REASONS, TEXT, Request, error_headers, refusal as usual_refusal

# Predictions: subclass one of the two classes, implement `write`, and call `submit`.
from idunno.gateway.protocols.common.predictions import BodyPrediction, HttpPrediction
from idunno.gateway.protocols.common.predictions import asks_contributions, check_serves, wait_for_signature
from idunno.gateway.inference.service import ModelEndpoint
from idunno.gateway.applications.core.runs import ApplicationResponse, plain_rows

# Predictions that are calls of the OpenAI API, which models speak themselves.
from idunno.gateway.protocols.openai.routes import ANTHROPIC, BOM, ApiCall, ChatCall, model_in, resolve
from idunno.gateway.protocols.openai.routes import refusal as openai_refusal

LOAD_POLL_S: Final = 10.0


class Protocol(NamedTuple):
    """A protocol's module has one as `PROTOCOL`, and registry.py names that module."""

    routes: Callable[[Gateway], Iterable[HttpRoute]]
    refusal: Callable[[IdunnoError], tuple[int, bytes, bytes]] = usual_refusal
    """Status, body and type of an error response, at an address that has only this protocol."""
    refusal_below_v1: Callable[[Request, IdunnoError], tuple[int, bytes, bytes, bytes]] = openai_refusal
    """The same with further headers, for the one protocol that shares /v1 with the OpenAI API."""
    grpc: Callable[[bytes], tuple[bool, bool]] = lambda path: (False, False)
    """At a gRPC address: whether a call's requests stream, and whether its responses do."""

    def serve(
        self, service: InferenceService, clients: UserClients, read_large: ReadLarge, model: str = ""
    ) -> list[HttpRoute]:
        """The gateway calls this once for each address."""
        return list(self.routes(Gateway(service, clients, read_large, model)))


class Gateway:
    """What a protocol can ask of the gateway. Most operations are bound methods of its parts, so
    that they cost a request no further call."""

    def __init__(self, service: InferenceService, clients: UserClients, read_large: ReadLarge, model: str) -> None:
        self.service = service  # only to be passed on, to a prediction and to the functions that read its body
        self.bound_model = model  # the one that the address names, as in mlflow:NAME; or ""
        self.clock, self.tasks = service.clock, clients.tasks
        self.read_large = read_large
        # What is deployed, by name. Both stay up to date.
        self.models, self.applications = service.backend.routes, service.applications.plans
        # These raise NotFound: an application or else a model; a version of a model; its route.
        self.resolve, self.endpoint, self.route = service.resolve, service.endpoint, service.route
        self.stage_route = service.applications.route
        self.check_caught_up, self.check_alias = service.check_caught_up, service.check_alias
        # `action` makes a route's action of a coroutine, which may then open the Python client: as
        # the caller, as an anonymous reader, or as the caller if there is one.
        self.action, self.authenticate = clients.action, clients.access.authenticate
        self.as_caller, self.as_reader, self.as_viewer = clients.cluster, clients.as_reader, clients.as_viewer

    def check_ready(self, request: Request) -> None:
        """Raises NotReady if a load balancer should avoid this node."""
        check_ready(self.service, request)

    def resolve_as_openai(self, request: Request, name: str) -> ModelEndpoint:
        """The name may be that of a repository. Checks the caller's rights. Raises IdunnoError."""
        return resolve(self.service, name, request.user, request.rights)

    def batches(self, model: str) -> int:
        """How many this gateway has sent to the model."""
        return self.service.backend.load(model).batches

    def respond_metrics(self, request: Request, own: Iterable[tuple[str, str, str, float]]) -> None:
        """The gateway's, for Prometheus. `own`: name, kind, help and value of further ones."""
        more = [metrics.single(*one) for one in own]
        request.respond(metrics.render(self.service.counts(), more, rights=request.rights), kind=metrics.KIND)

    async def wait_for_version(self, model: str, version: int | None, timeout_s: float) -> None:
        """Wait until this gateway has learned of a change. None: the model is gone."""
        models, ends = self.models, self.clock() + timeout_s
        while (models[model].version if model in models else None) != version and self.clock() < ends:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)

    async def set_loaded(self, request: Request, model: str, *, loaded: bool, timeout_s: float) -> None:
        """As the caller. Returns when the model serves, or no node serves it any more."""
        async with self.as_caller(request) as cluster:
            session = cluster.session
            await session.call(LOAD, LoadModel(model, loaded, secrets.token_hex(16)), timeout_s=timeout_s)
            # The scheduler has made the change. After a read, this node knows of it too.
            info = await session.call(GET_MODEL, GetModel(model), timeout_s=timeout_s)
            while loaded and info.state == "undeployed" and not request.is_over:
                info = await session.call(GET_MODEL, GetModel(model, LOAD_POLL_S, info), timeout_s=timeout_s)
            if loaded and info.state == "failed":
                raise ModelFailed(f"model {model} cannot be loaded: {info.reason}")
            await session.call(SPREAD_NEWS, Empty(), timeout_s=timeout_s)
