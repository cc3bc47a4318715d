"""The requests that a client sends before it builds an image, and before it uploads one."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.models.hosted.needs import StatedNeeds
from idunno.models.hosted.replication import WorkerCounts
from idunno.wire.calls import Empty, Method, Role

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


class ImageSizes(msgspec.Struct, frozen=True):
    """What an image is about to take."""

    layers: dict[str, int]  # the bytes of each, by digest
    sent_bytes: int  # of the layers that the file store lacks
    # The client's temporary archive, which it deletes before the load, and the size of that disk.
    export_bytes: int = 0
    export_disk_bytes: int = 0


class CheckImageRoom(msgspec.Struct, frozen=True):
    model: str
    needs: StatedNeeds
    image: ImageSizes


CONTAINER_WORKERS: Final = Method("model.container-workers", AskWorkers, ContainerWorkers, Role.READER)
CHECK_IMAGE_ROOM: Final = Method("model.check-image-room", CheckImageRoom, Empty, Role.READER)
"""It fails with NoRoom if the upload or each worker's load would."""
