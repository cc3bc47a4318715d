# Opens a bucket, and repeats the requests that another attempt may get through.
#
# Rule 1: a response that obstore rejects is fetched again with botocore (lenient.py).
# Rule 2: a server that is gone or silent gives an error after about RETRY_S + REQUEST_S.
# Rule 3: a request that is refused for its region, or for lack of a checksum, is repeated as the
#         server demands, and so are all later ones. Not every server takes checksums.
from __future__ import annotations

import asyncio
import random
import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from datetime import timedelta
from typing import Any, Final

from obstore import exceptions
from obstore.store import S3Store

from idunno.plugins.connectors.interface import Conflict, InvalidArgument
from idunno.plugins.connectors.interface.stores import is_listed
from idunno.plugins.connectors.s3.failures import ERRORS, Failure
from idunno.plugins.connectors.s3.regions import find_region
from idunno.plugins.connectors.s3.settings import Settings, with_botocore

CONNECT_S: Final = 5.0
REQUEST_S: Final = 120.0
"""For one request with its body. So keep each to some megabytes: 8 MiB need 70 kB/s."""
SILENCE_S: Final = 15.0
"""Without a byte of the response. It would also count the time in which a body is sent."""
READ_S: Final = 900.0
"""For a response that keeps arriving."""
RETRY_S: Final = 20.0
"""How long a failing request is repeated. It is enough for a server to restart."""
PAUSE_S: Final = 2.0
"""The longest between two attempts."""
ATTEMPTS_MIN: Final = 3
"""After RequestTimeout, which Amazon sends only when RETRY_S is over."""

_BUCKET: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,254}")
_NOT_PLAIN: Final = re.compile(r"/\.{0,2}/|[\x00-\x1f\x7f\ud800-\udfff]")
_NO_CHECKSUM: Final = ("InvalidRequest", "MissingContentMD5")
"""How Amazon and MinIO refuse a write without a checksum to a bucket with Object Lock."""


