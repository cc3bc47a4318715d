from __future__ import annotations

import os
from contextlib import closing

import pytest

from tests.connectors.postgres.server import Database, Postgres, environment


@pytest.fixture(scope="session")
def postgres():
    """Shared by all tests of a process, so none may kill it."""
    with Postgres() as server:
        yield server


@pytest.fixture
def db(postgres, monkeypatch, tmp_path):
    """A database whose schema `public` is empty."""
    for name in [name for name in os.environ if name.startswith("PG")]:
        monkeypatch.delenv(name)
    for name, value in environment(tmp_path).items():
        monkeypatch.setenv(name, value)
    with closing(Database(postgres.url())) as database:
        database.run("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
        yield database
