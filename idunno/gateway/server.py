# All routes of one address on one HTTP server.
from __future__ import annotations

import asyncio
import os
import resource
import time
from collections.abc import Callable, Collection
from functools import partial
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import IdunnoError
from idunno.features.accuracy.routes import AccuracyRoutes
from idunno.features.batches.routes.routes import UPLOAD_PATH, BatchRoutes
from idunno.features.dashboard.routes.data import Dashboard
from idunno.features.durable.routes import DurableRoutes
from idunno.gateway.access.access import Access, OwnUser, with_api_keys
from idunno.gateway.access.clients import Connect, UserClients, no_node
from idunno.gateway.access.connection_user import own_user
from idunno.gateway.access.core.keys import Keys
from idunno.gateway.control.messages import Address
from idunno.gateway.http import config, cors, request
from idunno.gateway.http.guard import Guard
from idunno.gateway.http.proxies import TrustedProxies
from idunno.gateway.http.router import FOR_METRICS, HttpRoute, Router
from idunno.gateway.http.server import Server
from idunno.gateway.inference.core.request import Backend
from idunno.gateway.inference.service import InferenceService
from idunno.gateway.protocols.common.predictions import ReadLarge
from idunno.gateway.protocols.common.starting import until_caught_up
from idunno.gateway.protocols.native import docs
from idunno.gateway.protocols.native.openapi import with_document
from idunno.gateway.protocols.native.routes import NativeRoutes
from idunno.gateway.protocols.native.scrapes import scrape
from idunno.gateway.protocols.openai import routes as openai
from idunno.gateway.protocols.web.core.hosts import HostNames
from idunno.gateway.protocols.web.host_routes import HostRouter
from idunno.gateway.protocols.web.routes import WebRouter
from idunno.gateway.reader_process import read_here
from idunno.plugins.protocols import registry
from idunno.plugins.protocols.registry import ALWAYS_ON, CHAT_APIS, GRPC, MLFLOW, WEB_APP
from idunno.wire.calls import Role

OTHER_DESCRIPTORS: Final = 64
"""Descriptors reserved for channels to models, and for other open files."""
NATIVE_ADDRESS: Final = Address()


