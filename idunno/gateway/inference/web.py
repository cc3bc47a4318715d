# A client's request to a web app: its version, and what is recorded of it.
#
# Rule 1: it bypasses applications, the cache and the circuit breaker. An app has many routes, and
#         one that fails or hangs must not lock callers out of the others.
# Rule 2: a status of 500 or more counts as a fault of its route, and is passed on like any other.
# Rule 3: only a row of the declared route is tracked and shadowed, without its headers. For a
#         rollout's rule it fails from 400 on, as a row that a model rejects.
from __future__ import annotations

from functools import partial

import msgspec

from idunno.base.errors import IdunnoError, ModelFailed
from idunno.gateway.applications.core.plans import Plan
from idunno.gateway.applications.core.shadows import FirstOutcome, Shadow
from idunno.gateway.inference.core.health import RAISES, UNAVAILABLE, WHOLE_APP
from idunno.gateway.inference.core.history import Target
from idunno.gateway.inference.core.request import Body, ModelRoute, Outputs, Pin
from idunno.gateway.inference.core.web_calls import WebCall
from idunno.gateway.inference.core.web_calls import WebResponse as WebResponse
from idunno.gateway.inference.service import ClientRequest
from idunno.models.hosted.routes import ROWS, Route, RouteNames
from idunno.models.hosted.web import WEB, Headers, WebRequest, is_declared, is_row, output_of
from idunno.models.signature import Signature
from idunno.scheduler.api.applications import VariantStats


def _route_names(route: ModelRoute) -> RouteNames:
    signatures = [one.signature for one in (route, *route.others) if one.signature is not None]
    words = [word for one in signatures for word in one.path_words]
    return RouteNames(words, signatures[0].route if signatures else "")


def _can_serve(head: WebRequest, signature: Signature) -> bool:
    return signature.has_container if head.tunnel else signature.kind == WEB


