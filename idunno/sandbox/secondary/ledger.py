"""The names that a volume has, as its sender knows them. Nothing here touches a disk."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

FOLDER: Final = -1
"""In the place of an inode."""
OF_IMAGE: Final = 0
"""Likewise, for a file that only a container's image has."""


class Entry:
    """A file, link or folder. There may be a million, so it has no other fields."""

    __slots__ = ("children", "inode", "is_sent", "own_name", "parent")

    def __init__(self, parent: Entry | None, own_name: str, inode: int) -> None:
        self.parent, self.own_name, self.inode = parent, own_name, inode
        self.children: dict[str, Entry] | None = {} if inode == FOLDER else None
        self.is_sent = False  # the secondary has it and its folders, and gets its changes

    def walk(self) -> Iterator[Entry]:
        """Each folder comes before its entries."""
        yield self
        for child in (self.children or {}).values():
            yield from child.walk()


class Ledger:
    """A tree of entries, and the entries of each inode."""

    def __init__(self) -> None:
        self.top = Entry(None, "", FOLDER)
        self._first: dict[int, Entry] = {}
        self._further: dict[int, list[Entry]] = {}  # hard links

    def find(self, name: str) -> Entry | None:
        entry: Entry | None = self.top
        for part in filter(None, name.split("/")):
            if entry is None or entry.children is None:
                return None
            entry = entry.children.get(part)
        return entry

    def name_of(self, entry: Entry) -> str | None:
        """None: it was removed."""
        parts = []
        while entry.parent is not None:
            parts.append(entry.own_name)
            entry = entry.parent
        return "/".join(reversed(parts)) if entry is self.top else None

    def has_inode(self, inode: int) -> bool:
        return inode in self._first

    def with_inode(self, inode: int) -> list[Entry]:
        return [self._first[inode], *self._further.get(inode, ())] if inode in self._first else []

    def add(self, parent: Entry, own_name: str, inode: int) -> Entry:
        """The name must be free."""
        entry = Entry(None, own_name, inode)
        _attach(entry, parent, own_name)
        if inode > OF_IMAGE and self._first.setdefault(inode, entry) is not entry:
            self._further.setdefault(inode, []).append(entry)
        return entry

    def move(self, entry: Entry, parent: Entry, own_name: str) -> None:
        """The new name must be free."""
        _detach(entry)
        _attach(entry, parent, own_name)

    def remove(self, entry: Entry) -> None:
        """With all below it."""
        _detach(entry)
        for one in entry.walk():
            if one.inode > OF_IMAGE:
                self._forget_inode(one)

    def _forget_inode(self, entry: Entry) -> None:
        first, further = self._first.pop(entry.inode), self._further.pop(entry.inode, [])
        if others := [one for one in (first, *further) if one is not entry]:
            self._first[entry.inode] = others.pop()
        if others:
            self._further[entry.inode] = others


def _attach(entry: Entry, parent: Entry, own_name: str) -> None:
    assert parent.children is not None
    entry.parent, entry.own_name, parent.children[own_name] = parent, own_name, entry


def _detach(entry: Entry) -> None:
    assert entry.parent is not None
    assert entry.parent.children is not None
    del entry.parent.children[entry.own_name]
    entry.parent = None
