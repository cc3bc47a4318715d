"""The headers by which a proxy tells an app about a request's client and URL.

Apps trust them, so idunno removes those of a client: for every container, and at the domain's port.
"""

from __future__ import annotations

from typing import Final

_OF_A_PROXY: Final = frozenset(
    b"forwarded x-forwarded x-forwarded-for x-forwarded-host x-forwarded-port x-forwarded-prefix x-forwarded-proto "
    b"x-forwarded-protocol x-forwarded-scheme x-forwarded-server x-forwarded-ssl x-forwarded-path x-forwarded-uri "
    b"x-real-ip client-ip x-client-ip x-scheme x-script-name x-original-url x-rewrite-url x-sendfile-type "
    b"x-accel-mapping script-name path-info proxy".split()
)
_REMOTE_USER: Final = b"remote_user"
"""gunicorn can be set to take it from loopback. A login proxy's `Remote-User` passes."""


def is_of_a_proxy(name: bytes) -> bool:
    """`name` is in lower case. CGI makes its spellings with hyphens and with underscores one."""
    return name.replace(b"_", b"-") in _OF_A_PROXY or name == _REMOTE_USER
