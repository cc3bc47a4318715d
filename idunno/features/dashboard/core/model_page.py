"""The data of one model's page, and the RPC by which a gateway gets it from its node."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.features.dashboard.core.traffic import Charts
from idunno.scheduler.api.calls import ByModel
from idunno.wire.calls import Method, Role


class ProcessRow(msgspec.Struct, frozen=True, kw_only=True):
    node: str
    version: int
    pid: int
    age: int  # seconds since it has loaded
    memory: int  # 0: unknown
    symptom: str  # "": it reports none


class RouteRow(msgspec.Struct, frozen=True):
    """A route of a web app, since the gateways started."""

    method: str
    route: str
    requests: int
    errors: int
    seconds: float  # of all requests
    is_failing: bool


class ModelPage(msgspec.Struct, frozen=True, kw_only=True):
    hosts: tuple[str, ...]
    is_public: bool  # at its hosts
    urls: list[str]  # of its own ports
    processes: list[ProcessRow]  # sick ones first
    restarts: dict[str, int]  # after a crash or a kill, by node
    routes: list[RouteRow]
    recent: Charts  # the last 15 minutes
    history: Charts  # the last day
    lacks: list[str]  # the nodes that have not reported: they are down


MODEL_PAGE: Final = Method("dashboard.model", ByModel, ModelPage, Role.READER)
