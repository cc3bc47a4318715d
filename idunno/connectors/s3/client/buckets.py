# Opens a bucket, and turns obstore's errors into ours.
#
# Rule 1: no message has a credential. A server may repeat them in its response, so only the error
#         code is taken from that.
# Rule 2: a server that is gone or silent gives an error after about RETRY_S + REQUEST_S.
# Rule 3: a request that is refused for its region, or for lack of a checksum, is repeated as the
#         server demands, and so are all later ones. Not every server takes checksums.
from __future__ import annotations

import asyncio
import os
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from datetime import timedelta
from typing import Any, Final, TypeVar

from obstore import exceptions
from obstore.store import S3Store

from idunno.base.errors import Conflict, IdunnoError, InvalidArgument, NotFound, PermissionDenied, Unavailable
from idunno.connectors.s3.client.regions import find_region
from idunno.connectors.s3.client.settings import ANONYMOUS, Settings, find_settings

T = TypeVar("T")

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
_CAUSE: Final = re.compile(r"(?i)connection (refused|reset)|timed out|dns error|broken pipe")
_CERTIFICATE_FAULT: Final = re.compile(r"InvalidCertificate\(\s*(?:Other\w*\(\s*)*(\w+)")
_WRONG_REGION: Final = ("PermanentRedirect", "AuthorizationHeaderMalformed", "IllegalLocationConstraintException")
_NO_CHECKSUM: Final = ("InvalidRequest", "MissingContentMD5")
"""How Amazon and MinIO refuse a write without a checksum to a bucket with Object Lock."""
_ERRORS: Final = (exceptions.BaseError, FileNotFoundError)


