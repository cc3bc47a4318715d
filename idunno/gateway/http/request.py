# One HTTP request, and how to respond to it.
from __future__ import annotations

import asyncio
import html
import logging
import math
from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import TYPE_CHECKING, Final
from urllib.parse import quote, unquote

import msgspec

from idunno.base.errors import Exhausted, IdunnoError, InternalError
from idunno.gateway.http.config import STRANGER_BYTES_MAX
from idunno.gateway.http.errors import MethodNotAllowed, WrongKey
from idunno.wire.http_keys import UNLIMITED

if TYPE_CHECKING:
    from idunno.gateway.access.core.keys import KeyState
    from idunno.gateway.http.connection import Connection
    from idunno.gateway.http.memory import Account
    from idunno.gateway.http.uploads import Upload

log: Final = logging.getLogger(__name__)

JSON: Final = b"application/json"
"""Without a charset: some clients show an error's text only for exactly this type."""
TEXT: Final = b"text/plain; charset=utf-8"
HTML: Final = b"text/html; charset=utf-8"
PAGE: Final = """<!doctype html>
<html lang="en"><meta name="viewport" content="width=device-width"><title>{title}</title>
<h1>{title}</h1>
<p>{text}</p>
"""
PAGE_HEADERS: Final = b"cache-control: no-store\r\ncontent-security-policy: default-src 'none'\r\n"
SIGN_IN: Final = (
    "This app is private. Reload the page, and sign in with any user name and your key as the password. "
    "If you have no valid key, ask the app's owner for one."
)
RETRY_AFTER: Final = b"retry-after: 1\r\n"
BASIC_CHALLENGE: Final = b'www-authenticate: Basic realm="idunno: any user name, and your key as the password"\r\n'
APP_HOST: Final = b":app"
"""Marks the headers of a request for a web app's host name, and is cached with them. No real header
has this name."""
PUBLIC_HOST: Final = b":public"
"""A second mark, if that host needs no key."""
NO_HOST: Final = b":unknown"
"""Marks those of a request for a host name that is not served."""
DOMAIN_HOST: Final = b":domain"
"""Marks those of a request for the cluster's domain itself, which needs a key at every address."""
REASONS: Final = {status.value: status.phrase.encode() for status in HTTPStatus} | {
    499: b"Client Closed Request",
}

NOTE_BYTES_MAX: Final = 2_000
"""By default, nginx allows 4 KiB for all headers of a response."""
_PRINTABLE: Final = "".join(map(chr, range(0x20, 0x7F))).replace("%", "")


class Siblings:
    """Shared by the requests whose heads are equal apart from Content-Length."""

    __slots__ = ("handler",)

    def __init__(self) -> None:
        self.handler: Handler | None = None  # while it is set, it gets these requests before their own handler


