# Answers what the node asks about applications, for clients
# that come over the cluster's own port.
from __future__ import annotations

from collections.abc import Callable, Sequence

from idunno.base.errors import IdunnoError, NotFound
from idunno.gateway.applications.core.runs import ApplicationResponse, Applications
from idunno.gateway.control.messages import ApplicationResult, RpcRequest
from idunno.gateway.inference.core.request import Body, InferenceRequest, Outputs
from idunno.ipc.packets import Bytes
from idunno.scheduler.api import calls as api

Reply = Callable[[ApplicationResult, Sequence[Bytes]], None]


def answer(applications: Applications, asked: RpcRequest, data: bytes, reply: Reply) -> None:
    plan = applications.trial(asked.name) if asked.trial else applications.plans.get(asked.name)
    if asked.figures:
        reply(ApplicationResult(asked.id, figures=plan.figures if plan is not None else None), ())
        return
    prediction = _FromNode(asked, data, applications.clock(), reply)
    if plan is None:
        prediction.failed(NotFound(f"there is no application {asked.name} any more; see `idunno app ls`"))
    else:
        applications.submit(prediction, plan)


class _FromNode(InferenceRequest):
    __slots__ = ("_number", "_reply")

    def __init__(self, asked: RpcRequest, data: bytes, now: float, reply: Reply) -> None:
        super().__init__(asked.name, Body(data, asked.kind), client="clients", deadline=now + asked.left_s)
        self._number, self._reply = asked.id, reply

    def done(self, answer: Outputs) -> None:
        assert isinstance(answer, ApplicationResponse)
        rows = len(answer.values)
        found = api.Prediction(self.model, answer.version, rows, answer.note, list(answer.variants), answer.default)
        self._reply(ApplicationResult(self._number, found), [b"".join(value + b"\n" for value in answer.values)])

    def failed(self, error: IdunnoError) -> None:
        self._reply(ApplicationResult(self._number, code=error.code, text=str(error)), ())
