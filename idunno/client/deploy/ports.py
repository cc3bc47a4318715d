"""The step of a deploy that refuses ports which no worker's sandbox can give."""

from __future__ import annotations

from idunno.base.errors import Incompatible, ModelFailed
from idunno.base.text import some_of
from idunno.client.connection.base import Base
from idunno.client.deploy.hint import Hint
from idunno.client.deploy.request import DeployRequest
from idunno.features.network.api import CHECK_PORTS, CheckPorts, PortRefusals
from idunno.features.network.core import remedy
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.web import WEB
from idunno.models.kinds import FoundModel, kind


async def port_refusals(client: Base, request: DeployRequest) -> PortRefusals:
    try:
        return await client._call(CHECK_PORTS, CheckPorts(request.model, request.needs))
    except Incompatible:  # before 0.7.0, only the workers refuse a version
        return PortRefusals()


async def check_ports(client: Base, request: DeployRequest, config: ModelConfig, found: FoundModel, hint: Hint) -> None:
    """It also asks for an app without ports, since its hint may add some. Raises ModelFailed."""
    has_ports, is_app = bool(request.ports or config.network), found.runtime == WEB
    if found.image is not None or not (has_ports or is_app) or not kind(found.runtime).runs_code:
        return
    refusals = await port_refusals(client, request)
    if refusals.has_relay and is_app:
        hint.set_ports_need_container()
    if has_ports and refusals.reasons:
        node, reason = min(refusals.reasons.items())
        raise ModelFailed(
            f"{request.model} would get no network on {some_of(sorted(refusals.reasons))}. On {node}, {reason}: "
            f"{remedy(has_relay=refusals.has_relay, is_app=is_app)}"
        )
