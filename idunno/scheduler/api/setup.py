# The RPCs for the workers' progress in setting a model up, and for restarting it.
from __future__ import annotations

from typing import Final

import msgspec

from idunno.scheduler.api.calls import ByModel
from idunno.wire.calls import Method, Role


class AskSetup(msgspec.Struct, frozen=True):
    model: str
    version: int
    own: bool = False  # only what the called node does itself


class Setup(msgspec.Struct, frozen=True):
    steps: dict[str, str] = {}  # by the names of workers; those that install nothing now are missing
    notices: list[str] = []  # they last while the steps change, so that a client that polls misses none


class Restarted(msgspec.Struct, frozen=True):
    """The names of the nodes on which a model was restarted."""

    nodes: list[str]


RESTART_S: Final = 3_600.0  # all processes load one after another
RESTART: Final = Method("model.restart", ByModel, Restarted, Role.USER)
SETUP: Final = Method("model.setup", AskSetup, Setup, Role.READER)
