# The client method behind `idunno doctor`.
from __future__ import annotations

import sys

from idunno.base.errors import IdunnoError
from idunno.client.connection.base import REQUEST_S, Base
from idunno.client.connection.locate import Endpoint, TcpEndpoint
from idunno.features.doctor.api import CHECK, CHECK_CONTAINERS, Check, CheckContainers, Finding
from idunno.features.doctor.core.locations import of_locations
from idunno.features.gpus.api import CHECK_GPUS, CheckGpus
from idunno.features.locations.api import CHECK_LOCATIONS, CHECK_S
from idunno.scheduler.api.containers import TRIALS_S
from idunno.wire.calls import Empty


class Doctor(Base):
    async def check(self) -> list[Finding]:
        """Run the checks of `idunno doctor` on all nodes. Raises PermissionDenied.

        >>> [row.next for row in await cluster.check() if row.level != "ok"]
        """
        from idunno.features.doctor.core.packets import transfers_hang
        from idunno.network.trials import TRIAL_S

        response = await self._call(CHECK, Check(wait_s=TRIAL_S), self._deadline(TRIAL_S + REQUEST_S))
        if transfers_hang(response.findings):  # the other checks would time out on that link
            text = "locations, GPUs and containers were not checked"
            return [*response.findings, Finding("nodes", "warning", text, "correct the MTU first")]
        return [
            *response.findings,
            *await _check_locations(self),
            *await _check_gpus(self),
            *await _check_containers(self),
        ]


async def check_own_link(node: Endpoint) -> list[Finding]:
    """Test the way from a user's machine to a node that has shown its certificate."""
    if sys.platform != "linux" or not isinstance(node, TcpEndpoint):
        return []
    from idunno.features.doctor.core.packets import of_own_link
    from idunno.network.packets import measure_link

    trial = await measure_link(node.host, node.port)
    return [] if trial is None else of_own_link(node.label, trial)


async def _check_locations(client: Base) -> list[Finding]:
    try:
        return list(of_locations((await client._call(CHECK_LOCATIONS, Empty(), client._deadline(CHECK_S))).checks))
    except IdunnoError as error:
        return [Finding("locations", "warning", f"they were not checked: {error}", "see the other findings")]


async def _check_gpus(client: Base) -> list[Finding]:
    request = CheckGpus()
    try:
        return (await client._call(CHECK_GPUS, request, client._deadline(request.wait_s + CHECK_S))).findings
    except IdunnoError as error:
        return [Finding("gpus", "warning", f"they were not checked: {error}", "see the other findings")]


async def _check_containers(client: Base) -> list[Finding]:
    try:
        return (await client._call(CHECK_CONTAINERS, CheckContainers(TRIALS_S), client._deadline(CHECK_S))).findings
    except IdunnoError as error:
        return [Finding("containers", "warning", f"they were not checked: {error}", "see the other findings")]
