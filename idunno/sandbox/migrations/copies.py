"""Lets Django work on copies of its SQLite files, and then writes them back.

Rule 1: a database changes in one transaction of SQLite's, after all else has worked. So it stays
        whole after an error, a kill or a full disk, and keeps its inode, its owner and its links.
Rule 2: nobody else writes to a database that has a copy, because that would be overwritten.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from typing import Any, NoReturn

from idunno.sandbox.migrations.databases import Database, file_of, usable_connections

_BUSY, _LOCKED = 5, 6


class OtherDatabase(Exception):
    """A migration has tried to use a database that is closed to it."""


@contextmanager
def on_copies(closed: Collection[str] = ()) -> Iterator[None]:
    """The context in which this thread's connections lead to copies, each made at its first use.
    `closed`: the aliases that raise OtherDatabase."""
    copies: dict[str, _Copy] = {}

    def connect(database: Database, original: Any, parameters: dict[str, Any]) -> Any:
        if database.path not in copies:
            if not database.is_writable():
                return original(parameters)
            copies[database.path] = _Copy(database, os.path.join(folder, f"{len(copies)}.tmp"), held)
        return original({**parameters, "database": copies[database.path].path})

    with tempfile.TemporaryDirectory(prefix="idunno-migration-") as folder, ExitStack() as held:
        with ExitStack() as diverted:
            for connection in usable_connections():
                database = file_of(connection)
                if connection.alias in closed:
                    _divert(connection, partial(_refuse, connection.alias), diverted)
                elif database is not None:
                    _divert(connection, partial(connect, database, connection.get_new_connection), diverted)
            yield
        _write_back([copy for copy in copies.values() if copy.has_changed()])


def _divert(connection: Any, connect: Any, undo: ExitStack) -> None:
    connection.close()
    connection.get_new_connection = connect
    undo.callback(delattr, connection, "get_new_connection")
    undo.callback(connection.close)


def _refuse(alias: str, parameters: object) -> NoReturn:
    raise OtherDatabase(f"it also uses the database {alias!r}")


class _Copy:
    """`held` closes its connections."""

    def __init__(self, database: Database, path: str, held: ExitStack) -> None:
        self.database, self.path = database, path
        self.connection = held.enter_context(closing(database._replace(path=path).connect("rwc")))
        self._lock = None
        if os.path.exists(database.path):
            self._lock = held.enter_context(closing(database.connect()))
            self._lock.execute("BEGIN IMMEDIATE")
            with closing(database.connect()) as original:
                original.backup(self.connection, progress=partial(_check_lock, database))
        self._first_version = self._version()

    def has_changed(self) -> bool:
        return self._version() != self._first_version

    def unlock(self) -> None:
        if self._lock is not None:
            self._lock.rollback()

    def _version(self) -> object:
        return self.connection.execute("PRAGMA data_version").fetchall()


def _write_back(copies: Sequence[_Copy]) -> None:
    """None is committed until all have only their last page left, so a full disk changes none."""
    if not copies:
        return
    copy, *others = copies
    [(pages,)] = copy.connection.execute("PRAGMA page_count")

    def after_step(status: int, remaining: int, total: int) -> None:
        _check_lock(copy.database, status)
        if remaining or pages == 1:
            _write_back(others)

    with closing(copy.database.connect("rwc")) as original:
        copy.unlock()
        copy.connection.backup(original, pages=max(pages - 1, 1), progress=after_step)


def _check_lock(database: Database, status: int, *counts: int) -> None:
    """Python would try again forever."""
    if status in (_BUSY, _LOCKED):
        raise database.driver.OperationalError(f"{database.name} is locked by another connection")
