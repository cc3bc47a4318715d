"""The database servers in Django's settings, and the drivers that they need."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Final, NamedTuple

from idunno.models.requirements.lines import name_of
from idunno.planner.needs.code import Code
from idunno.planner.needs.django_settings import server_settings


class Product(NamedTuple):
    """A kind of database server."""

    name: str
    port: int
    driver: str
    other_drivers: tuple[str, ...]  # and the packages that bring one


_POSTGRESQL: Final = Product(
    "PostgreSQL", 5432, "psycopg2-binary", ("psycopg", "psycopg2", "psycopg2cffi", "django-heroku", "django-on-heroku")
)
_PRODUCTS: Final = {
    **dict.fromkeys(("postgres", "postgresql", "postgresql_psycopg2", "pgsql", "postgis"), _POSTGRESQL),
    "mysql": Product("MySQL", 3306, "mysqlclient", ("pymysql", "mysql", "mysql-connector-python")),
    "oracle": Product("Oracle", 1521, "oracledb", ("cx-oracle",)),
}
"""By the last part of Django's ENGINE, or by the scheme of a URL."""


class DatabaseServer(NamedTuple):
    """One that an app is sure to use, and its settings module."""

    product: Product
    port: int
    file: str


def database_servers(code: Code, environment: Mapping[str, str]) -> Iterator[DatabaseServer]:
    """`environment`: with UNKNOWN as the value of a secret. Raises OSError."""
    for module, engine, port in server_settings(code, environment):
        if product := _PRODUCTS.get(engine.rpartition(".")[2]):
            yield DatabaseServer(product, port or product.port, module)


def lacking_drivers(code: Code, environment: Mapping[str, str], requirements: Collection[str]) -> list[str]:
    """Django does not start without them. Raises OSError."""
    listed = set(map(name_of, requirements))
    products = {server.product for server in database_servers(code, environment)}
    return sorted(one.driver for one in products if listed.isdisjoint({one.driver, *one.other_drivers}))
