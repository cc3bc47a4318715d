# /metrics, with the node's figures beside the gateway's own.
#
# Rule 1: a node that does not answer costs the scrape only its part, and `idunno_node_answers`
#         says so.
from __future__ import annotations

from typing import Final

from idunno.base.errors import IdunnoError
from idunno.features.dashboard.api import METRICS, Metric
from idunno.gateway.access.clients import UserClients
from idunno.gateway.http.request import Request
from idunno.gateway.inference.core.request import Load
from idunno.gateway.inference.service import InferenceService
from idunno.gateway.protocols.common import metrics
from idunno.wire.calls import Empty

ANSWER_S: Final = 2.0


async def scrape(request: Request, models: InferenceService, people: UserClients) -> None:
    try:
        async with people.onlooker() as cluster:
            told = (await cluster.session.call(METRICS, Empty(), timeout_s=ANSWER_S)).metrics
    except IdunnoError:
        told = []
    answers = Metric("idunno_node_answers", "gauge", "1 if the node has told its figures.", [({}, float(bool(told)))])
    served = [
        metrics.Served(one.model, one.version, one.figures, Load(one.batches, one.waiting))
        for one in models.all_counts()
    ]
    request.answer(metrics.written(served, [answers, *told]), kind=metrics.KIND)
