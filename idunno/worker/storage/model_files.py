# The files of one model version in the worker's cache.
#
# Rule 1: They are pinned only while the model is loaded. Otherwise they stay until the cache needs
#         their room, or the worker no longer holds the model.
from __future__ import annotations

from collections.abc import Callable, Sequence

from idunno.coordinator.state_machine.schema.names import is_private
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.models.fetched.record import FETCHED_FOLDER
from idunno.models.images.paths import IMAGE_FOLDER
from idunno.worker.storage.cache import Cache, Part, Pin


def is_of_image(file: ModelFile) -> bool:
    """Whether it goes into Podman's store, and not into the cache."""
    return is_private(file.name) and file.path.startswith(IMAGE_FOLDER)


def is_fetched(file: ModelFile) -> bool:
    """Whether it is an archive of fetched files, or their index. Neither goes into the cache."""
    return file.path.startswith(FETCHED_FOLDER) and is_private(file.name)


class ModelFiles:
    """`prefetch` and `pin` raise as those of Cache do."""

    def __init__(self, cache: Cache) -> None:
        self._cache = cache
        self._parts: list[Part] = []
        self._pin: Pin | None = None

    def hold(self, files: Sequence[ModelFile]) -> Callable[[], None]:
        """Call the result when the worker no longer holds the model."""
        files = [file for file in files if not is_of_image(file) and not is_fetched(file)]
        self._parts = [Part(one.path, f"{one.name} version {one.version}", one.size, one.blocks) for one in files]
        return self._cache.want(self._parts)

    @property
    def size(self) -> int:
        return sum(part.size for part in self._parts)

    @property
    def is_pinned(self) -> bool:
        return self._pin is not None

    @property
    def folder(self) -> str:
        """On the node's Disk."""
        if self._pin is None:
            raise AssertionError("a model is loaded before it is fetched")
        return self._pin.folder

    async def prefetch(self) -> None:
        await self._cache.prefetch(self._parts)

    async def pin(self) -> None:
        if self._pin is None:
            self._pin = await self._cache.pin(self._parts)

    def release(self) -> None:
        if self._pin is not None:
            self._pin.release()
            self._pin = None
