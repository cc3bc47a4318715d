"""The request that a client sends before it builds an image."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.models.hosted.needs import StatedNeeds
from idunno.models.hosted.replication import WorkerCounts
from idunno.wire.calls import Method, Role

TRIALS_S: Final = 15.0
"""How long a request waits for the nodes to start a container, which takes about a second."""


class AskWorkers(msgspec.Struct, frozen=True):
    model: str
    needs: StatedNeeds
    wait_s: float = TRIALS_S  # a client does not repeat the request before that
    counts: WorkerCounts = WorkerCounts()  # these two decide whether there is room on the GPUs
    is_trial: bool = False


class ContainerWorkers(msgspec.Struct, frozen=True):
    """The present nodes that would run an image of the caller. There is at least one."""

    by_architecture: dict[str, int]
    causes_outage: bool = False  # as in ModelInfo


CONTAINER_WORKERS: Final = Method("model.container-workers", AskWorkers, ContainerWorkers, Role.READER)
