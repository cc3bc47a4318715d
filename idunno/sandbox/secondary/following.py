"""Turns the changes in one process's mount into the replica's."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Concatenate, Final

from idunno.sandbox.fuse.observer import File, Observer
from idunno.sandbox.kept.names import below
from idunno.sandbox.kept.stores import JOURNALS
from idunno.sandbox.secondary import records
from idunno.sandbox.secondary.messages import Offer
from idunno.sandbox.secondary.replica import Replica
from idunno.sandbox.secondary.stream import Stream
from idunno.sandbox.secondary.tracking import Spot, Tracker

UNKEPT_CACHED_MAX: Final = 4_096


def _in_one_transaction[**P](
    method: Callable[Concatenate[Follower, Tracker, P], None],
) -> Callable[Concatenate[Follower, P], None]:
    """The method gets the tracker. Without one, it is not called."""

    @wraps(method)
    def run(self: Follower, /, *arguments: P.args, **options: P.kwargs) -> None:
        if self.tracker is not None:
            with self.stream.atomic():
                try:
                    method(self, self.tracker, *arguments, **options)
                except OSError as error:  # the app's call has worked, and only the secondary is lost
                    self.on_error(error)

    return run


class Follower(Observer):
    """`waits_in_sync`: the app has outputs that no gate sees."""

    def __init__(
        self,
        offer: Offer,
        replica: Replica,
        stream: Stream,
        on_error: Callable[[OSError], None],
        *,
        waits_in_sync: bool,
    ) -> None:
        self._offer, self._replica, self._ledger = offer, replica, replica.ledger
        self.stream, self.on_error, self._waits_in_sync = stream, on_error, waits_in_sync
        self.tracker: Tracker | None = None  # until the files are lent, and after an error
        self.written_early: set[int] = set()  # the inodes of the ledger that were written until then
        self._unkept: set[int] = set()  # such as a log, until a name changes

    def on_loaded(self) -> None:
        self._unkept.clear()
        if self.tracker is not None:
            self.tracker.on_loaded()

    def on_create(self, path: str) -> None:
        self._look(path)

    def on_link(self, old: str | None, new: str) -> None:
        if old is not None:  # a write through the new name would change it unseen
            self._look(old)
        self._look(new)

    def on_remove(self, path: str) -> None:
        self._look(path)

    def on_rename(self, old: str, new: str) -> None:
        self._rename(old, new)

    def on_write(self, file: File, offset: int, data: memoryview) -> None:
        if self._ledger.has_inode(inode := file.inode):
            self._change(records.WRITE, inode, offset, data)
            self.stream.extend_rewrite(inode)
        elif inode not in self._unkept:
            self._add(file, begins_rewrite=False)
            if len(self._unkept) >= UNKEPT_CACHED_MAX:
                self._unkept.clear()
            self._unkept.add(inode)

    def on_resize(self, file: File, size: int, *, begins_rewrite: bool) -> None:
        # SQLite empties a journal to commit, and keeps it open.
        begins_rewrite = begins_rewrite and not (file.path or "").endswith(JOURNALS)
        if not self._ledger.has_inode(file.inode):
            self._add(file, begins_rewrite=begins_rewrite)
            return
        if begins_rewrite:
            self.stream.begin_rewrite(file.inode)
        self._change(records.RESIZE, file.inode, size)

    def on_status(self, file: File) -> None:
        self._send_status(file)

    def on_close(self, file: File) -> None:
        self.stream.end_rewrite(file.inode)

    def on_sync(self, file: File, done: Callable[[], None]) -> None:
        self.stream.end_rewrite(file.inode)
        if self._waits_in_sync:
            self.stream.when_safe(done)
        else:
            done()

    def _change(self, operation: int, inode: int, number: int, data: bytes | memoryview = b"") -> None:
        if self.tracker is None:
            self.written_early.add(inode)
        else:
            self._replica.change(operation, inode, number, data)

    @_in_one_transaction
    def _look(self, tracker: Tracker, path: str) -> None:
        self._unkept.clear()
        if (spot := self._spot(tracker, path)) is not None:
            tracker.look(spot)

    @_in_one_transaction
    def _rename(self, tracker: Tracker, old: str, new: str) -> None:
        self._unkept.clear()
        source, target = self._spot(tracker, old), self._spot(tracker, new)
        tracker.on_rename(source, target)
        if source is None and target is not None and (inode := tracker.emptied_copy(target)) is not None:
            self.stream.begin_rewrite(inode)

    @_in_one_transaction
    def _add(self, tracker: Tracker, file: File, *, begins_rewrite: bool) -> None:
        """At its first change. What is sent has that already."""
        if (spot := self._spot(tracker, file.path)) is not None and (status := spot.status()) is not None:
            tracker.on_change(spot, status)
            if begins_rewrite and self._ledger.has_inode(file.inode):
                self.stream.begin_rewrite(file.inode)

    @_in_one_transaction
    def _send_status(self, tracker: Tracker, file: File) -> None:
        entries = [one for one in self._ledger.with_inode(file.inode) if one.is_sent]
        if not entries and (spot := self._spot(tracker, file.path)) is not None:
            entries = [one] if (one := self._ledger.find(spot.name)) is not None else []
        if entries:
            self._replica.send_status(entries[0])

    def _spot(self, tracker: Tracker, path: str | None) -> Spot | None:
        if path is None:
            return None
        if (inner := below(path, self._offer.layer)) is not None:
            return tracker.in_layer(inner)
        return None if (inner := below(path, self._offer.files)) is None else tracker.in_volume(inner)
