# The call that tells how far workers are with a model's
# packages.
from __future__ import annotations

from typing import Final

import msgspec

from idunno.wire.calls import Method, Role


class AskSetup(msgspec.Struct, frozen=True):
    model: str
    version: int
    own: bool = False  # only what the asked node does itself


class Setup(msgspec.Struct, frozen=True):
    steps: dict[str, str] = {}  # by the names of workers; those that install nothing now are missing


SETUP: Final = Method("model.setup", AskSetup, Setup, Role.READER)