class WebClientRequest(ClientRequest):
    """Its content is a Body. A whole response goes to `respond` as a WebResponse. Any other goes to
    `send_head` and `send_chunk`, and then ends with `respond` or `refuse`."""

    __slots__ = ("_app_status", "_is_unserved", "_web_head")

    trips_breaker = False
    has_routes = True

    @property
    def health_route(self) -> Route:
        version = self.endpoint.route.of(self.version)
        signature = None if version is None else version.signature
        if signature is not None and is_declared(self._web_head, signature.route):
            return ROWS
        return WHOLE_APP if self._is_unserved else self._route(exists=True)

    def send_head(self, status: int, headers: Headers) -> None:
        raise NotImplementedError

    def on_pinned(self, call: WebCall, pin: Pin) -> None:
        """For a request with a tunnel: this process has its call."""

    def event_bytes(self, call: WebCall) -> int:
        """As in WebCall. 0: the process chooses."""
        return 0

    def target(self) -> Target:
        return self._web_head.method, self._web_head.path

    def path_pattern(self) -> str:
        return self._route(exists=False).pattern

    def status_of(self, error: IdunnoError) -> int:
        """Proxies and clients repeat a request after a 503."""
        may_have_run = isinstance(error, ModelFailed) or (error.may_have_happened and error.http_status in (500, 503))
        return 502 if may_have_run else error.http_status

    def submit(self, head: WebRequest) -> None:
        """The outcome may come before this returns."""
        if (rollout := self.endpoint.plan) is not None:
            self.version = self.service.applications.next_version(rollout, partial(_can_serve, head))
        self._web_head, self._is_unserved = head, False
        self.operation = call = WebCall(self.service.calls, self, head, self._begin)
        if head.tunnel:
            call.on_pinned = self.on_pinned
        call.event_bytes = self.event_bytes
        call.start()

    def done(self, outputs: Outputs) -> None:
        endpoint, history, now = self.endpoint, self.service.history, self.service.clock()
        status, order = outputs.status if isinstance(outputs, WebResponse) else self._app_status, history.next_number()
        self.number, self.operation = self.number or order, None
        self.respond(outputs)
        endpoint.route_table.add(self._route(exists=not 400 <= status < 500), status, now - self.started)
        if status < 500:
            endpoint.stats.add(1, self.started, now, self.trip)
            if status < 400:
                self._count_success(outputs.version, now - self.started)
            self._add_to_history(history.succeeded, order, outputs.version, status, "", 1, now)
        else:
            self._count_server_error(outputs.version, now - self.started)
            self._add_to_history(history.failed, order, outputs.version, status, f"the app responded {status}", 0, now)
        if endpoint.plan is None and not endpoint.route.is_tracked:
            return
        row, output = self._row_for(outputs.version) if isinstance(outputs, WebResponse) else None, None
        if row is not None and isinstance(outputs, WebResponse) and status < 300:
            values = tuple(output_of(outputs.headers, outputs.body))
            row, output = (row, Outputs(outputs.version, values)) if values else (None, None)
        if output is not None and endpoint.route.is_tracked:
            self.keep(self.model, output, False)
        if endpoint.plan is not None:
            self._compare(endpoint.plan, row, output, now - self.started if status < 500 else None)

    def failed(self, error: IdunnoError) -> None:
        if self.endpoint.plan is not None:
            self.service.applications.record(self.endpoint.plan, self.version, None)
        self._is_unserved = self.trip is None and not isinstance(error, ModelFailed)
        status = self.status_of(error)
        route = self._route(exists=not self._is_unserved)
        self.endpoint.route_table.add(route, status, self.service.clock() - self.started)
        super().failed(error)

    def _route(self, *, exists: bool) -> Route:
        names: RouteNames = self.endpoint.codecs[_route_names]
        return names.of(self._web_head, exists=exists)

    def _count_success(self, version: int, seconds: float) -> None:
        health = self.service.health
        health.succeeded(self, version, seconds, is_plain=False)
        if self.model not in health.sampled and (row := self._row_for(version)) is not None:
            health.keep(self.model, row, True, seconds)

    def _count_server_error(self, version: int, seconds: float) -> None:
        """Many apps answer a bad row with 500. Only on the declared route can a probe tell."""
        health = self.service.health
        cause = RAISES if health.can_probe(self) and self._row_for(version) is not None else UNAVAILABLE
        health.failed(self, ModelFailed(), seconds, self.caller, cause)
        self.endpoint.stats.add_failure(seconds, ModelFailed.code, is_fault=True)

    def _begin(self, first: WebResponse) -> None:
        self.has_streamed, self.number, self._app_status = True, self.service.history.next_number(), first.status
        self.send_head(first.status, first.headers)

    def _row_for(self, version: int) -> Body | None:
        """The request as the input of a model, if this version has declared its route."""
        route, body = self.endpoint.route.of(version), self.content
        assert isinstance(body, Body)
        if route is None or route.signature is None or not is_row(self._web_head, body.content, route.signature.route):
            return None
        try:
            return Body(msgspec.json.encode([msgspec.json.decode(body.content)]), "json")
        except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:  # a form or a file
            return None

    def _compare(self, rollout: Plan, row: Body | None, output: Outputs | None, seconds: float | None) -> None:
        """Replay the row on the shadow, or on the version that the canary replaces."""
        applications, stage, pairs = self.service.applications, rollout.stages[0], rollout.pairs
        applications.record(rollout, self.version, seconds)
        other = stage.serving[0] if self.version else next(iter(stage.shadows), None)
        if other is None or self._row_for(other.variant.version) is None or (output is None and pairs is None):
            row = None
        if pairs is not None and (row is None or not self.version):
            pairs.ended(self.version, seconds)
        if other is not None and row is not None:
            stats = (stage.serving[-1] if self.version else other).stats
            if output is None:  # a bad request must not count as a failure of the shadow
                stats, seconds = VariantStats(stats.stage, stats.model, stats.version), None
            first = None if pairs is None else FirstOutcome(pairs, self.version, seconds)
            copied = None if self.version or output is None else self
            Shadow(applications, other, row, output, "", stats, copied, first).submit()
