from __future__ import annotations

import os
from contextlib import closing

import pytest

from tests.connectors.postgres.server import Database, Postgres, environment


@pytest.fixture(scope="session")
def postgres():
    """Shared by all tests of a process, so none may kill it."""
    with Postgres("autovacuum=off", "jit=off", "shared_buffers=16MB") as server:
        yield server


def _isolate(patch, folder):
    for name in [name for name in os.environ if name.startswith("PG")]:
        patch.delenv(name)
    for name, value in environment(folder).items():
        patch.setenv(name, value)


@pytest.fixture(scope="session")
def _admin(postgres, tmp_path_factory):
    """Shared, since the driver reads much of the catalog when it connects."""
    with pytest.MonkeyPatch.context() as patch:
        _isolate(patch, tmp_path_factory.mktemp("libpq"))
        database = Database(postgres.url())
    with closing(database):
        yield database


@pytest.fixture
def db(_admin, monkeypatch, tmp_path):
    """A database whose schema `public` is empty."""
    _isolate(monkeypatch, tmp_path)
    _admin.run("ROLLBACK; DROP SCHEMA public CASCADE; CREATE SCHEMA public")
    return _admin