class Request:
    """`body` is complete when the handler is called, unless there is an `upload`. The handler must
    respond once, then or later."""

    __slots__ = (
        *("began", "body", "connection", "handler", "headers", "id_header", "method", "note_header", "on_disconnect"),
        *("on_drain", "response", "siblings", "size", "target", "upload", "user", "key", "rights", "lines", "account"),
    )
    deadline = math.inf  # the client's own, by the gateway's clock. Only gRPC's calls have one

    def __init__(self, connection: Connection, account: Account, began: float = 0.0) -> None:
        self.connection = connection
        self.account = account  # it has counted `size`
        self.began = began  # when its first byte came
        self.user = ""  # the owner of the request's key
        self.key: KeyState | None = None
        self.rights = UNLIMITED  # of that key
        self.id_header = self.note_header = b""  # added to any response
        self.target = b""  # the path with its query, as sent
        self.headers: dict[bytes, bytes] = {}  # by lower-case name
        self.lines: list[tuple[bytes, bytes]] | None = None  # the headers one by one, if a name is repeated
        self.method = b""
        self.body = b""
        self.upload: Upload | None = None  # instead of `body`: see Site.upload_path and heads.FOR_APP
        self.handler: Handler | None = None
        self.on_disconnect: Callable[[], object] | None = None  # called if the client leaves before the response
        self.on_drain: Callable[[], object] | None = None  # called when a streamed response may go on
        self.size = 0  # bytes counted for the body
        self.response: bytes | None = None
        self.siblings: Siblings | None = None  # only with a cached head, and nothing else in flight on its connection

    def respond(self, body: bytes, status: int = 200, kind: bytes = JSON, headers: bytes = b"") -> None:
        """`headers`: additional lines, each ending in CRLF."""
        self.connection.respond(self, status, body, kind, headers)

    def respond_json(self, value: object, status: int = 200, headers: bytes = b"") -> None:
        self.respond(msgspec.json.encode(value), status, JSON, headers)

    def set_note(self, note: str) -> None:
        """For any response to this request. `%` and all but printable ASCII are percent-encoded."""
        value = quote(note.strip(), safe=_PRINTABLE, errors="replace")
        if len(value) > NOTE_BYTES_MAX:
            value = (
                quote(unquote(value[:NOTE_BYTES_MAX], errors="ignore"), safe=_PRINTABLE) + "..."
            )  # between characters
        self.note_header = b"idunno-note: %b\r\n" % value.encode() if value else b""

    def begin_stream(self, kind: bytes, headers: bytes = b"") -> None:
        """Respond in pieces: `stream` sends each, and `end_stream` ends the response. Raises
        InvalidArgument."""
        self.connection.begin_stream(self, kind, headers)

    def stream(self, piece: bytes) -> bool:
        """Returns False if the client has left, or has no room for more until `on_drain`."""
        return self.connection.stream(self, piece)

    def end_stream(self) -> None:
        self.connection.end_stream(self)

    def break_stream(self) -> None:
        """End the connection, so that the client cannot take what it has got for all."""
        self.connection.abort()
        self.response = b""

    def refuse(self, error: IdunnoError) -> None:
        if isinstance(error, WrongKey):
            asyncio.get_running_loop().call_later(error.delay_s, self._refuse, error)
        else:
            self._refuse(error)

    def _refuse(self, error: IdunnoError) -> None:
        if not self.is_over:
            site, headers = self.connection.site, b""
            is_for_app = APP_HOST in self.headers
            if site.below is not None and not is_for_app and self.target.startswith(site.below[0]):
                status, body, kind, headers = site.below[1](self, error)
            elif wants_page(self.headers):
                status, body, kind, headers = error.http_status, refusal_page(error), HTML, PAGE_HEADERS
            else:
                status, body, kind = self.connection.refusal(error)
            headers += BASIC_CHALLENGE if is_for_app and status == 401 else error_headers(error)
            self.respond(body, status, kind, headers)

    def handle(self, handler: Handler) -> None:
        """Call `handler`, and respond with the error that it raises."""
        try:
            handler(self)
        except IdunnoError as error:
            self.refuse(error)
        except Exception:
            log.exception("%s %s failed", self.method.decode(), self.logged_path)
            if not self.is_over:
                self.refuse(InternalError("internal error in idunno: see the node's log"))

    @property
    def logged_path(self) -> str:
        """The target without its query, which may hold a key or a user's data."""
        return self.target.partition(b"?")[0][:200].decode(errors="replace")

    @property
    def server_is_stopping(self) -> bool:
        """Clients should go to another node."""
        return self.connection.site.is_unready

    @property
    def is_public(self) -> bool:
        """Whether it is for a web app that anyone may call here."""
        return self.connection.site.is_public or PUBLIC_HOST in self.headers

    @property
    def is_stranger(self) -> bool:
        """Whether a route for anyone must keep details from it: it has no key where others need
        one, or a limited key."""
        needs_key = self.connection.site.needs_key or DOMAIN_HOST in self.headers
        return self.rights.is_limited or (needs_key and not self.user)

    def check_room(self) -> None:
        """Call this before a large response that needs no key. Strangers who do not read theirs
        would fill the memory of all requests. Raises Exhausted."""
        if self.is_stranger and not self.connection.site.memory.has_room_for_strangers:
            raise Exhausted("too many bytes are in flight for a request without a key: try again later")

    @property
    def may_be_large(self) -> bool:
        """Whether its headers allow a body that is too large to take from a stranger."""
        is_unknown = b"transfer-encoding" in self.headers or b"content-encoding" in self.headers
        return is_unknown or int(self.headers.get(b"content-length", 0)) > STRANGER_BYTES_MAX

    @property
    def is_over(self) -> bool:
        """Whether the request has a response, or the client left."""
        return self.response is not None

    def use_share(self, name: str) -> None:
        """Its bytes count for this app or model. Call it before its body is read."""
        self.account = self.account.memory.share(name).small

    def move_to(self, account: Account) -> None:
        before, self.account = self.account, account
        account.add(self.size)
        before.free(self.size)

    def replace_body(self, body: bytes) -> None:
        """Continue with a decoded body."""
        self.connection.hold(self, len(body))
        self.body = body


type Handler = Callable[[Request], None]
type Router = Callable[[Request], Handler]
"""Called when the headers have arrived, before its body is read. Raises IdunnoError to refuse
the request."""


def refusal(error: IdunnoError) -> tuple[int, bytes, bytes]:
    """Status, body and type of the response."""
    return error.http_status, msgspec.json.encode({"error": str(error), "code": error.code}), JSON


def wants_page(headers: Mapping[bytes, bytes]) -> bool:
    """Whether a browser shows the response, at an app's host or at an unknown one."""
    accepted = headers.get(b"accept", b"")
    is_java = b"image/gif" in accepted  # its URL connections ask for HTML by default
    return (APP_HOST in headers or NO_HOST in headers) and b"text/html" in accepted and not is_java


def refusal_page(error: IdunnoError) -> bytes:
    title = f"{error.http_status} {REASONS.get(error.http_status, b'').decode()}"
    text = SIGN_IN if error.http_status == 401 else str(error)
    return PAGE.format(title=title, text=html.escape(text)).encode(errors="replace")


def error_headers(error: IdunnoError) -> bytes:
    if isinstance(error, MethodNotAllowed):
        return b"allow: %b\r\n" % error.allowed.encode()
    if error.http_status == 401:
        return b"www-authenticate: Bearer\r\n"
    return RETRY_AFTER if error.http_status in (429, 503) else b""
