# The client RPC of `doctor`. It is stable: fields may be added, but not removed or changed.
from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.structs import AsDataclass
from idunno.wire.calls import Method, Role


class Finding(msgspec.Struct, AsDataclass, frozen=True):
    check: str
    """address | nodes | ports | links | packets | round trips | gateway links | clocks | http |
    access | disk space | disk speed | file limits | versions | certificates | sandbox | fuse |
    tree kernel | locations | gpus | containers | zones | service"""
    level: str  # ok | warning | problem
    text: str
    next: str = ""  # what to do
    node: str = ""
    report: tuple[str, ...] = ()  # lines about a GPU, for its owner to send to the maintainers


class Findings(msgspec.Struct, frozen=True):
    findings: list[Finding]
    has_releases: bool = False  # as in MembersResponse


class Check(msgspec.Struct, frozen=True):
    wait_s: float = 0.0  # a client does not repeat the request before that


class CheckContainers(msgspec.Struct, frozen=True):
    wait_s: float  # a client does not repeat the request before that


CHECK: Final = Method("cluster.check", Check, Findings, Role.ADMIN, provisional=True)
CHECK_CONTAINERS: Final = Method("cluster.check-containers", CheckContainers, Findings, Role.ADMIN, provisional=True)
