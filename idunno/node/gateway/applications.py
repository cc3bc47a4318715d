# What clients ask about applications over the
# cluster's own port: predictions, which this node's gateway makes, and the figures of all gateways.
from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable, Iterable, Sequence
from typing import Final

import msgspec

from idunno.base.errors import DeadlineExceeded, IdunnoError, Unavailable, from_code
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.gateway.control.messages import ApplicationResult, RpcRequest
from idunno.scheduler.api.applications import (
    APPLICATION_FIGURES,
    ApplicationStats,
    ByApplication,
    VariantStats,
)
from idunno.scheduler.api.calls import PredictFile, Prediction
from idunno.wire.calls import Call, Method, Peers, Registrar, Role, left_s

OWN_FIGURES: Final = Method("application.own-figures", ByApplication, ApplicationStats, Role.NODE, provisional=True)
FIGURES_S: Final = 2.0
"""A node that is silent for so long is left out."""
_COUNTS: Final = ("answered", "failed", "seconds", "compared", "different", "deviating", "skipped")


class RpcApplications:
    """`tell` sends to the gateway, and returns False if none runs or it has no room."""

    def __init__(self, machine: ClusterStateMachine, tell: Callable[[RpcRequest, Sequence[bytes]], bool]) -> None:
        self._machine, self._tell, self._numbers = machine, tell, itertools.count()
        self._waiting: dict[int, asyncio.Future[tuple[ApplicationResult, bytes]]] = {}

    def takes(self, request: PredictFile) -> bool:
        """Whether the request is for an application, or a model with a trial."""
        name, machine = request.model, self._machine
        return not request.version and bool(machine.applications.find(name) or machine.registry.trial(name))

    async def predict(self, request: PredictFile, content: bytes, timeout_s: float) -> tuple[Prediction, bytes]:
        is_trial = self._machine.applications.find(request.model) is None
        asked = RpcRequest(next(self._numbers), request.model, is_trial, kind=request.kind, left_s=timeout_s)
        answer, data = await self._ask(asked, content)
        if answer.prediction is None:
            raise from_code(answer.code, answer.text)
        return answer.prediction, data

    async def figures(self, call: Call[ByApplication]) -> ApplicationStats:
        """Of this node."""
        name, trial = call.request.name, call.request.trial
        answer, _ = await self._ask(RpcRequest(next(self._numbers), name, trial, True, left_s=left_s(call)), b"")
        return answer.figures or ApplicationStats()

    def answered(self, answer: ApplicationResult, data: bytes) -> None:
        waiting = self._waiting.get(answer.id)
        if waiting is not None and not waiting.done():
            waiting.set_result((answer, data))

    def lost(self) -> None:
        """The gateway has ended."""
        for number in self._waiting:
            self.answered(ApplicationResult(number, code=Unavailable.code, text="the gateway has just ended"), b"")

    async def _ask(self, asked: RpcRequest, content: bytes) -> tuple[ApplicationResult, bytes]:
        if not self._tell(asked, [content]):
            raise Unavailable("the gateway of this node is starting, or takes no more now: try again")
        self._waiting[asked.id] = asyncio.get_running_loop().create_future()
        try:
            async with asyncio.timeout(asked.left_s):
                return await self._waiting[asked.id]
        except TimeoutError:
            raise DeadlineExceeded(f"{asked.name} had not answered when the time was over") from None
        finally:
            del self._waiting[asked.id]


class AllStats:
    """Adds up what each present node has counted."""

    def __init__(self, machine: ClusterStateMachine, here: RpcApplications, peers: Peers, server: Registrar) -> None:
        self._machine, self._peers = machine, peers
        server.register(OWN_FIGURES, here.figures)
        server.register(APPLICATION_FIGURES, self._figures)

    async def _figures(self, call: Call[ByApplication]) -> ApplicationStats:
        async def of(node: NodeId) -> ApplicationStats:
            try:
                return await self._peers.to(node).call(OWN_FIGURES, call.request, timeout_s=FIGURES_S)
            except IdunnoError:
                return ApplicationStats(unreachable=[self._machine.roster.name(node)])

        present = [record.node for record in self._machine.roster.nodes() if record.presence == "present"]
        return _sum(await asyncio.gather(*map(of, present)))


def _sum(figures: Iterable[ApplicationStats]) -> ApplicationStats:
    total, variants = ApplicationStats(), dict[tuple[object, ...], VariantStats]()
    for one in figures:
        total.answered += one.answered
        total.defaults += one.defaults
        total.failed += one.failed
        total.unreachable += one.unreachable
        for variant in one.variants:
            key = variant.stage, variant.model, variant.version, variant.shadow
            found = variants.setdefault(key, VariantStats(*key))
            for name in _COUNTS:
                setattr(found, name, getattr(found, name) + getattr(variant, name))
    return msgspec.structs.replace(total, variants=list(variants.values()))
