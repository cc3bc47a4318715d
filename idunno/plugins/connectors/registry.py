# The connectors to outside systems, by the scheme of a URL. Each is one folder and one extra.
from __future__ import annotations

import importlib
import importlib.util
import re
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple, cast

from idunno.base.errors import InvalidArgument

if TYPE_CHECKING:  # the core names the roles by these
    from idunno.plugins.connectors.interface.brokers import Consumer as Consumer
    from idunno.plugins.connectors.interface.brokers import Producer as Producer
    from idunno.plugins.connectors.interface.brokers import StreamSpec
    from idunno.plugins.connectors.interface.databases import Database
    from idunno.plugins.connectors.interface.stores import Bucket as Bucket
    from idunno.plugins.connectors.interface.stores import Object as Object
    from idunno.plugins.connectors.interface.stores import Objects as Objects
    from idunno.plugins.connectors.s3.locations import Versions

_SCHEME: Final = re.compile(r"((?:jdbc:)?[A-Za-z][A-Za-z0-9+]*)://")  # as a path, JDBC's would show its password


class Connector(NamedTuple):
    name: str
    """Of its folder, and of its extra."""
    library: str
    """The module that the extra installs."""
    kind: Literal["broker", "database", "store"]
    """A broker carries streams. The others hold the data of jobs, in tables or in files."""

    def is_installed(self) -> bool:
        return importlib.util.find_spec(self.library) is not None

    @property
    def install_command(self) -> str:
        from idunno.base.installing.python import extra_command  # every command imports this module

        return extra_command(self.name)

    def check_installed(self) -> None:
        """Raises InvalidArgument, as do the methods that load a role's module."""
        if not self.is_installed():
            raise InvalidArgument(f"the {self.name} connector needs an extra: run `{self.install_command}`")

    def consumer(self, stream: StreamSpec, attempt: int) -> Consumer:
        return cast("Consumer", self._load("reader").Reader(stream, attempt))

    def producer(self, url: str) -> Producer:
        return cast("Producer", self._load("writer").Writer(url))

    def database(self) -> Database:
        return cast("Database", self._load("database"))

    def bucket(self, url: str, *, reads_only: bool) -> Bucket:
        return cast("Bucket", self._load("store").open_bucket(url, reads_only=reads_only))

    def objects(self, url: str) -> Objects:
        return cast("Objects", self._load("backups").Prefix(url))

    def versions(self) -> Versions:
        return cast("Versions", self._load("locations").Versions())

    def _load(self, module: str) -> Any:
        self.check_installed()
        return importlib.import_module(f"idunno.plugins.connectors.{self.name}.{module}")


_S3: Final = Connector("s3", "obstore", "store")
_POSTGRES: Final = Connector("postgres", "adbc_driver_postgresql", "database")
_REDIS: Final = Connector("redis", "redis", "broker")
CONNECTORS: Final = {
    "s3": _S3,
    "s3a": _S3,  # as Spark writes it
    "postgresql": _POSTGRES,
    "postgres": _POSTGRES,
    "kafka": Connector("kafka", "confluent_kafka", "broker"),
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


def connector_for(url: str) -> Connector:
    """For a URL that was checked before."""
    connector = connector_of(url)
    assert connector is not None
    return connector


def without_secrets(url: str) -> str:
    """The URL for messages and logs: without user, password and query. Users do not escape
    passwords, so all before the last @ is left out."""
    if connector_of(url) is _S3 and not re.search("[:@]", url.split("/")[2]):
        return url  # it has no login, and @, ? and # are part of its key
    scheme, (base, *query) = url.partition(":")[0], re.split("[?#;&]", url, maxsplit=1)
    if query and "@" in query[0]:  # either the @ or the ? may be part of a password
        return f"{scheme}://..."
    return f"{scheme}://{base.rpartition('@')[2]}" if "@" in base else base
