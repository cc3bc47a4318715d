# /metrics, with the node's metrics beside the gateway's own.
#
# Rule 1: if the node does not respond, only its metrics are missing, and `idunno_node_answers` is
#         0.
# Rule 2: accuracy is only for a model's owners, admins, and keys that allow its metrics.
from __future__ import annotations

from contextlib import suppress
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.features.accuracy.api import ACCURACY_METRICS
from idunno.features.dashboard.api import METRICS, Metric
from idunno.gateway.access.clients import UserClients
from idunno.gateway.http.request import Request
from idunno.gateway.inference.service import InferenceService
from idunno.gateway.protocols.common import metrics
from idunno.wire import http_keys
from idunno.wire.calls import Empty

NODE_TIMEOUT_S: Final = 2.0


async def scrape(request: Request, service: InferenceService, clients: UserClients) -> None:
    try:
        async with clients.as_reader() as cluster:
            of_node = (await cluster.session.call(METRICS, Empty(), timeout_s=NODE_TIMEOUT_S)).metrics
    except IdunnoError:
        of_node = []
    responded = Metric(
        "idunno_node_answers", "gauge", "1 if the node reported its metrics.", [({}, float(bool(of_node)))]
    )
    has_applications = any(plan.application.tracked for plan in service.applications.plans.values())
    if of_node and (has_applications or any(route.is_tracked for route in service.backend.routes.values())):
        with suppress(IdunnoError):  # the scraper has no key, or the cluster no quorum
            async with clients.cluster(request, http_keys.METRICS) as cluster:
                of_node += (await cluster.session.call(ACCURACY_METRICS, Empty(), timeout_s=NODE_TIMEOUT_S)).metrics
    by_status = [({"status": str(status)}, float(count)) for status, count in sorted(service.http_errors.items())]
    errors = Metric("idunno_http_errors_total", "counter", "Error responses of the gateway, on any route.", by_status)
    of_keys = metrics.of_keys(clients.access.keys, request.rights)
    metrics.respond(request, service.all_counts(), [responded, errors, *of_node, *of_keys])