class Bucket:
    def __init__(
        self, name: str, key: str, settings: Settings, *, reads_only: bool, write_s: float | None = None
    ) -> None:
        """`write_s` replaces REQUEST_S. Raises InvalidArgument."""
        self.name = name
        self.key = key
        """The URL's path, a key or a prefix, with no slash at either end. It may be empty."""
        self._settings, self._reads_only = settings, reads_only
        self._write_s = write_s or REQUEST_S
        self._demands: dict[str, str] = {}  # the server's, as obstore's settings
        self._store = self._open_store()

    def url(self, key: str | None = None) -> str:
        return f"s3://{self.name}/{self.key if key is None else key}"

    def below(self, name: str) -> str:
        """The key of `name` under the URL's prefix."""
        return f"{self.key}/{name}" if self.key else name

    async def request(self, verb: str, key: str, send: Callable[[S3Store], Awaitable[T]]) -> T:
        """`send` may be called again. It gets a store of the whole bucket, whose paths are full
        keys. `verb` is "read", "write", "list" or "delete".

        Raises NotFound, PermissionDenied, Conflict (a condition failed), InvalidArgument,
        Unavailable.
        """
        while True:
            store = self._store
            try:
                return await send(store)
            except _ERRORS as error:
                await self._adapt(verb, str(error))
                if self._store is store:  # a concurrent request may have adapted it too
                    raise self._translated(error, f"cannot {verb} {self.url(key)}") from None

    async def pages(self, prefix: str, size: int = 1000) -> AsyncIterator[list[Any]]:
        """The objects below `prefix`, as obstore describes them. Raises as `request` does."""

        async def begin(store: S3Store) -> tuple[Any, list[Any]]:
            listing: Any = store.list(prefix or None, chunk_size=size)
            return listing, await anext(listing, [])

        listing, page = await self.request("list", prefix, begin)
        while page:
            yield page
            try:
                page = await anext(listing, [])
            except _ERRORS as error:
                raise self._translated(error, f"cannot list {self.url(prefix)}") from None

    async def _adapt(self, verb: str, refusal: str) -> None:
        """Replace the store if the refusal demands a setting. Each is changed at most once."""
        code, status = _found(_CODE, refusal), _found(_STATUS, refusal)
        if verb == "write" and code in _NO_CHECKSUM:
            self._demand("checksum_algorithm", "sha256")
        elif _is_wrong_region(refusal) or (status == "400" and not code):  # the response to HEAD has no body
            region = await asyncio.to_thread(find_region, self.name, self._settings, refusal)
            if region is not None and region != self._settings.region:
                self._demand("region", region)

    def _demand(self, setting: str, value: str) -> None:
        if setting not in self._demands:
            self._demands[setting] = value
            self._store = self._open_store()

    def _open_store(self) -> S3Store:
        settings, provider = self._settings, self._settings.credentials.provider
        config: Any = {"region": settings.region, **settings.credentials.config, **self._demands}
        if settings.endpoint:
            config |= {"endpoint": settings.endpoint, "aws_endpoint_url_s3": settings.endpoint}
        options: Any = {
            "allow_http": settings.endpoint.startswith("http://"),
            "connect_timeout": timedelta(seconds=CONNECT_S),
            "timeout": timedelta(seconds=READ_S if self._reads_only else self._write_s),
        }
        if self._reads_only:
            options["read_timeout"] = timedelta(seconds=SILENCE_S)
        if settings.certificates:
            options["root_certificate"] = settings.certificates
        retries: Any = {
            "max_retries": 100,
            "retry_timeout": timedelta(seconds=RETRY_S),
            "backoff": {"init_backoff": timedelta(seconds=0.1), "max_backoff": timedelta(seconds=2), "base": 2},
        }
        try:
            return S3Store(
                self.name, config=config, client_options=options, retry_config=retries, credential_provider=provider
            )
        except (exceptions.BaseError, ValueError):  # the message may quote a value
            raise InvalidArgument(
                f"cannot open s3://{self.name}: an AWS_* variable has an invalid value; check them"
            ) from None

    def _translated(self, error: Exception, what: str) -> IdunnoError:
        credentials, region = self._settings.credentials, self._demands.get("region", self._settings.region)
        text, server = str(error), self._settings.endpoint or f"Amazon S3 in {region}"
        code, status = _found(_CODE, text), _found(_STATUS, text)
        if credentials.provider is not None and credentials.provider.error is not None:
            return credentials.provider.error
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
        if _is_wrong_region(text):
            step = "AWS_REGION and AWS_ENDPOINT_URL" if self._settings.endpoint else "AWS_REGION"
            if "region" in self._demands:
                return InvalidArgument(f"{what}: {server} does not serve the bucket's region {region}; check {step}")
            return InvalidArgument(f"{what}: the bucket is not in {region}; set {step} for its region")
        if fault := _found(_CERTIFICATE_FAULT, text):
            return Unavailable(
                f"{what}: the certificate of {server} is not trusted ({fault}); it must be valid for that host, "
                "and signed by a CA of the system or in the PEM file that AWS_CA_BUNDLE names"
            )
        is_denied = isinstance(error, (exceptions.PermissionDeniedError, exceptions.UnauthenticatedError))
        if is_denied or status in ("401", "403") or code in ("ExpiredToken", "InvalidToken"):
            step = "check them and their permissions"
            if credentials.origin == ANONYMOUS:
                step = "set AWS_PROFILE, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            reason = f" ({code})" if code else ""
            return PermissionDenied(f"{what}: {server} denies access with {credentials.origin}{reason}; {step}")
        if status.startswith(("3", "4")) and status not in ("408", "429"):
            return InvalidArgument(f"{what}: {server} responds with {code or status}; check the URL and the endpoint")
        cause = _CAUSE.search(text.replace("TimedOut", "timed out"))
        reason = code or (f"status {status}" if status else cause[0].lower() if cause else "no valid response")
        return Unavailable(f"{what}: {server} is not available ({reason}); check the server, and try again")


def _is_wrong_region(refusal: str) -> bool:
    return "configured region" in refusal or _found(_CODE, refusal) in _WRONG_REGION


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
    """Sends nothing to the bucket, but blocks while it looks for credentials. `reads_only`: no
    request has a large body, so SILENCE_S applies. Raises as `find_settings` does."""
    name, key = split_url(url)
    return Bucket(name, key, find_settings(os.environ), reads_only=reads_only)
