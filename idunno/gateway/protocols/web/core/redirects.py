# Keeps an app's redirects from misusing a client that follows them.
#
# Rule 1: clients may repeat the method and their key. So below /web/, only a GET or HEAD is led out
#         of the app: another route of the gateway would act with the caller's rights.
# Rule 2: for another host, clients drop Authorization but keep X-API-Key.
from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final
from urllib.parse import unquote_to_bytes

from idunno.gateway.access.core.keys import has_key
from idunno.gateway.http.errors import BadGateway

_split: Final = re.compile(rb"(https?://([^/?#]+))?([^?#]*)(.*)", re.IGNORECASE | re.DOTALL).fullmatch
_may_name_a_host: Final = re.compile(rb"^//|^[^/]*:|\\|[^!-~]").search


def checked_location(location: bytes, root: bytes, method: bytes, headers: Mapping[bytes, bytes]) -> bytes:
    """The Location for a request with this method and these headers. A path that ignores `root` is
    moved below it. Raises BadGateway."""
    parts = _split(location)
    assert parts is not None
    origin, host, path, rest = parts.groups(b"")
    is_foreign = host not in (b"", headers.get(b"host")) or _may_name_a_host(path)
    if not is_foreign and not (root and b".." in unquote_to_bytes(path).split(b"/")):
        is_outside = (origin or path.startswith(b"/")) and not (path + b"/").startswith(root + b"/")
        return origin + root + path + rest if is_outside else location
    if is_foreign and has_key(headers.get(b"x-api-key", b"")):
        raise BadGateway("the app redirects to another site, which would get your key: send it as Authorization")
    if root and method not in (b"GET", b"HEAD"):
        raise BadGateway("below /web/, only a GET may be redirected out of the app: give the app its own address")
    return location
