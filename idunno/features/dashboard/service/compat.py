"""What the dashboard needs for nodes of earlier releases."""

from __future__ import annotations

from idunno.base.ids import NodeId
from idunno.features.dashboard.core.request_filter import RequestFilter
from idunno.features.dashboard.core.request_search import NodeRequests
from idunno.features.dashboard.service.vitals import REQUESTS_MAX, VITALS, AskVitals
from idunno.node.system.context import NodeContext


async def search_vitals(node: NodeContext, other: NodeId, wanted: RequestFilter, timeout_s: float) -> NodeRequests:
    """Release 0.7.0 cannot search its requests, but reports the newest. Raises IdunnoError."""
    rows = (await node.peers.to(other).call(VITALS, AskVitals(0.0, 0, REQUESTS_MAX), timeout_s=timeout_s)).requests
    found = [row for row in rows if wanted.takes(row.model, row.client, row.status)]
    lack = f"it runs an earlier release, so only its last {REQUESTS_MAX} requests were searched"
    return NodeRequests(found, lack if len(rows) >= REQUESTS_MAX else "")
