# The HTTP side of a prediction, which all protocols share: it turns headers into options of the
# inference service, and hands durable requests to the store.
from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from idunno.base.errors import Exhausted, IdunnoError, InvalidArgument, NotReady
from idunno.base.text import join_notes
from idunno.features.tracing.core.propagation import from_headers
from idunno.gateway.applications.core.runs import ApplicationResponse
from idunno.gateway.http.config import SMALL_BYTES
from idunno.gateway.http.output import CROWDED
from idunno.gateway.http.request import Handler, Request
from idunno.gateway.inference.core import parameters
from idunno.gateway.inference.core.cache import max_age
from idunno.gateway.inference.core.calls import Answered
from idunno.gateway.inference.core.history import Target
from idunno.gateway.inference.core.request import Body, ModelRoute, Outputs, PackedRows
from idunno.gateway.inference.parameters import of_query, signature_and_names
from idunno.gateway.inference.service import ClientRequest, InferenceService, ModelEndpoint
from idunno.gateway.protocols.common.bodies import content_of
from idunno.gateway.protocols.common.bundles import open_bundle
from idunno.gateway.protocols.common.stage_names import hide_in_error, hide_stages
from idunno.models import envelopes
from idunno.models.parameters import CONTRIBUTIONS, declares_contributions, wants_contributions
from idunno.models.stored_signatures import may_lack_parameters
from idunno.scheduler.api.calls import Streaming

POLL_S: Final = 0.01
"""How often a request checks whether the signature that it needs has arrived."""
_CACHE: Final = b"cache-control"
KEY: Final = b"idempotency-key"
PREFER: Final = b"prefer"
EVENT_STREAM: Final = b"text/event-stream"
UNBUFFERED: Final = b"cache-control: no-store\r\nx-accel-buffering: no\r\n"
"""Proxies such as nginx would hold the events back."""

type ReadLarge = Callable[[ModelRoute, bytes, int | None], Awaitable[tuple[bytes, PackedRows | Body]]]
"""Parses a large request without blocking the others (reader_process.py)."""


