# The index of content locations in the small store.
#
# Rule 1: a content has one place that counts. After it was rewritten, its old place is known
#         until that segment is removed: if the newer copy is found bad, the old place counts again.
# Rule 2: a content that could not be read keeps its place, because a disk may fail for a while. It
#         does not count as present until it was read, or rewritten.
from __future__ import annotations

import asyncio
from typing import Final

from idunno.sdfs.small.sweep_marks import Place

SLICE: Final = 2_000
"""Contents that are looked at, or written, in one turn of the loop: a few ms."""


class Places:
    """By key, the 32 bytes of a content's BLAKE3."""

    def __init__(self) -> None:
        self._now: dict[bytes, Place] = {}
        self._unread: set[bytes] = set()  # those of them that could not be read at the last try
        self._before: dict[int, dict[bytes, Place]] = {}
        """The old places of contents that were rewritten, by segment, the newest last."""
        self.losses = 0
        """Contents that were here and were found corrupt or unreadable, since the start."""

    def __len__(self) -> int:
        return len(self._now)

    def __getitem__(self, key: bytes) -> Place:
        return self._now[key]

    def get(self, key: bytes) -> Place | None:
        return self._now.get(key)

    def keys(self) -> list[bytes]:
        """A copy of the keys, because some may go while the caller walks over them."""
        return list(self._now)

    def is_readable(self, key: bytes) -> bool:
        """Whether the content is here, as far as is known."""
        return key in self._now and key not in self._unread

    def unread_in(self, segment: int) -> bool:
        """Whether something there could not be read."""
        return any(self._now[key][0] == segment for key in self._unread)

    def put(self, key: bytes, place: Place) -> None:
        """The content was written, or found, at `place`."""
        self._now[key] = place
        self._unread.discard(key)

    def was_read(self, key: bytes, place: Place) -> None:
        if self._now.get(key) == place:
            self._unread.discard(key)

    def forget(self, key: bytes) -> None:
        """Nothing refers to the content."""
        self._now.pop(key, None)
        self._unread.discard(key)

    def lose(self, key: bytes) -> None:
        """The bytes at its place are not the content. It can be kept again."""
        self.forget(key)
        self.losses += 1

    def cannot_read(self, key: bytes) -> None:
        if key not in self._unread:
            self._unread.add(key)
            self.losses += 1

    # -- what is rewritten ----------------------------------------------------------------------

    def leave(self, key: bytes, place: Place) -> None:
        """The content will be rewritten, and stays at `place` until that segment is removed."""
        self._before.setdefault(place[0], {})[key] = place

    def was_left(self, key: bytes, segment: int) -> bool:
        return key in self._before.get(segment, {})

    def fall_back(self, key: bytes, place: Place) -> bool:
        """The copy at `place` is bad. If an older place is in a segment that still exists, that one
        counts now.

        Returns whether there is one.
        """
        for segment in self._before.values():
            if segment.get(key) == place:
                del segment[key]
        for segment in reversed(self._before.values()):
            if key in segment:
                self._now[key] = segment[key]
                return True
        return False

    def stay(self, segment: int) -> list[bytes]:
        """The segment stays, so its old places count again, except for contents that were found bad
        there, too.

        Returns their keys.
        """
        staying = {key: place for key, place in self._before.pop(segment, {}).items() if key in self._now}
        self._now.update(staying)
        return list(staying)

    async def went_back(self, segment: int) -> bool:
        """Whether a content has fallen back on its old place in the segment. From now on none
        does."""
        for number, (key, place) in enumerate(self._before.pop(segment, {}).items(), 1):
            if self._now.get(key) == place:
                return True
            if number % SLICE == 0:
                await asyncio.sleep(0)
        return False

    def drop(self, segment: int) -> None:
        """The segment is removed."""
        self._before.pop(segment, None)
