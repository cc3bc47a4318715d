# The connectors to outside systems, by the scheme of a URL. Each is one folder and one extra.
from __future__ import annotations

import importlib
import importlib.util
import re
from typing import Any, Final, NamedTuple

from idunno.base.errors import InvalidArgument

_SCHEME: Final = re.compile(r"((?:jdbc:)?[A-Za-z][A-Za-z0-9+]*)://")  # as a path, JDBC's would show its password


class Connector(NamedTuple):
    name: str
    """Of its folder, and of its extra."""
    library: str
    """The module that the extra installs."""
    is_broker: bool = False
    """It carries streams (features/streams/core/brokers.py). The others hold the data of jobs."""
    is_database: bool = False
    """An input is a query, and an output is a table."""

    def is_installed(self) -> bool:
        return importlib.util.find_spec(self.library) is not None

    @property
    def install_command(self) -> str:
        from idunno.base.installing.python import extra_command  # every command imports this module

        return extra_command(self.name)

    def load(self) -> Any:
        """Its `client` module. Raises InvalidArgument."""
        if not self.is_installed():
            raise InvalidArgument(f"the {self.name} connector needs an extra: run `{self.install_command}`")
        return importlib.import_module(f"idunno.plugins.connectors.{self.name}.client")


_S3: Final = Connector("s3", "obstore")
_POSTGRES: Final = Connector("postgres", "adbc_driver_postgresql", is_database=True)
_REDIS: Final = Connector("redis", "redis", is_broker=True)
CONNECTORS: Final = {
    "s3": _S3,
    "s3a": _S3,  # as Spark writes it
    "postgresql": _POSTGRES,
    "postgres": _POSTGRES,
    "kafka": Connector("kafka", "confluent_kafka", is_broker=True),
    "redis": _REDIS,
    "rediss": _REDIS,
}


def scheme_of(url: object) -> str:
    """In lower case. Empty if this is not a string, or not a URL."""
    found = _SCHEME.match(url) if isinstance(url, str) else None
    return found[1].lower() if found else ""


def connector_of(url: object) -> Connector | None:
    """None: this is not a string, or not the URL of a connector."""
    scheme = scheme_of(url)
    is_sqlalchemy = scheme.startswith("postgresql+")  # which names its driver there
    return _POSTGRES if is_sqlalchemy else CONNECTORS.get(scheme)


def without_secrets(url: str) -> str:
    """The URL for messages and logs: without user, password and query. Users do not escape
    passwords, so all before the last @ is left out."""
    if connector_of(url) is _S3 and not re.search("[:@]", url.split("/")[2]):
        return url  # it has no login, and @, ? and # are part of its key
    scheme, (base, *query) = url.partition(":")[0], re.split("[?#;&]", url, maxsplit=1)
    if query and "@" in query[0]:  # either the @ or the ? may be part of a password
        return f"{scheme}://..."
    return f"{scheme}://{base.rpartition('@')[2]}" if "@" in base else base
