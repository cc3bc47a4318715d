# Prepares a user's URL for libpq, and keeps its password out of libpq's messages.
from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final
from urllib.parse import quote, unquote_to_bytes

from idunno.plugins.connectors.interface import InvalidArgument

DEFAULTS: Final = {
    "connect_timeout": "10",
    # A server that cannot be reached is given up after a minute, however long its query takes.
    "keepalives_idle": "30",
    "keepalives_interval": "10",
    "keepalives_count": "3",
    "tcp_user_timeout": "60000",
    "fallback_application_name": "idunno",
}
"""By itself, libpq waits for ever."""


def for_libpq(url: str, environment: Mapping[str, str]) -> str:
    """The URL with deadlines, and without SQLAlchemy's driver. Raises InvalidArgument."""
    address, _, query = url.partition("://")[2].partition("?")
    authority, _, database = address.partition("/")
    if "@" in database + query or "\0" in url:  # libpq would take a part of the password for a host
        raise InvalidArgument(
            "the PostgreSQL URL is ambiguous: in a password or parameter, write / as %2F, ? as %3F and @ as %40, "
            "or put the password in PGPASSWORD or ~/.pgpass"
        )
    login, at, hosts = authority.rpartition("@")
    login = ":".join(quote(unquote_to_bytes(part), safe="") for part in login.split(":", 1))
    defaults = [f"{name}={value}" for name, value in DEFAULTS.items()]
    if "PGCONNECT_TIMEOUT" in environment:
        del defaults[0]
    # Of repeated parameters, the last one counts. Arrow's text is UTF-8, whatever the database has.
    parameters = [*defaults, *filter(None, query.split("&")), "client_encoding=UTF8"]
    return f"postgresql://{login}{at}{hosts}/{database}?{'&'.join(parameters)}"


def without_url(message: str) -> str:
    """libpq quotes the part of a URL that it cannot parse, which may be a password."""
    is_about_syntax = re.search(r"\bURI\b|percent-encoded", message)
    return re.sub(r'(?s):? ?".*"', "", message) if is_about_syntax else message
