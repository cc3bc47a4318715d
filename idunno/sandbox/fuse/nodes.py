"""The files that the kernel knows, and their known names. This module makes no system call."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Hashable, Sequence
from itertools import count
from typing import Final

from idunno.sandbox.fuse.protocol import ROOT_ID

type Name = tuple[Node, str]
"""A folder, and a name in it."""

_KINDS: Final = {kind << 12: kind << 12 for kind in range(16)}
"""All nodes of a kind share one object for its number."""


class Node:
    """An observer's File. There may be 100,000, so it has few fields."""

    __slots__ = ("folder", "holds", "id", "key", "kind", "name", "synced")

    def __init__(self, node_id: int, key: int, kind: int) -> None:
        self.id = node_id
        self.key = key
        self.kind = _KINDS[kind]
        self.folder: Node | None = None
        self.name = ""
        self.holds = 0  # the kernel's look-ups, and the known names in this folder
        self.synced: Hashable = None  # what `syncs` has noted. Each change resets it

    @property
    def inode(self) -> int:
        return self.key & (1 << 64) - 1

    @property
    def path(self) -> str | None:
        names, node = [], self
        while node.folder is not None:
            names.append(node.name)
            node = node.folder
        return "/".join(reversed(names)) if node.id == ROOT_ID else None

    def is_within(self, folder: Node) -> bool:
        node: Node | None = self
        while node is not None and node is not folder:
            node = node.folder
        return node is folder

    def path_of(self, name: str) -> str:
        """That of a name in this folder, which cannot be deleted while it has names."""
        return f"{path}/{name}" if (path := self.path) else name


def key_of(status: os.stat_result) -> int:
    return status.st_dev << 64 | status.st_ino


class Nodes:
    """All hard links of a file share one node, and so its pages and locks, unless they are twins.
    An id is never used twice. `on_forgotten` is called once nothing refers to a node."""

    def __init__(self, on_forgotten: Callable[[Node], None]) -> None:
        self.by_id: dict[int, Node] = {}
        self._by_key: dict[int, Node] = {}
        self._twins: dict[int, list[Node]] = {}  # all nodes of a key that has several
        self._other_names: dict[Node, dict[Name, None]] = {}
        self._ids = count(ROOT_ID)
        self._on_forgotten = on_forgotten

    def find(self, status: os.stat_result) -> Node | None:
        node = self._by_key.get(key_of(status))
        return node if node and node.kind == stat.S_IFMT(status.st_mode) else None

    def add(self, key: int, kind: int) -> Node:
        """A new node. Older ones with this key were of a file that is gone."""
        node = Node(next(self._ids), key, kind)
        self.by_id[node.id] = self._by_key[key] = node
        self._twins.pop(key, None)
        return node

    def add_twin(self, first: Node) -> Node:
        """Another node for the same file."""
        node = Node(next(self._ids), first.key, first.kind)
        self.by_id[node.id] = node
        self._twins.setdefault(node.key, [first]).append(node)
        return node

    def twins(self, node: Node) -> Sequence[Node]:
        """All nodes of its file, if there are several."""
        return self._twins.get(node.key, ())

    def retire(self, node: Node) -> None:
        """It is not found any more, since its inode number may be given to another file."""
        if node in (twins := self._twins.get(node.key, [])):
            twins.remove(node)
            self._by_key[node.key] = twins[0]
            if len(twins) == 1:
                del self._twins[node.key]
        elif self._by_key.get(node.key) is node:
            del self._by_key[node.key]

    def add_name(self, node: Node, folder: Node, name: str, *, is_only: bool = False) -> None:
        """The newest name is the one by which the file is reached."""
        if node.folder is folder and node.name == name:
            return
        folder.holds += 1
        if is_only:
            self._release(self._take_names(node))
        else:
            self.remove_name(node, folder, name)
        if node.folder is not None:
            self._other_names.setdefault(node, {})[node.folder, node.name] = None
        node.folder, node.name = folder, name

    def remove_name(self, node: Node, folder: Node, name: str) -> None:
        others = self._other_names.get(node, {})
        if node.folder is folder and node.name == name:
            node.folder, node.name = others.popitem()[0] if others else (None, "")
        elif (folder, name) in others:
            del others[folder, name]
        else:
            return
        if not others:
            self._other_names.pop(node, None)
        self._release([folder])

    def forget(self, node: Node, lookups: int) -> None:
        node.holds -= lookups - 1
        self._release([node])

    def _release(self, nodes: list[Node]) -> None:
        """Take one hold from each."""
        while nodes:
            node = nodes.pop()
            node.holds -= 1
            if not node.holds:
                del self.by_id[node.id]
                self.retire(node)
                nodes += self._take_names(node)
                self._on_forgotten(node)

    def _take_names(self, node: Node) -> list[Node]:
        """Returns their folders."""
        folders = [folder for folder, _ in self._other_names.pop(node, ())]
        if node.folder is not None:
            folders.append(node.folder)
        node.folder, node.name = None, ""
        return folders
