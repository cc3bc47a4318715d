"""Changes the ledger, and logs the same change for the secondary. It also fills a new secondary.

Rule 1: Only this thread changes the files. So a piece that is read and logged in one step is in
        order with the app's writes.
Rule 2: While a secondary is filled, new entries wait for their turn. Afterwards each is sent whole.
"""

from __future__ import annotations

import errno
import json
import os
import stat
import time
from collections import deque
from collections.abc import Callable, Generator, Iterable
from typing import Final

from idunno.sandbox.kept.names import joined
from idunno.sandbox.secondary import records
from idunno.sandbox.secondary.ledger import FOLDER, Entry, Ledger
from idunno.sandbox.secondary.locations import Locations
from idunno.sandbox.secondary.stream import Stream
from idunno.sandbox.volumes import trees

PIECE_BYTES: Final = 256 * 1024
FILL_STEP_S: Final = 0.002
"""The app's calls wait so long for the fill."""
NAMES_CACHED_MAX: Final = 4_096


class Replica:
    """The volume as its secondary has it, or will. `root_id`: see `owners.in_container`. Methods
    raise OSError, after which the ledger may be incomplete."""

    def __init__(self, stream: Stream, locations: Locations, root_id: int | None) -> None:
        self.ledger = Ledger()
        self._stream, self._locations, self._root_id = stream, locations, root_id
        self._names: dict[int, bytes] = {}  # by inode, for the writes
        self._lists: dict[str, bytearray] = {}  # each item follows a comma
        self._owner = os.fstat(locations.files).st_uid
        self._unsent: deque[Entry] | None = None  # None: no secondary is being filled
        self._sending: Generator[None] | None = None
        self.filled = 0  # the count of entries

    # -- names -------------------------------------------------------------------------------------

    def add(self, name: str, inode: int) -> None:
        """The ledger may have it already."""
        if (entry := self.ledger.find(name)) is None or entry.inode != inode:
            trees.check_depth(name)
            self._add(*self._free(name), inode)
        elif inode == FOLDER:  # it may be another one, as after an exchange
            self.send_status(entry)

    def move(self, entry: Entry, old: str, new: str) -> None:
        trees.check_depth(new)
        parent, own_name = self._free(new)
        self._names.clear()
        self.ledger.move(entry, parent, own_name)
        if entry.is_sent:
            self._send_folders(parent)
            self._stream.log(records.RENAME, os.fsencode(new), 0, os.fsencode(old))

    def remove(self, entry: Entry, name: str) -> None:
        self._names.clear()
        self.ledger.remove(entry)
        if entry.is_sent:
            self._stream.log(records.REMOVE, os.fsencode(name))

    def prune(self, entry: Entry, name: str, stays: Callable[[str, int], bool]) -> None:
        """Remove those at this name and below it of which `stays` denies the name and inode."""
        if name and not stays(name, entry.inode):
            self.remove(entry, name)
        elif entry.children:
            for child in list(entry.children.values()):
                self.prune(child, joined(name, child.own_name), stays)

    def _free(self, name: str) -> tuple[Entry, str]:
        """Returns the folder in which the name is free now, and its last part."""
        folder, _, own_name = name.rpartition("/")
        if (parent := self.ledger.find(folder)) is None or parent.children is None:
            parent = self._add(*self._free(folder), FOLDER)
        if parent.children and (present := parent.children.get(own_name)) is not None:
            self.remove(present, name)
        return parent, own_name

    def _add(self, parent: Entry, own_name: str, inode: int) -> Entry:
        entry = self.ledger.add(parent, own_name, inode)
        if self._unsent is not None:
            self._unsent.append(entry)
        elif self._stream.is_open:
            deque(self._send(entry), maxlen=0)
        else:  # a gate that is still shut must not pass what depends on it
            entry.is_sent = True
            self._stream.log(records.FILE, b"")
        return entry

    # -- contents ----------------------------------------------------------------------------------

    def change(self, operation: int, inode: int, number: int, data: bytes | memoryview = b"") -> None:
        """A write to a file, or a change of its size."""
        if (name := self._names.get(inode) or self._sent_name(inode)) is not None:
            self._stream.log(operation, name, number, data)

    def send_status(self, entry: Entry) -> None:
        if entry.is_sent and (name := self.ledger.name_of(entry)) is not None:
            with self._locations.found(name, entry.inode) as found:
                if found is not None:
                    self._log_status(records.STATUS, os.fsencode(name), found.status)

    def send_owners(self) -> None:
        """A container with another user gets all files, and the top folder last (owners.py)."""
        owner = os.fstat(self._locations.files).st_uid
        for entry in self.ledger.top.walk() if owner != self._owner else [self.ledger.top]:
            self.send_status(entry)
        self._owner = owner

    def extend_list(self, name: str, items: Iterable[object]) -> None:
        """For a list in JSON that only the secondary has, until the process ends. An app may add
        thousands of items, one at a time."""
        listed = self._lists.setdefault(name, bytearray())
        end = len(listed)
        listed += b"".join(b"," + json.dumps(item).encode() for item in items)
        if self._unsent is None:  # else the fill may still send an older one
            self._send_list(name, end)

    def remove_lists(self, names: Iterable[str]) -> None:
        self._lists.clear()
        for name in names:
            self._stream.log(records.REMOVE, os.fsencode(name))

    def _send_list(self, name: str, start: int) -> None:
        text, encoded = self._lists[name][start:] + b"]", os.fsencode(name)
        if not start:
            text[:1] = b"["
            self._log_status(records.FILE, encoded, os.fstat(self._locations.files))
        for at in range(0, len(text), PIECE_BYTES):
            self._stream.log(records.WRITE, encoded, start + at, text[at : at + PIECE_BYTES])

    def _sent_name(self, inode: int) -> bytes | None:
        for entry in self.ledger.with_inode(inode):
            if entry.is_sent:
                if len(self._names) >= NAMES_CACHED_MAX:
                    self._names.clear()
                return self._names.setdefault(inode, os.fsencode(self.ledger.name_of(entry) or ""))
        return None

    def _send(self, entry: Entry) -> Generator[None]:
        """It pauses after each piece. Meanwhile the app may write, rename or remove the file."""
        if entry.is_sent or (name := self.ledger.name_of(entry)) is None:
            return
        if entry.parent is None or entry.children is not None:
            self._send_folders(entry)
            return
        self._send_folders(entry.parent)
        linked, entry.is_sent = self._sent_name(entry.inode), True
        if linked is not None:
            self._stream.log(records.HARD_LINK, os.fsencode(name), 0, linked)
            return
        with self._locations.found(name, entry.inode) as found:
            if found is None:
                raise OSError(errno.ESTALE, "another program has changed its files")
            if stat.S_ISLNK(found.status.st_mode):
                target = os.readlink(b"", dir_fd=found.descriptor)
                self._log_status(records.SYMLINK, os.fsencode(name), found.status, target)
            else:
                self._log_status(records.FILE, os.fsencode(name), found.status)
                if found.status.st_size:
                    yield from self._send_content(entry, found)

    def _send_content(self, entry: Entry, found: trees.Found) -> Generator[None]:
        pieces, end = trees.pieces_of(found, PIECE_BYTES), 0
        while self._stream.is_open and (name := self._present_name(entry)) is not None:
            if (piece := next(pieces, None)) is None:
                if (status := os.fstat(found.descriptor)).st_size != end:  # it may end with a hole
                    self._stream.log(records.RESIZE, name, status.st_size)
                self._log_status(records.STATUS, name, status)
                return
            self._stream.log(records.WRITE, name, *piece)
            end = piece[0] + len(piece[1])
            yield

    def _present_name(self, entry: Entry) -> bytes | None:
        """A hard link may outlast the name with which its sending began."""
        name = self.ledger.name_of(entry)
        return self._sent_name(entry.inode) if name is None else os.fsencode(name)

    def _send_folders(self, folder: Entry) -> None:
        if not folder.is_sent:
            if folder.parent is not None:
                self._send_folders(folder.parent)
            name, folder.is_sent = self.ledger.name_of(folder) or "", True
            operation = records.FOLDER if name else records.STATUS
            self._log_status(operation, os.fsencode(name), self._locations.folder_status(name))

    def _log_status(self, operation: int, name: bytes, status: os.stat_result, more: bytes = b"") -> None:
        self._stream.log(operation, name, 0, records.packed_status(status, self._root_id) + more)

    # -- the fill ----------------------------------------------------------------------------------

    @property
    def unsent(self) -> int | None:
        """The count of entries that the fill still has before it; None: there is no fill."""
        return None if self._unsent is None else len(self._unsent)

    def begin_fill(self) -> None:
        self.end_fill()
        self._names.clear()
        self._unsent, self.filled = deque(self.ledger.top.walk()), 0
        for entry in self._unsent:
            entry.is_sent = False

    def fill(self) -> bool:
        """Go on for a moment, if the stream has room. Returns whether all is sent."""
        end_s = time.monotonic() + FILL_STEP_S
        while self._stream.has_room and time.monotonic() < end_s:
            if self._sending is None:
                if not self._unsent:
                    self.end_fill()
                    for name in self._lists:
                        self._send_list(name, 0)
                    return True
                self._sending = self._send(self._unsent.popleft())
            if next(self._sending, self) is self:
                self._sending = None
                self.filled += 1
        return False

    def end_fill(self) -> None:
        if self._sending is not None:
            self._sending.close()
        self._unsent = self._sending = None