class HttpServer(Server):
    """`hosts`: names by which this machine may be addressed, besides localhost and its addresses.
    `host_names`: those of web apps. `share`: how many servers share the memory and descriptors of
    this process. `report_keyless`: as in Access."""

    def __init__(
        self,
        backend: Backend,
        clock: Callable[[], float] = time.monotonic,
        wall_time: Callable[[], float] = time.time,
        hosts: Collection[str] = (),
        *,
        address: Address = NATIVE_ADDRESS,
        service: InferenceService | None = None,
        keys: Keys | None = None,
        host_names: HostNames | None = None,
        read_large: ReadLarge = read_here,
        connect: Connect = no_node,
        own_user: OwnUser = own_user,
        report_keyless: Callable[[], None] | None = None,
        share: int = 1,
    ) -> None:
        service = service or InferenceService(backend, clock)
        needs_key = address.is_open or address.requires_keys
        report_keyless = None if needs_key else report_keyless
        access = Access(keys or Keys(), clock, own_user, service.check_caught_up, report_keyless, wall_time=wall_time)
        self._access = access
        self.trust_proxies(address.trusted_proxies)
        clients = UserClients(access, connect)
        refusal: Callable[[IdunnoError], tuple[int, bytes, bytes]] = request.refusal
        durable, batches = DurableRoutes(access, connect), BatchRoutes(service, access, connect)
        if address.protocol == GRPC:
            routes = registry.load(GRPC).serve(service, clients, read_large)
        elif address.protocol.startswith(MLFLOW):  # with /v2, as MLServer has both
            routes = own_routes(service, clients, durable, batches, read_large)
            name, _, model = address.protocol.partition(":")
            routes += registry.load(name).serve(service, clients, read_large, model)
        elif address.protocol.startswith(WEB_APP):
            routes = []
        elif address.protocol:
            protocol = registry.load(address.protocol)
            routes, refusal = [*protocol.serve(service, clients, read_large), durable.route()], protocol.refusal
            routes += NativeRoutes(service).health_routes()
        else:
            routes = own_routes(service, clients, durable, batches, read_large)
        dashboard = None
        if connect is not no_node and not address.protocol:
            dashboard = Dashboard(service, clients, needs_key=needs_key, is_tls=address.is_open)
            metrics = clients.action(partial(scrape, service=service, clients=clients))
            routes.append(HttpRoute("GET", "/metrics", metrics, Role.READER, early=True, allow=FOR_METRICS))
        # Where a key is needed, none can be checked before the node has caught up.
        early = [one for one in routes if one.early and (one.role is Role.ANYONE or not needs_key)]
        public = [one for one in routes if one.role is Role.ANYONE]
        if needs_key:
            routes = access.with_keys(routes)
        if dashboard is not None:
            pages = list(dashboard.routes(index=next(route.action for route in routes if route.path == "/")))
            routes += access.with_optional_keys(pages) if needs_key else pages
            early += [one for one in pages if one.early]  # they authenticate the caller themselves
        origins = frozenset(origin.encode() for origin in address.origins if not address.public)
        guard = Guard(None if address.is_open else hosts, origins)
        self.routes = routes
        if needs_key:
            needs_no_key = dashboard.needs_no_key if dashboard else None
            router = access.before_bodies(Router(routes, guard), Router(public, guard), needs_no_key)
        else:
            router = _keys_optional(access, routes, guard)
        router = with_api_keys(until_caught_up(backend, _keys_optional(access, early, guard), router))
        is_web_app = address.protocol.startswith(WEB_APP)
        if is_web_app or address.has_own_routes:
            web = WebRouter(service, access, address, guard)
            router, self.routes = web if is_web_app else web.before(router), [*routes, web.route]
        router = cors.with_preflights(origins, router)
        self.usual_router: request.Router = router

        def with_keys(name: str) -> request.Router:
            if address.is_open:
                return router
            twin = partial(HttpServer, service=service, keys=keys, read_large=read_large, connect=connect)
            return twin(backend, clock, hosts=[name], address=replace(address, requires_keys=True)).usual_router

        self._by_host = HostRouter(service, access, address, host_names or HostNames(hosts), router, with_keys)
        descriptors, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 10
        super().__init__(
            router if is_web_app else self._by_host.route,
            wall_time,
            connections_max=max(1, (descriptors - OTHER_DESCRIPTORS) // share),
            # However many addresses there are, an app's share has room for the largest body.
            bytes_max=max(config.BODY_BYTES_MAX * 3 // 2, min(config.MEMORY_BYTES_MAX, memory) // share),
        )
        self._site.refusal, self._site.needs_key = refusal, needs_key
        self._site.is_key_valid = lambda key: access.keys.is_valid(key, clock())
        self._site.errors = service.http_errors
        self._site.origins, self._site.is_public = origins, bool(address.public)
        if refusal is request.refusal and not is_web_app:
            self._site.below = openai.PREFIX, registry.load(CHAT_APIS).refusal_below_v1
            self._site.upload_path = UPLOAD_PATH.encode()
            self._site.is_app_host = self._by_host.is_app_host
        self._site.store_durable = None if connect is no_node else durable.submit
        self._is_grpc = address.protocol == GRPC
        if self._is_grpc:
            from idunno.gateway.http2.grpc import GrpcConnection  # most gateways never need h2

            self._connection = partial(GrpcConnection, streaming=registry.load(GRPC).grpc)

    def _choose_protocol(self, negotiated: str | None) -> asyncio.Protocol:
        if negotiated != "h2" or self._is_grpc:
            return super()._choose_protocol(negotiated)
        from idunno.gateway.http2.pages import PageConnection  # most gateways never need h2

        return PageConnection(self._site)

    def trust_proxies(self, networks: str) -> None:
        self._access.proxies = TrustedProxies(networks)

    def host_names_changed(self) -> None:
        """Drop all that was decided by the former names."""
        self._by_host.forget()
        self._site.forget_heads()


def _keys_optional(access: Access, routes: list[HttpRoute], guard: Guard) -> request.Router:
    """Direct requests without a key pay for no check: their handler is cached with the head."""
    plain, checked = Router(routes, guard), Router(access.with_optional_keys(routes), guard)

    def route(request: request.Request) -> request.Handler:
        is_checked = b"authorization" in request.headers or access.watches(request)
        return checked(request) if is_checked else plain(request)

    return route


def own_routes(
    service: InferenceService,
    clients: UserClients,
    durable: DurableRoutes,
    batches: BatchRoutes,
    read_large: ReadLarge = read_here,
) -> list[HttpRoute]:
    routes = [*NativeRoutes(service).routes(), durable.route(), *AccuracyRoutes(clients).routes()]
    routes += openai.routes(service)
    for name in ALWAYS_ON:
        routes += registry.load(name).serve(service, clients, read_large)
    routes += [*batches.routes(), *docs.routes()]
    return with_document(routes, service)
