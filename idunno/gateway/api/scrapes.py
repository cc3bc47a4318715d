# idunno/gateway/api/scrapes.py: /metrics, with the node's figures beside the gateway's own.
#
# Rule 1: a node that does not answer costs the scrape only its part, and `idunno_node_answers`
#         says so.
from __future__ import annotations

from typing import Final

from idunno.base.errors import IdunnoError
from idunno.dashboard.api import METRICS, Metric
from idunno.gateway.api.models import Models
from idunno.gateway.api.people import People
from idunno.gateway.core import metrics
from idunno.gateway.core.prediction import Load
from idunno.gateway.http.request import Request
from idunno.wire.calls import Empty

ANSWER_S: Final = 2.0


async def scrape(request: Request, models: Models, people: People) -> None:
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