class Bucket:
    def __init__(
        self, name: str, key: str, settings: Settings, *, reads_only: bool, write_s: float | None = None
    ) -> None:
        """`write_s` replaces REQUEST_S, for writes of a single request. Only `request` repeats
        those, since obstore would also repeat what the server does not implement. Raises
        InvalidArgument."""
        self.name = name
        self.key = key
        """The URL's path, a key or a prefix, with no slash at either end. It may be empty."""
        self._settings, self._reads_only = settings, reads_only
        self._write_s = write_s
        self._demands: dict[str, str] = {}  # the server's, as obstore's settings
        self._store = self._open_store()
        self._lenient: Any = None
        self._opening = asyncio.Lock()

    def url(self, key: str | None = None) -> str:
        return f"s3://{self.name}/{self.key if key is None else key}"

    def below(self, name: str) -> str:
        """The key of `name` under the URL's prefix."""
        return f"{self.key}/{name}" if self.key else name

    async def request[T](self, verb: str, key: str, send: Callable[[S3Store], Awaitable[T]]) -> T:
        """`send` may be called again. It gets a store of the whole bucket, whose paths are full
        keys. `verb` is "read", "write", "list" or "delete".

        Raises NotFound, PermissionDenied, Conflict (a condition failed), InvalidArgument,
        Unavailable.
        """
        _check_key(key.removesuffix("/"))
        deadline_s, attempts, is_lenient = time.monotonic() + RETRY_S, 0, False
        while True:
            store = self._store
            try:
                return await send(await self._lenient_store() if is_lenient else store)
            except ERRORS as error:
                failure = Failure(error)
            if (provider := self._settings.credentials.provider) is not None and provider.error is not None:
                raise provider.error
            await self._adapt(verb, failure)
            if failure.is_rejected_response and verb in ("read", "list") and not is_lenient:
                is_lenient = True
            elif self._store is store:  # a concurrent request may have adapted it too
                attempts += 1
                has_time = time.monotonic() < deadline_s or (
                    failure.code == "RequestTimeout" and attempts < ATTEMPTS_MIN
                )
                if not (failure.is_transient and has_time):
                    raise failure.explained(verb, self.url(key), self._settings, self._demands.get("region"))
                await asyncio.sleep(random.uniform(0, min(PAUSE_S, 0.1 * 2**attempts)))

    async def pages(self, prefix: str, size: int = 1000, *, only_plain: bool = False) -> AsyncIterator[list[Any]]:
        """The objects below `prefix`, as obstore describes them, but none in a hidden folder. A key
        that is not plain fails only when it is read. Raises as `request` does."""
        listing: AsyncIterator[list[Any]] | None = None
        last: str | None = None

        async def advance(store: S3Store) -> list[Any]:
            nonlocal listing
            current, listing = listing or self._after(last, store.list(prefix or None, chunk_size=size)), None
            page: list[Any] = await anext(current, [])
            listing = current  # one that has failed cannot go on
            return page

        def is_wanted(key: str, size: int) -> bool:
            if not _is_plain(key):
                if only_plain or not size:  # such as a folder's marker
                    return False
                if {".", ".."} & set(key.split("/")):  # it would pass for hidden
                    _check_key(key)
            return is_listed(key[len(prefix) :])

        while page := await self.request("list", prefix, advance):
            last = page[-1]["path"]
            yield [meta for meta in page if is_wanted(meta["path"], meta["size"])]

    async def _after(self, last: str | None, listing: Any) -> AsyncIterator[list[Any]]:
        """Resumes a listing. An offset would not do, because not every server lists in order."""
        async for page in listing:
            if last is None:
                yield page
            elif last in (keys := [meta["path"] for meta in page]):
                rest, last = page[keys.index(last) + 1 :], None
                if rest:
                    yield rest
        if last is not None:
            raise Conflict(f"{self.url(last)} was deleted while its folder was listed: try again")

    async def _lenient_store(self) -> Any:
        def create() -> Any:
            module = with_botocore("lenient", f"an unusual key or header in s3://{self.name}")
            region = self._demands.get("region", self._settings.region)
            return module.LenientStore(self.name, self._settings, region, SILENCE_S)

        async with self._opening:
            self._lenient = self._lenient or await asyncio.to_thread(create)
        return self._lenient

    async def _adapt(self, verb: str, failure: Failure) -> None:
        """Replace the store if the refusal demands a setting. Each is changed at most once."""
        if verb == "write" and failure.code in _NO_CHECKSUM:
            self._demand("checksum_algorithm", "sha256")
        elif failure.is_wrong_region or (failure.status == "400" and not failure.code):  # HEAD's response has no body
            region = await asyncio.to_thread(find_region, self.name, self._settings, failure.text)
            if region is not None and region != self._settings.region:
                self._demand("region", region)

    def _demand(self, setting: str, value: str) -> None:
        if setting not in self._demands:
            self._demands[setting] = value
            self._store = self._open_store()

    def _open_store(self) -> S3Store:
        settings, provider = self._settings, self._settings.credentials.provider
        config: Any = {"region": settings.region, **settings.credentials.config, **self._demands}
        config["disable_bulk_delete"] = True  # not every server has it
        if settings.endpoint:
            config |= {"endpoint": settings.endpoint, "aws_endpoint_url_s3": settings.endpoint}
        options: Any = {
            "allow_http": settings.endpoint.startswith("http://"),
            "connect_timeout": timedelta(seconds=CONNECT_S),
            "timeout": timedelta(seconds=READ_S if self._reads_only else self._write_s or REQUEST_S),
        }
        if self._reads_only:
            options["read_timeout"] = timedelta(seconds=SILENCE_S)
        if settings.certificates:
            options["root_certificate"] = settings.certificates
        retries: Any = {
            "max_retries": 0 if self._write_s else 100,
            "retry_timeout": timedelta(seconds=RETRY_S),
            "backoff": {"init_backoff": timedelta(seconds=0.1), "max_backoff": timedelta(seconds=PAUSE_S), "base": 2},
        }
        try:
            return S3Store(
                self.name, config=config, client_options=options, retry_config=retries, credential_provider=provider
            )
        except exceptions.BaseError, ValueError:  # the message may quote a value
            raise InvalidArgument(
                f"cannot open s3://{self.name}: an AWS_* variable has an invalid value; check them"
            ) from None


def _is_plain(key: str) -> bool:
    return not _NOT_PLAIN.search(f"/{key}/")


def _check_key(key: str) -> None:
    if key and not _is_plain(key):
        raise InvalidArgument(f"the key {key!r} has an empty part, `.`, `..` or a control character: use another name")


def split_url(url: str) -> tuple[str, str]:
    """The bucket and the key. As in AWS's tools, the key is literal: % and ? are part of it.
    Raises InvalidArgument."""
    name, _, key = url.partition("://")[2].partition("/")
    if not _BUCKET.fullmatch(name):  # not quoted: it may be KEY:SECRET@HOST
        raise InvalidArgument(
            "an S3 URL is s3://BUCKET/KEY: give credentials in AWS_* variables or ~/.aws, and a server in AWS_ENDPOINT_URL"
        )
    key = key.removesuffix("/")
    _check_key(key)
    return name, key
