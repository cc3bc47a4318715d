"""Writes to S3 that must not replace what another writer has written.

Some servers ignore the condition of a PUT, and some refuse it with 501. So every PUT, whatever the
reason for repeating it, directly follows a comparison of the object's version. The buckets that are
passed in must be opened with `write_s`, so that obstore repeats nothing by itself.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, Final

from obstore import exceptions
from obstore.store import S3Store

from idunno.plugins.connectors.interface import Conflict
from idunno.plugins.connectors.interface.stores import ABSENT, Entry, written_meanwhile
from idunno.plugins.connectors.s3.buckets import Bucket
from idunno.plugins.connectors.s3.failures import Failure

BUFFER_BYTES: Final = 256 * 1024
"""Of a piece in which a response is read."""
REFUSALS: Final = 2
"""So many responses 501 show that a server lacks a condition. A single one may be a proxy's."""
_MARK: Final = "idunno-write"
"""The metadata by which an empty object, such as _SUCCESS, shows whose it is."""


@dataclass
class Put:
    """One write, through all its attempts. It is never a multipart upload."""

    bucket: Bucket
    key: str
    content: memoryview
    replaces: str
    stat: Callable[[], Awaitable[Entry | None]]
    refusals_left: int  # until the condition is left out
    is_quoted: bool  # the ETag in the condition
    was_sent: bool = False
    was_accepted: bool = False  # in the form that the fields above describe
    mark: str = field(default_factory=lambda: os.urandom(8).hex())

    async def run(self) -> str:
        """Returns the new version. Raises as `Bucket.request`."""
        return await self.bucket.request("write", self.key, self._attempt)

    async def _attempt(self, store: S3Store) -> str:
        while await self._is_target_unchanged():
            try:
                return await self._send(store)
            except exceptions.BaseError as error:
                if self._adapt(error):
                    continue
                is_refused = isinstance(error, exceptions.PreconditionError | exceptions.AlreadyExistsError)
                if is_refused and (version := await self._own_version(store)):
                    return version
                raise
        if version := await self._own_version(store):
            return version
        raise written_meanwhile(self.bucket.url(self.key))

    async def _is_target_unchanged(self) -> bool:
        present = await self.stat()
        return (ABSENT if present is None else present.version) == self.replaces

    async def _send(self, store: S3Store) -> str:
        self.was_sent = True
        body = iter([self.content])  # obstore copies a buffer, but not the items of an iterator
        attributes = None if self.content else {_MARK: self.mark}
        result = await store.put_async(
            self.key, body, mode=self._condition(), attributes=attributes, use_multipart=False
        )
        self.was_accepted = True
        return version_of(result)

    def _condition(self) -> Any:
        if not self.refusals_left:
            return None
        if self.replaces == ABSENT:
            return "create"
        return {"e_tag": f'"{self.replaces}"' if self.is_quoted else self.replaces}

    def _adapt(self, error: Exception) -> bool:
        """Whether the server may have objected to the form of the condition, so another is due."""
        failure = Failure(error)
        if not self.refusals_left:
            return False
        if failure.is_not_implemented:
            self.refusals_left -= 1
            return True
        if failure.status == "412" and self.replaces != ABSENT and self.is_quoted:
            self.is_quoted = False  # Ceph matches an ETag only without its quotes
            return True
        return False

    async def _own_version(self, store: S3Store) -> str | None:
        """If a response is lost, the next attempt meets its own write. This compares bytes,
        because the ETag of an encrypted object is not their digest."""
        if not self.was_sent:
            return None
        try:
            result = await store.get_async(self.key)
        except FileNotFoundError:
            return None
        if result.meta["size"] != len(self.content):
            return None
        if not self.content and result.attributes.get(_MARK) != self.mark:
            return None
        version, offset = version_of(result.meta), 0
        async for piece in result.stream(BUFFER_BYTES):
            if bytes(piece) != bytes(self.content[offset : offset + len(piece)]):
                return None
            offset += len(piece)
        return version


async def refuses_second_create(bucket: Bucket, key: str) -> bool:
    """Creates the new object `key` twice, without a comparison. The caller deletes it."""
    refusals_left = REFUSALS

    async def create(store: S3Store) -> None:
        nonlocal refusals_left
        while refusals_left:
            try:
                await store.put_async(key, b"probe", mode="create", use_multipart=False)
                return
            except exceptions.BaseError as error:
                if not Failure(error).is_not_implemented:
                    raise
                refusals_left -= 1

    try:
        await bucket.request("write", key, create)
        await bucket.request("write", key, create)
    except Conflict:  # also from the first, if it was repeated after a lost response
        return True
    return False


def version_of(meta: Any) -> str:
    return str(meta["e_tag"]).strip('"')
