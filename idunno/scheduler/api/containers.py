"""The question that a client asks before it builds an image."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.scheduler.api.calls import CheckNeeds
from idunno.wire.calls import Method, Role


class ContainerWorkers(msgspec.Struct, frozen=True):
    """The present nodes that would run an image of the caller. There is at least one."""

    by_architecture: dict[str, int]


CONTAINER_WORKERS: Final = Method("model.container-workers", CheckNeeds, ContainerWorkers, Role.READER)
