"""Why a deployment's processes have ended, as a worker tells it."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.structs import AsDataclass
from idunno.scheduler.api.calls import ByModel
from idunno.wire.calls import Method, Role


class ProcessEnd(msgspec.Struct, frozen=True):
    """The end of one process."""

    version: int  # of the deployment
    pid: int  # on its node
    cause: str  # for programs, such as "memory", "sleep" or "crash"
    reason: str  # for users; it has none of the process's output
    ago_s: float  # the seconds since its end
    had_state: bool = False  # it was its app's only process in the cluster


class EndedProcess(ProcessEnd, AsDataclass, frozen=True, kw_only=True):
    """The end of one process, with its node."""

    node: str  # the name of the node that ran it


class ProcessEnds(msgspec.Struct, AsDataclass, frozen=True):
    """Why the last processes of a deployment have ended. A node forgets that when it restarts."""

    ends: list[EndedProcess] = []  # the newest first
    unknown: list[str] = []  # the nodes that are down or slow


PROCESS_ENDS: Final = Method("model.process-ends", ByModel, ProcessEnds, Role.READER)
