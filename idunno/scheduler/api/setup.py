# The RPC that reports the workers' progress in installing a model's packages.
from __future__ import annotations

from typing import Final

import msgspec

from idunno.wire.calls import Method, Role


class AskSetup(msgspec.Struct, frozen=True):
    model: str
    version: int
    own: bool = False  # only what the called node does itself


class Setup(msgspec.Struct, frozen=True):
    steps: dict[str, str] = {}  # by the names of workers; those that install nothing now are missing


SETUP: Final = Method("model.setup", AskSetup, Setup, Role.READER)
