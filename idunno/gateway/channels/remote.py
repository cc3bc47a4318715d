"""A channel to a process of another node, for one batch: over a link, or relayed by the nodes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from idunno.base.causes import previous_release
from idunno.base.errors import ConnectionLost, DecodeError, Exhausted, NotFound, NotReady, Unavailable, received
from idunno.gateway.channels.channel import Channel, ChannelOwner
from idunno.gateway.control.messages import Predicted
from idunno.gateway.inference.core.calls import StepRequest
from idunno.gateway.inference.core.replicas import Choice, Replicas
from idunno.gateway.inference.core.request import LOAD_WAIT_NOTE, InferenceRequest, StreamStep
from idunno.gateway.inference.core.routing import STUCK_MIN_S, PeakLatency
from idunno.gateway.inference.core.web_calls import NOT_REPEATED, AppLost, WebStepRequest
from idunno.ipc.inference import BatchRequest, BatchResponse, decode_response
from idunno.ipc.packets import Bytes

REFUSALS: Final = NotReady, NotFound, Unavailable, Exhausted, ConnectionLost
"""Errors that say nothing about other replicas."""
BACKOFF_S: Final = 0.5
"""How long a replica that has failed a batch gets no other over its link."""
NOTE_MIN_S: Final = 0.5
"""A shorter wait for a model to be loaded is not worth a note."""

Send = Callable[["RemoteChannel", BatchRequest, Sequence[Bytes]], None]


class RemoteChannel(Channel):
    """`replicas` has made the choice, and learns its outcome. `send` may raise Exhausted."""

    def __init__(
        self, key: tuple[str, int], owner: ChannelOwner, replicas: Replicas, choice: Choice, send: Send
    ) -> None:
        super().__init__(key, owner, choice.replica)
        self.choice, self._replicas, self._transport = choice, replicas, send
        self._is_timed = not choice.wake

    @property
    def is_pinned(self) -> bool:
        """Whether only this node can serve the batch, because it has the stream."""
        return self.in_flight[0].pin is not None

    @property
    def is_unrepeatable(self) -> bool:
        """As in InferenceRequest. So are all rows for a model with a volume."""
        first = self.in_flight[0]
        starts_generator = type(first) is StepRequest and first.call.is_generator and first.pin is None
        if starts_generator or not isinstance(first.content, StreamStep):
            return self._owner.has_volume(first.model)
        return first.is_unrepeatable

    @property
    def may_follow_volume(self) -> bool:
        """Whether the next holder of its model's volume could serve it instead."""
        return bool(self._owner.volume_holder(self.key[0])) and not self.is_pinned

    @property
    def is_awaited(self) -> bool:
        """Whether it waits for a silent node. One that has lost the volume will not respond."""
        return self.is_unrepeatable and self._owner.volume_holder(self.key[0]) in ("", self.choice.replica.node)

    def is_overdue(self, peak: PeakLatency, now: float, allowed_s: float) -> bool:
        if not self.choice.is_relayed:
            return super().is_overdue(peak, now, allowed_s)
        if not self.in_flight or self.is_stuck or self.is_pinned:
            return False
        if (self.in_flight[0].offer or self.in_flight[0].web_step) and now - self._trip.sent < STUCK_MIN_S:
            return False
        return self._replicas.is_overdue(self.choice, now - self._trip.sent, peak)

    def receive(self, predicted: Predicted, data: bytes | memoryview) -> None:
        """Handle the other side's response."""
        choice, now = self.choice, self._owner.clock()
        self._trip.worker, self._trip.process = predicted.worker or self._trip.worker, predicted.process
        error = received(predicted.code, predicted.text, predicted.cause) if predicted.code else None
        refusal = error if isinstance(error, REFUSALS) and not self.is_pinned else None
        if choice.is_relayed and not self.is_pinned:
            self._replicas.on_relayed(choice, refusal, now)
        elif predicted.died or refusal is not None:
            choice.replica.link_backoff_until = now + BACKOFF_S
        step = self.in_flight[0]
        if predicted.cost is not None and isinstance(step, StepRequest) and step.search is not None:
            step.search.on_declined(choice.replica.node, predicted.cost)
        if predicted.died:
            self.crash_reason = predicted.text
            self.crash_cause = predicted.cause or previous_release.cause_in("", predicted.text)
            self._owner.on_death(self, self._clear_batch())
        elif (predicted.again or refusal is not None) and not predicted.is_unsent and self._is_lost(step):
            why = f"node {choice.replica.node} has stopped, or cannot be reached"
            self._fail(AppLost(why if step.web_step else f"{NOT_REPEATED}: {why}"))
        elif predicted.again or refusal is not None:
            self._owner.on_retry(self, self._clear_batch())
        elif error is not None:
            self._fail(error)
        else:
            try:
                self._on_response(self._with_wait_notes(decode_response(predicted.response)), predicted.response, data)
            except DecodeError as unreadable:
                self._fail(unreadable)

    def _may_retry(self, request: InferenceRequest) -> bool:
        """Every new conversation asks this node, and no ping watches the relay. If the node has
        opened the call after all, it expires there."""
        is_harmless = request.offer is not None or not (
            request.web_step is None or request.is_unrepeatable or request.failed_attempts
        )
        return (self.choice.is_relayed and is_harmless) or super()._may_retry(request)

    def _send(self, batch: BatchRequest, data: Sequence[Bytes]) -> None:
        self._trip.worker = "" if self.choice.is_relayed else self.choice.replica.node  # "": it may refuse
        if self.choice.wake and isinstance(self._replicas.refusal, NotReady):
            for request in self.in_flight:
                request.load_began = request.load_began or self._trip.sent
        try:
            self._transport(self, batch, data)
        except Exhausted as error:
            self._fail(error)

    def _with_wait_notes(self, response: BatchResponse) -> BatchResponse:
        """With a note for each request that had to wait for the model to be loaded."""
        loaded, notes = self._owner.clock() - response.took_s, {}
        for index, request in enumerate(self.in_flight):
            if request.load_began and loaded - request.load_began >= NOTE_MIN_S:
                note = LOAD_WAIT_NOTE.format(loaded - request.load_began)
                notes[index] = "; ".join(filter(None, (response.notes.get(index), note)))
        return msgspec.structs.replace(response, notes=response.notes | notes) if notes else response

    def _is_lost(self, step: InferenceRequest) -> bool:
        """Whether it fails with its response. A call that can begin again polls no silent node."""
        is_poll = step.pin is not None
        return self.is_unrepeatable or (is_poll and type(step) is WebStepRequest and step.call.may_begin_again)
