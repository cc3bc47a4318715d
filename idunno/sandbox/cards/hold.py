# A container's hold on its cards. A driver frees their memory only when the last process has ended,
# which can be many seconds after a kill.
#
# Rule 1: each card has a lock file, which a container with a share locks together with others. The
#         enclosure keeps the lock, so it also outlasts a killed runner or node.
# Rule 2: the enclosure also keeps one end of a pipe, so that the node sees when it has ended.
from __future__ import annotations

import asyncio
import fcntl
import logging
import os
import select
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from idunno.models.hosted.devices import Cards

log = logging.getLogger("idunno.worker")

FOLDER: Final = "cards"
"""In a node's directory."""
RELEASE_S: Final = 60.0
"""For the end of a killed container. Freeing 100 GB of pinned memory takes tens of seconds."""
POLL_S: Final = 0.02


class CardHold:
    """The locks on one container's cards. `take` them, pass `descriptors` to the enclosure, and
    then call `close`."""

    def __init__(self, directory: str, cards: Cards) -> None:
        self._folder, self._cards = Path(directory, FOLDER), cards
        self._end_of_enclosure, kept = os.pipe()
        self.descriptors = [kept]

    async def take(self) -> None:
        """Wait until earlier containers have left the cards. Raises OSError."""
        self._folder.mkdir(0o700, exist_ok=True)
        if not await _comes_true(self._lock_all):
            ids = ", ".join(gpu.device.id for gpu in self._cards.gpus)
            raise OSError(
                f"an earlier container on {ids} has not ended within {RELEASE_S:g} s, so the driver may hang: "
                "see `nvidia-smi` and `dmesg` on that machine"
            )

    async def close(self) -> None:
        """Returns when all processes of the container have ended. Its supervisor must be ending."""
        for descriptor in self.descriptors:
            os.close(descriptor)
        ending = select.poll()
        ending.register(self._end_of_enclosure, select.POLLHUP)
        try:
            if not await _comes_true(lambda: bool(ending.poll(0))):
                log.warning("container does not leave its GPUs", extra={"seconds": RELEASE_S})
        finally:
            os.close(self._end_of_enclosure)

    def _lock_all(self) -> bool:
        """All or none, or two containers could wait for each other."""
        mode, locks = fcntl.LOCK_SH if self._cards.is_shared else fcntl.LOCK_EX, []
        with ExitStack() as undo:
            for gpu in self._cards.gpus:
                locks.append(os.open(self._folder / gpu.device.id, os.O_RDONLY | os.O_CREAT, 0o600))
                undo.callback(os.close, locks[-1])
                try:
                    fcntl.flock(locks[-1], mode | fcntl.LOCK_NB)
                except BlockingIOError:
                    return False
            undo.pop_all()
        self.descriptors += locks
        return True


async def _comes_true(condition: Callable[[], bool]) -> bool:
    now_s = asyncio.get_running_loop().time
    deadline_s = now_s() + RELEASE_S
    while not condition():
        if now_s() >= deadline_s:
            return False
        await asyncio.sleep(POLL_S)
    return True
