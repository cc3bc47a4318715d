"""Lists and reads with botocore what obstore rejects, although S3 allows it: a whole page that has
a key such as `a//b`, and an object with a header that is not ASCII."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable
from contextlib import closing
from typing import Any

from botocore import UNSIGNED
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from botocore.session import Session
from obstore.exceptions import GenericError

from idunno.plugins.connectors.s3.settings import ANONYMOUS, Settings


class LenientStore:
    """Stands in for an S3Store that is only read. Creating it blocks."""

    def __init__(self, bucket: str, settings: Settings, region: str, timeout_s: float) -> None:
        config = Config(
            signature_version=UNSIGNED if settings.credentials.origin == ANONYMOUS else "s3v4",
            s3={"addressing_style": "path"},
            connect_timeout=timeout_s,
            read_timeout=timeout_s,
            retries={"total_max_attempts": 1},
        )
        self._bucket = bucket
        self._client = _session(settings).create_client(
            "s3", region, endpoint_url=settings.endpoint or None, verify=settings.ca_file or True, config=config
        )

    async def get_async(self, key: str, *, options: Any = None) -> _Response:
        """Ignores `if_match`, as some servers do: callers compare the response's ETag."""
        options, request = options or {}, {"Bucket": self._bucket, "Key": key}
        if "range" in options:
            request["Range"] = f"bytes={options['range'][0]}-{options['range'][1] - 1}"
        send = self._client.head_object if options.get("head") else self._client.get_object
        return _Response(key, await _call(send, **request))

    async def head_async(self, key: str) -> Any:
        return (await self.get_async(key, options={"head": True})).meta

    async def list(self, prefix: str | None, chunk_size: int) -> AsyncIterator[Any]:
        async for page in self._pages(prefix, MaxKeys=chunk_size):
            if objects := _objects(page):
                yield objects

    async def list_with_delimiter_async(self, prefix: str | None) -> Any:
        pages = [page async for page in self._pages(prefix, Delimiter="/")]
        return {
            "objects": [one for page in pages for one in _objects(page)],
            "common_prefixes": [one["Prefix"] for page in pages for one in page.get("CommonPrefixes", ())],
        }

    async def _pages(self, prefix: str | None, **request: Any) -> AsyncIterator[Any]:
        request |= {"Bucket": self._bucket, "Prefix": f"{prefix.removesuffix('/')}/" if prefix else ""}
        pages = iter(self._client.get_paginator("list_objects_v2").paginate(**request))
        while page := await _call(next, pages, None):
            yield page


class _Response:
    def __init__(self, key: str, response: Any) -> None:
        size = int(response.get("ContentRange", "").rpartition("/")[2] or response["ContentLength"])
        self.meta = {"path": key, "size": size, "e_tag": response.get("ETag")}
        self.attributes = {"Content-Type": response.get("ContentType", "")}
        self._body = response.get("Body")

    async def stream(self, size: int | None) -> AsyncIterator[bytes]:
        with closing(self._body):
            while piece := await _call(self._body.read, size):
                yield piece

    async def bytes_async(self) -> bytes:
        return b"".join([piece async for piece in self.stream(None)])


def _objects(page: Any) -> list[Any]:
    return [
        {"path": one["Key"].removesuffix("/"), "size": one["Size"], "e_tag": one.get("ETag")}
        for one in page.get("Contents", ())
    ]


async def _call(function: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
    try:
        return await asyncio.to_thread(function, *arguments, **named)
    except ClientError as error:
        status, code = error.response["ResponseMetadata"]["HTTPStatusCode"], error.response["Error"].get("Code")
        raise GenericError(f"status code: {status}: <Code>{code}</Code>") from None
    except BotoCoreError as error:
        raise GenericError(str(error)) from None


def _session(settings: Settings) -> Any:
    """With the identity that obstore has. Without keys, botocore finds the same role by itself."""
    keys, provider = settings.credentials.config, settings.credentials.provider
    fixed = {
        "profile": None,
        "config_file": os.devnull,
        "credentials_file": os.devnull,
        "ignore_configured_endpoint_urls": True,  # a web identity token is not for the S3 server
        "ec2_metadata_service_endpoint": keys.get("metadata_endpoint"),
    }
    session = Session({name: (None, None, value, None) for name, value in fixed.items()})
    if provider is not None:
        session.register_component("credential_provider", provider)
    elif "access_key_id" in keys:
        session.set_credentials(keys["access_key_id"], keys["secret_access_key"], keys.get("session_token"))
    return session
