"""Migrates at the end of `django.setup()`: the settings are final then, and the app has not yet
imported its views. No Django is imported for this."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial, wraps
from typing import Any, NoReturn

from idunno.sandbox.child.after_import import after_import

_NEED_NO_TABLES = (
    *("migrate", "makemigrations", "showmigrations", "sqlmigrate", "squashmigrations"),
    *("check", "collectstatic", "compilemessages", "test"),
)
"""Commands that may come before the project's own `migrate`."""
_MIGRATE = "django.core.management.commands.migrate"


class Hooks:
    """For an app with one process. Its failures are of the class `error`."""

    def __init__(self, error: type[BaseException]) -> None:
        self._error = error
        self._settled: set[str] = set()
        self._is_migrating = False

    def install(self) -> None:
        after_import({"django": self._patch_setup, _MIGRATE: self._patch_command})

    @contextmanager
    def turn(self) -> Iterator[set[str]]:
        """The context in which no other process migrates. It has the paths of the databases that
        this start is done with, and the caller adds to them."""
        yield self._settled

    def fail(self, reason: str) -> NoReturn:
        raise self._error(reason) from None

    @contextmanager
    def _migrating(self) -> Iterator[set[str]]:
        self._is_migrating = True
        try:
            with self.turn() as settled:
                yield settled
        finally:
            self._is_migrating = False

    def _patch_setup(self, django: Any) -> None:
        original = django.setup

        @wraps(original)
        def setup(*arguments: Any, **options: Any) -> None:
            original(*arguments, **options)
            if not (self._is_migrating or _needs_no_tables(sys.argv)):
                self._migrate()

        django.setup = setup

    def _migrate(self) -> None:
        from idunno.sandbox.migrations.migrating import MigrationFailed, migrate_all

        try:
            with self._migrating() as settled:
                settled.update(migrate_all(settled))
        except MigrationFailed as error:
            self.fail(str(error))

    def _patch_command(self, module: Any) -> None:
        original = module.Command.handle

        @wraps(original)
        def handle(command: Any, *arguments: Any, **options: Any) -> None:
            from idunno.sandbox.migrations.migrating import run_own

            if self._is_migrating:
                original(command, *arguments, **options)
                return
            with self._migrating() as settled:
                settled.update(run_own(command, partial(original, command, *arguments), options, settled))

        module.Command.handle = handle


def _needs_no_tables(words: list[str]) -> bool:
    return len(words) > 1 and words[1] in _NEED_NO_TABLES
