# Opens a bucket, and turns obstore's errors into ours.
#
# Rule 1: no message has a credential. A server may repeat them in its response, so only the error
#         code is taken from that.
# Rule 2: a server that is gone or silent gives an error after about RETRY_S + REQUEST_S.
from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, Final

from obstore import exceptions
from obstore.store import S3Store

from idunno.base.errors import Conflict, IdunnoError, InvalidArgument, NotFound, PermissionDenied, Unavailable
from idunno.connectors.s3.client.settings import ANONYMOUS, Settings, find_settings

CONNECT_S: Final = 5.0
REQUEST_S: Final = 120.0
"""For one request with its body. So keep each to some megabytes: 8 MiB need 70 kB/s."""
SILENCE_S: Final = 15.0
"""Without a byte of the response. It would also count the time in which a body is sent."""
READ_S: Final = 900.0
"""For a response that keeps arriving."""
RETRY_S: Final = 20.0
"""How long a failing request is repeated. It is enough for a server to restart."""

_BUCKET: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,254}")
_CODE: Final = re.compile(r"<Code>(\w{1,64})</Code>")
_STATUS: Final = re.compile(r"status code: (\d{3})")
_CAUSE: Final = re.compile(r"(?i)connection (refused|reset)|timed out|dns error|invalid peer certificate|broken pipe")


@dataclass(frozen=True, slots=True)
class Bucket:
    name: str
    key: str
    """The URL's path, a key or a prefix, with no slash at either end. It may be empty."""
    settings: Settings
    store: S3Store = field(repr=False)
    """Of the whole bucket: its paths are full keys."""

    def url(self, key: str | None = None) -> str:
        return f"s3://{self.name}/{self.key if key is None else key}"

    def below(self, name: str) -> str:
        """The key of `name` under the URL's prefix."""
        return f"{self.key}/{name}" if self.key else name

    @contextmanager
    def errors(self, verb: str, key: str | None = None) -> Iterator[None]:
        """For a block that only calls obstore. `verb` is "read", "write", "list" or the like.

        Raises NotFound, PermissionDenied, Conflict (a condition failed), InvalidArgument,
        Unavailable.
        """
        try:
            yield
        except (exceptions.BaseError, FileNotFoundError) as error:
            raise self._translated(error, f"cannot {verb} {self.url(key)}") from None

    def _translated(self, error: Exception, what: str) -> IdunnoError:
        text, server = str(error), self.settings.endpoint or f"Amazon S3 in {self.settings.region}"
        code, status = _found(_CODE, text), _found(_STATUS, text)
        if code == "NoSuchBucket":
            return NotFound(f"{what}: {server} has no bucket {self.name}; check its name and AWS_ENDPOINT_URL")
        if isinstance(error, FileNotFoundError):
            return NotFound(f"{what}: {server} has no such object; check the bucket and the key")
        if isinstance(error, exceptions.AlreadyExistsError):
            return Conflict(f"{what}: it exists already; name another key")
        if isinstance(error, exceptions.PreconditionError):
            return Conflict(f"{what}: it was replaced meanwhile; try again when nothing writes to it")
        if isinstance(error, exceptions.InvalidPathError):
            return InvalidArgument(f"{what}: a key has an empty part, `.`, `..` or a control character; rename it")
        if "configured region" in text or code in ("PermanentRedirect", "AuthorizationHeaderMalformed"):
            return InvalidArgument(f"{what}: the bucket is not in {self.settings.region}; set AWS_REGION to its region")
        is_denied = isinstance(error, (exceptions.PermissionDeniedError, exceptions.UnauthenticatedError))
        if is_denied or status in ("401", "403") or code in ("ExpiredToken", "InvalidToken"):
            step = "check them and their permissions"
            if self.settings.origin == ANONYMOUS:
                step = "set AWS_PROFILE, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            reason = f" ({code})" if code else ""
            return PermissionDenied(f"{what}: {server} denies access with {self.settings.origin}{reason}; {step}")
        if status.startswith(("3", "4")) and status not in ("408", "429"):
            return InvalidArgument(f"{what}: {server} responds with {code or status}; check the URL and the endpoint")
        cause = _CAUSE.search(text.replace("TimedOut", "timed out"))
        reason = code or (f"status {status}" if status else cause[0].lower() if cause else "no valid response")
        return Unavailable(f"{what}: {server} is not available ({reason}); check the server, and try again")


def _found(pattern: re.Pattern[str], text: str) -> str:
    return found[1] if (found := pattern.search(text)) else ""


def split_url(url: str) -> tuple[str, str]:
    """The bucket and the key. As in AWS's tools, the key is literal: % and ? are part of it.
    Raises InvalidArgument."""
    name, _, key = url.partition("://")[2].partition("/")
    if not _BUCKET.fullmatch(name):  # not quoted: it may be KEY:SECRET@HOST
        raise InvalidArgument(
            "an S3 URL is s3://BUCKET/KEY: give credentials in AWS_* variables or ~/.aws, and a server in AWS_ENDPOINT_URL"
        )
    key = key.removesuffix("/")
    if key and (not key.isprintable() or {"", ".", ".."} & set(key.split("/"))):
        raise InvalidArgument(f"the key {key!r} has an empty part, `.`, `..` or a control character: name another")
    return name, key


def open_bucket(url: str, *, reads_only: bool = False) -> Bucket:
    """Sends nothing to the bucket, but may block for a moment while it looks for credentials.
    `reads_only`: no request has a large body, so SILENCE_S applies. Raises InvalidArgument."""
    name, key = split_url(url)
    settings = find_settings(os.environ)
    config: Any = {"region": settings.region, **settings.credentials}
    if settings.endpoint:
        config |= {"endpoint": settings.endpoint, "aws_endpoint_url_s3": settings.endpoint}
    options: Any = {
        "allow_http": settings.endpoint.startswith("http://"),
        "connect_timeout": timedelta(seconds=CONNECT_S),
        "timeout": timedelta(seconds=READ_S if reads_only else REQUEST_S),
        **({"read_timeout": timedelta(seconds=SILENCE_S)} if reads_only else {}),
    }
    try:
        store = S3Store(
            name,
            config=config,
            client_options=options,
            retry_config={
                "max_retries": 100,
                "retry_timeout": timedelta(seconds=RETRY_S),
                "backoff": {"init_backoff": timedelta(seconds=0.1), "max_backoff": timedelta(seconds=2), "base": 2},
            },
        )
    except (exceptions.BaseError, ValueError):  # the message may quote a value
        raise InvalidArgument(f"cannot open s3://{name}: an AWS_* variable has an invalid value; check them") from None
    return Bucket(name, key, settings, store)
