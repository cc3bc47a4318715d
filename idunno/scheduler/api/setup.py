# The RPCs for the workers' progress in setting a model up, and for restarting or loading it.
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


class LoadProgress(msgspec.Struct, frozen=True):
    waits_for: str = ""  # "": a worker has a process of the serving version


TRY_LOAD: Final = Method("model.try-load", ByModel, LoadProgress, Role.USER)
"""Loads the model on one worker. It responds within seconds, and the load goes on. Raises
ModelFailed."""
RESTART_S: Final = 3_600.0  # all processes load one after another
RESTART: Final = Method("model.restart", ByModel, Restarted, Role.USER)
SETUP: Final = Method("model.setup", AskSetup, Setup, Role.READER)
