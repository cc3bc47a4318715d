"""Decides which databases to migrate, and runs Django's `migrate` on them.

Rule 1: nothing here opens a connection to a database server. Only the project's own command may.
Rule 2: the start fails only for a database that the project surely migrates. Any settings module
        names one, also that of an app which never uses it.
"""

from __future__ import annotations

import os
import sys
import traceback
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from django.apps import apps
from django.core.management import CommandError, call_command, get_commands, load_command_class
from django.db import DEFAULT_DB_ALIAS, connections

from idunno.sandbox.migrations.copies import OtherDatabase, on_copies
from idunno.sandbox.migrations.databases import Arrears, Database, arrears_of, file_of, is_routed_to, usable_connections

_ALLOW_IN_LOOP = "DJANGO_ALLOW_ASYNC_UNSAFE"


class MigrationFailed(CommandError):  # type: ignore[misc]
    """The databases are as they were."""


def migrate_all(settled: Collection[str]) -> list[str]:
    """Returns the paths of all SQLite files. `settled`: those to leave alone. Raises
    MigrationFailed."""
    files: dict[str, Database] = {}
    for database in sorted(filter(None, map(file_of, usable_connections())), key=lambda one: one.is_opened_read_only):
        files.setdefault(database.path, database)
    needed, spare = [], []
    for database in (one for one in files.values() if one.path not in settled):
        arrears = _arrears(database)
        if arrears is None or not arrears.labels:
            continue
        if not database.is_writable():
            _leave_read_only(database, arrears)
        elif database.alias == DEFAULT_DB_ALIAS or arrears.has_history or is_routed_to(database.alias):
            needed.append(database)
        elif arrears.is_empty:
            spare.append(database)
    if needed:
        _migrate_needed(needed)
    for database in spare:
        _migrate_spare(database)
    return list(files)


def run_own(command: Any, handle: Callable[..., Any], options: dict[str, Any], settled: Collection[str]) -> list[str]:
    """Run the project's own `migrate`, on a copy if it may change a SQLite file. Returns the paths
    that it has taken to a migration of its choice. Raises MigrationFailed."""
    database = file_of(connections[options["database"]])
    if database is None or database.path in settled:
        handle(**options)
        return []
    arrears = _arrears(database)
    if arrears is not None and (arrears.labels or options["app_label"]):
        with _attempt([database], closed=()) as progress:
            progress.follow(command, database)
            # An earlier version may have got its tables without migrations.
            handle(**{**options, "fake_initial": True})
    else:
        handle(**options)
    return [database.path] if options["migration_name"] else []


def _arrears(database: Database) -> Arrears | None:
    """None if it cannot be read, for a reason that a later start would meet too."""
    try:
        return arrears_of(database)
    except database.driver.DatabaseError as error:
        is_foreign = type(error) is database.driver.DatabaseError  # such as an encrypted file
        if not is_foreign and database.is_writable():
            raise MigrationFailed(f"the migrations of {database.name} cannot be read: {error}") from error
        _say(f"warning: {database.name} is not migrated: {error}")
        return None


def _leave_read_only(database: Database, arrears: Arrears) -> None:
    own = sorted(one for one in arrears.labels if not apps.get_app_config(one).name.startswith("django.contrib."))
    if own and arrears.has_history:
        raise MigrationFailed(
            f"{database.name} lacks migrations of {', '.join(own)}, and the app cannot write to it: "
            "let it write to that file and its folder, or ship the file migrated"
        )
    _say(f"warning: {database.name} is not migrated, because the app cannot write to it")


def _migrate_needed(databases: Sequence[Database]) -> None:
    try:
        _migrate(databases, closed=[one.alias for one in usable_connections() if one.vendor != "sqlite"])
    except MigrationFailed as error:
        if not isinstance(error.__cause__, OtherDatabase):
            raise
        _say(f"warning: {error}; only your own `migrate` may use a database server")


def _migrate_spare(database: Database) -> None:
    """Only `using()` can lead to it. A data migration that ignores its alias would run twice on
    another database."""
    try:
        _migrate([database], closed=[alias for alias in connections if alias != database.alias])
    except MigrationFailed as error:
        _say(f"warning: {error}")


def _migrate(databases: Sequence[Database], closed: Collection[str]) -> None:
    with _outside_event_loop(), _attempt(databases, closed) as progress:
        for database in databases:
            command = load_command_class(get_commands()["migrate"], "migrate")
            progress.follow(command, database)
            options = {"interactive": False, "run_syncdb": True, "fake_initial": True, "verbosity": 0}
            call_command(command, database=database.alias, **options)


class _Progress:
    """The migrations that commands have begun and finished."""

    def __init__(self) -> None:
        self.current = ""
        self.finished: list[str] = []

    def follow(self, command: Any, database: Database) -> None:
        own_callback = command.migration_progress_callback

        def callback(action: str, migration: Any = None, fake: bool = False) -> None:
            if action in ("apply_start", "unapply_start"):
                self.current = str(migration)
                if not command.verbosity:
                    _say(f"info: migrating a copy of {database.name}: {migration}")
            elif action in ("apply_success", "unapply_success"):
                self.current = ""
                self.finished.append(str(migration))
            own_callback(action, migration, fake)

        command.migration_progress_callback = callback


@contextmanager
def _attempt(databases: Sequence[Database], closed: Collection[str]) -> Iterator[_Progress]:
    """The context of commands that change all these databases, or none."""
    progress, names = _Progress(), " and ".join(one.name for one in databases)
    try:
        with on_copies(closed):
            yield progress
    except Exception as error:
        if not isinstance(error, (CommandError, OtherDatabase)):
            traceback.print_exc()
        step = f"the migration {progress.current}" if progress.current else "`migrate`"
        raise MigrationFailed(f"{step} has failed, and left {names} unchanged: {_described(error)}") from error
    _say(f"info: migrated {names}, with {len(progress.finished)} migration{'s' * (len(progress.finished) != 1)}")


@contextmanager
def _outside_event_loop() -> Iterator[None]:
    """uvicorn imports the app in its loop. Another thread could wait for that import forever."""
    is_set = _ALLOW_IN_LOOP in os.environ
    os.environ.setdefault(_ALLOW_IN_LOOP, "1")
    try:
        yield
    finally:
        if not is_set:
            del os.environ[_ALLOW_IN_LOOP]


def _described(error: Exception) -> str:
    return str(error) if isinstance(error, OtherDatabase) else f"{type(error).__name__}: {error}"


def _say(line: str) -> None:
    sys.stderr.write(f"{line}\n")
    sys.stderr.flush()
