# One connection to a Redis server, and its errors as reasons that users can act on.
#
# Rule 1: nothing is repeated here, since only the caller knows whether that is safe.
# Rule 2: replies are plain RESP2, which is the same in all versions of the server and the library.
from __future__ import annotations

from typing import Any, Final

import redis
from redis import exceptions

from idunno.plugins.connectors.common.environment import read_environment
from idunno.plugins.connectors.interface import InvalidArgument, Unavailable
from idunno.plugins.connectors.interface.brokers import parse

WAIT_S: Final = 3.0
"""For one response. A stream must notice soon that it should stop."""

Command = tuple[str | bytes | int, ...]

_VARIABLES: Final = {"USERNAME": None, "PASSWORD": "REDISCLI_AUTH", "CACERT": None, "CERT": None, "KEY": None}
_CAUSES: Final = (
    (exceptions.AuthenticationError, "authentication failed; check the user and the password"),
    (exceptions.NoPermissionError, "not authorized"),
    (exceptions.OutOfMemoryError, "the server is out of memory; trim its streams, or raise maxmemory"),
    (exceptions.ReadOnlyError, "the server is a read-only replica; the URL must name the primary"),
    (exceptions.BusyLoadingError, "the server is starting"),
    (exceptions.TimeoutError, "the server does not respond"),
)
_CAUSES_BY_TEXT: Final = {
    "WRONGTYPE": "the key is not a stream; delete it, or use another name",
    "[SSL": "TLS failed; check the certificates, and that the port has TLS",
}


class Connection:
    def __init__(self, url: str) -> None:
        self.address = address = parse(url)
        self.key = address.name
        found = read_environment(address, _VARIABLES)
        self._secrets = [found[name] for name in ("PASSWORD", "KEY") if name in found]
        options: dict[str, Any] = {
            "host": address.hosts[0][0],
            "port": address.hosts[0][1],
            "db": address.database,
            "username": address.settings.get("username", found.get("USERNAME")),
            "password": found.get("PASSWORD"),
            "protocol": 2,
            "socket_timeout": WAIT_S,
            "socket_connect_timeout": WAIT_S,
            "socket_keepalive": True,
        }
        if options["username"] and not options["password"]:
            raise InvalidArgument(
                self.about(f"a user needs a password: set {address.variable('PASSWORD')} on this node")
            )
        if address.tls:
            options |= {
                "ssl_ca_certs": address.settings.get("cacert", found.get("CACERT")),
                "ssl_certfile": found.get("CERT"),
                "ssl_keyfile": found.get("KEY"),
                "ssl_password": "",  # or OpenSSL asks a terminal for the password of an encrypted key
                "ssl_check_hostname": True,  # not the default before redis-py 6
            }
        self._link: Any = (redis.SSLConnection if address.tls else redis.Connection)(**options)
        self._connected = False

    def call(self, *commands: Command) -> list[Any]:
        """The replies. Those inside the reply to EXEC may be errors. Raises Unavailable."""
        try:
            if self._connected and self._is_stale():
                self.close()
            self._link.send_packed_command(self._link.pack_commands(commands))
            replies = [self._link.read_response() for _ in commands]
        except (exceptions.RedisError, OSError) as error:
            self.close()  # which ends a transaction, and drops the other replies
            raise self.failure(error) from None
        self._connected = True
        return replies

    def failure(self, error: Exception) -> Unavailable:
        text = str(error).rstrip(". ")
        causes = [
            *(cause for kind, cause in _CAUSES if isinstance(error, kind)),
            *(cause for sign, cause in _CAUSES_BY_TEXT.items() if sign in text),
            "the server refuses a command"
            if isinstance(error, exceptions.ResponseError)
            else "the server cannot be reached",
        ]
        text = text.partition(", with args beginning with")[0]  # which may be a part of the password
        for secret in self._secrets:
            text = text.replace(secret, "...")
        return Unavailable(self.about(f"{causes[0]} ({text})"))

    def about(self, text: str) -> str:
        return f"Redis stream {self.key} at {self.address.servers}: {text}"

    def close(self) -> None:
        self._connected = False
        self._link.disconnect()

    def _is_stale(self) -> bool:
        """A server closes idle connections, which is no failure."""
        try:
            return bool(self._link.can_read())
        except exceptions.ConnectionError:
            return True
