"""The SQLite files that Django's settings name, and what they lack."""

from __future__ import annotations

import errno
import os
import pkgutil
import tempfile
from contextlib import closing
from importlib.util import find_spec
from typing import Any, NamedTuple
from urllib.parse import parse_qs, quote, unquote, urlsplit

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections, router
from django.db.migrations.loader import MigrationLoader

LOCK_S = 10.0
"""How long a step waits for another connection's lock."""
HISTORY = "django_migrations"


class Database(NamedTuple):
    """An alias whose database is a SQLite file, which need not exist."""

    alias: str
    path: str  # without links
    is_opened_read_only: bool

    @property
    def name(self) -> str:
        return os.path.basename(self.path)

    @property
    def driver(self) -> Any:
        """Django's own, since two copies of SQLite in one process break each other's locks."""
        return connections[self.alias].Database

    def connect(self, mode: str = "rw") -> Any:
        """Without the project's options, whose pragmas may write to the file."""
        return self.driver.connect(f"file:{quote(self.path)}?mode={mode}", LOCK_S, isolation_level=None, uri=True)

    def is_writable(self) -> bool:
        if self.is_opened_read_only or (os.path.exists(self.path) and not os.access(self.path, os.W_OK)):
            return False
        try:  # SQLite creates its journal there, and `access` does not know the sandbox
            os.makedirs(os.path.dirname(self.path), exist_ok=True)
            tempfile.TemporaryFile(dir=os.path.dirname(self.path)).close()
        except OSError as error:
            return error.errno in (errno.ENOSPC, errno.EDQUOT)  # that must fail the migration
        return True


class Arrears(NamedTuple):
    """What a database lacks."""

    labels: frozenset[str]  # of the apps with migrations or tables to add
    has_history: bool
    is_empty: bool


def usable_connections() -> list[Any]:
    """The default one is first. An alias that the app never uses may lack its driver."""
    found = []
    for alias in sorted(connections, key=lambda one: one != DEFAULT_DB_ALIAS):
        try:
            found.append(connections[alias])
        except ImproperlyConfigured:
            continue
    return found


def file_of(connection: Any) -> Database | None:
    """None for a server, and for a database in memory."""
    name, options = str(connection.settings_dict["NAME"] or ""), {}
    if name.startswith("file:"):
        parts = urlsplit(name)
        name, options = unquote(parts.path), parse_qs(parts.query)
    if connection.vendor != "sqlite" or name in ("", ":memory:") or "://" in name or options.get("mode") == ["memory"]:
        return None
    is_read_only = options.get("mode") == ["ro"] or options.get("immutable", ["0"]) != ["0"]
    return Database(connection.alias, os.path.realpath(name), is_read_only)


def arrears_of(database: Database) -> Arrears:
    """It compares names, since importing all migrations would slow each start. Raises the
    driver's errors."""
    tables, applied = _contents(database)
    labels = set()
    for app in apps.get_app_configs():
        names = _migration_names(app.label)
        if names:
            is_behind = any((app.label, name) not in applied for name in names)
        else:
            is_behind = not tables.issuperset(model._meta.db_table.lower() for model in _models(app, database.alias))
        if is_behind:
            labels.add(app.label)
    return Arrears(frozenset(labels), HISTORY in tables, not tables)


def is_routed_to(alias: str) -> bool:
    return any(router.db_for_write(model) == alias for model in apps.get_models() if model._meta.managed)


def _contents(database: Database) -> tuple[set[str], set[tuple[str, str]]]:
    """Its tables, and its applied migrations."""
    if not os.path.exists(database.path):
        return set(), set()
    with closing(database.connect("ro" if database.is_opened_read_only else "rw")) as connection:
        tables = {name.lower() for (name,) in connection.execute("SELECT name FROM sqlite_master")}
        return tables, set(connection.execute(f"SELECT app, name FROM {HISTORY}") if HISTORY in tables else ())


def _migration_names(label: str) -> list[str]:
    package, _ = MigrationLoader.migrations_module(label)
    try:
        spec = find_spec(package) if package else None
    except ModuleNotFoundError:
        return []
    modules = pkgutil.iter_modules(spec.submodule_search_locations or []) if spec and spec.has_location else ()
    return [name for _, name, is_package in modules if not is_package and name[0] not in "_~"]


def _models(app: Any, alias: str) -> list[Any]:
    """Those that `migrate --run-syncdb` gives a table."""
    models = router.get_migratable_models(app, alias) if app.models_module else ()
    return [model for model in models if model._meta.can_migrate(connections[alias])]