class HttpPrediction(ClientRequest):
    """A protocol subclasses this, and implements `write`."""

    __slots__ = ("note", "request")

    times_its_client = True

    def __init__(
        self,
        service: InferenceService,
        request: Request,
        endpoint: ModelEndpoint,
        content: PackedRows | Body,
        version: int = 0,
        values: bool = True,
    ) -> None:
        if request.rights.is_limited:  # whatever name the protocol has resolved
            request.rights.check(endpoint.route.model)
        self.request, connection = request, request.connection
        caller, traceparent = request.user or connection.client, from_headers(request.headers)
        began = request.began
        self.note = ""  # the gateway's own, on ignored parameters
        ClientRequest.__init__(
            self, service, endpoint, content, connection, caller, began, traceparent, version, values
        )

    def submit(self, streaming: Streaming = "no") -> None:
        """Raises Exhausted."""
        request = self.request
        memory = request.account.memory
        if memory.used > memory.bytes_max and memory.share(self.model).responses.used > memory.bytes_max:
            raise Exhausted(CROWDED)
        if type(self.content) is Body and self.is_durable() and (store := request.connection.site.store_durable):
            store(self)
            return
        if self.endpoint.crowding > 0 and type(self.content) is PackedRows and open_bundle(self):
            return
        request.on_disconnect = self.cancel
        self.service.submit(self, max_age(request.headers[_CACHE]) if _CACHE in request.headers else 0, streaming)

    def attach[Content: Body | PackedRows](
        self, endpoint: ModelEndpoint, content: Content, offered: Mapping[str, Any]
    ) -> Content:
        """The content with these parameters and those of the query string. It is not searched for
        others. Ignored ones are noted. Raises InvalidArgument, TooLarge."""
        query = of_query(self.request.target) if b"?" in self.request.target else {}
        envelopes.check_once(offered, query)
        _, declared = signature_and_names(self.service, endpoint)
        content, self.note = parameters.attach(content, {**offered, **query}, declared)
        return content

    def is_durable(self) -> bool:
        """Whether the request is stored before it is served."""
        plan, request = self.endpoint.plan, self.request
        opted_in = KEY in request.headers or prefers_async(request)
        return (opted_in or (plan is not None and plan.application.durable)) and self.values and not self.version

    def respond(self, outputs: Outputs) -> None:
        self.request.id_header = self.service.history.header % self.number
        if (key := self.request.key) is not None:
            if type(outputs) is Answered:
                key.prompt_tokens += outputs.ending.prompt_tokens
                key.completion_tokens += outputs.ending.completion_tokens
            elif type(outputs) is ApplicationResponse and (outputs.note or outputs.default):
                hide = partial(hide_stages, self.service, key.rights, self.model)
                outputs = replace(outputs, note=hide(outputs.note), default=hide(outputs.default))
        if self.request.account.memory.used > SMALL_BYTES and not self._make_room_for(outputs):
            self.request.refuse(Exhausted(CROWDED))
            return
        if self.note:
            outputs = replace(outputs, note=join_notes(outputs.note, self.note))
        if outputs.note:
            self.request.set_note(outputs.note)
        self.write(outputs)

    def _make_room_for(self, outputs: Outputs) -> bool:
        """Count the response for its model, which the path may not have named. False: it is large,
        slow readers hold that account, and the request can be repeated."""
        account = self.request.account.memory.share(self.model).responses
        if self.request.is_over:
            return True
        self.request.move_to(account)
        size = sum(map(len, outputs.values)) + sum(len(tensor.data) for tensor in outputs.tensors)
        may_have_effects = self.endpoint.route.has_network or not self.endpoint.route.version
        if size <= SMALL_BYTES or may_have_effects or self.has_streamed:
            return True
        return account.make_room(0, self.request.size)

    def begin_events(self, note: str = "") -> bool:
        """Send the headers of server-sent events, with the notes that are known by now. Returns
        whether the client is still there."""
        self.request.id_header = self.service.history.header % self.number
        of_operation = "" if self.operation is None else self.operation.note
        self.request.set_note(join_notes(note, of_operation, self.note))
        try:
            self.request.begin_stream(EVENT_STREAM, UNBUFFERED)
        except InvalidArgument as error:
            self.cancel()
            self.request.refuse(error)
        return not self.request.is_over

    def failed(self, error: IdunnoError) -> None:
        hide_in_error(partial(hide_stages, self.service, self.request.rights, self.model), error)
        super().failed(error)

    def refuse(self, error: IdunnoError) -> None:
        if self.number:
            self.request.id_header = self.service.history.header % self.number
        self.write_error(error)

    def write_error(self, error: IdunnoError) -> None:
        """By default in the form of the address."""
        self.request.refuse(error)

    def target(self) -> Target:
        return self.request.method.decode("latin-1") or "POST", self.request.target.partition(b"?")[0]

    def write(self, outputs: Outputs, /) -> None:
        """Send the response in the protocol's format. `outputs` has all notes."""
        raise NotImplementedError

    def row_text(self) -> bytes:
        """The JSON of this request's row, as it stands in the body. Empty: it gets no bundle."""
        return b""

    def encode_rows(self, outputs: Outputs) -> list[bytes]:
        """For a bundle: the JSON that `write` would send for each row alone, or else nothing."""
        return []


class BodyPrediction(HttpPrediction):
    """Its request's body is read as at /models/NAME."""

    __slots__ = ()

    def repack(self, endpoint: ModelEndpoint) -> PackedRows | Body:
        content, self.note = content_of(self.service, self.request, endpoint)
        return content


def asks_contributions(route: ModelRoute, target: bytes, body: bytes) -> bool:
    """Whether a request wants those that idunno adds, and not a model's own parameter of that name.
    Raises InvalidArgument, TooLarge."""
    signature = route.signature
    if signature is None or declares_contributions(signature) or may_lack_parameters(signature):
        return False
    given = of_query(target) if b"?" in target else {}
    if CONTRIBUTIONS.encode() in body and (found := envelopes.split(body, signature, ())):
        given |= found.offered | found.params
    return wants_contributions(given)


def prefers_async(request: Request) -> bool:
    return b"respond-async" in request.headers.get(PREFER, b"").lower()


def wait_for_signature(request: Request, again: Handler) -> None:
    """Handle the request again soon, because the node is still reading the model's signature."""

    def retry() -> None:
        if not request.is_over:
            request.handle(again)

    asyncio.get_running_loop().call_later(POLL_S, retry)


def check_ready(service: InferenceService, request: Request) -> None:
    """Raises NotReady."""
    if request.server_is_stopping:
        raise NotReady("this node is stopping: use another one")
    service.check_caught_up()
    if problem := request.connection.site.problem:
        raise NotReady(problem)


def check_serves(route: ModelRoute) -> None:
    """Raises NotReady."""
    if route.state != "deployed":
        state = "loading" if route.loading else route.shown_state
        raise NotReady(f"model {route.model} is {state}{route.reason and f': {route.reason}'}")
