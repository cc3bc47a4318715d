# Model signatures, stored in SDFS with one file per version.
#
# Rule 1: a signature is written once, by the first worker that loads the version. A worker that
# loses that race uses the winner's. It is rewritten only when real rows have decided whether they
# can be batched, and when it does not name the Python on which the version runs.
# Rule 2: a signature identifies the files that it was made for. One left by another model with the
# same name and version is ignored.
from __future__ import annotations

import asyncio
import hashlib
import logging
from collections.abc import Sequence
from typing import Final

import msgspec

from idunno.base.errors import Conflict, DeadlineExceeded, DecodeError, IdunnoError, NoQuorum, NotFound
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.models import signature as signatures
from idunno.models.signature import Signature
from idunno.sdfs.client.file_client import FileClient
from idunno.worker.storage import stored_files

log = logging.getLogger("idunno.worker")

RETRY_S: Final = 1.0
COMPLETE_S: Final = 2.0
"""The Python is only for display, and a model waits to serve meanwhile."""
WRITES_MAX: Final = 5
"""A refused write has found another worker's signature. That vanishes before it is read only if the
model is being redeployed repeatedly."""


class StoredSignature:
    """The signature of one version of a model, in the store."""

    def __init__(self, store: FileClient, model: str, version: int, files: Sequence[ModelFile]) -> None:
        self._store, self._name = store, signatures.signature_name(model, version)
        self._files = digest(files)
        self._version = 0  # of the file in SDFS; 0: there is none
        self.python: tuple[str, str] | None = None  # that of the version here, with its reason

    async def read_and_complete(self) -> Signature | None:
        """As `read`. One from an earlier release gets the version's Python."""
        found = await self.read()
        if found is None or (completed := self.completed(found)) == found:
            return found
        try:
            content = signatures.encode(completed)
            async with asyncio.timeout(COMPLETE_S):
                self._version = await stored_files.write(self._store, self._name, content, if_version=self._version)
        except (IdunnoError, TimeoutError) as error:  # it serves all the same, and usually another worker was faster
            log.info("Python not added to a signature", extra={"file": self._name, "error": str(error)})
        return completed

    async def read(self, timeout_s: float = stored_files.STORE_S) -> Signature | None:
        """What is stored now. Raises IdunnoError."""
        clock = asyncio.get_running_loop().time
        deadline_s = clock() + timeout_s
        while True:
            try:
                return await self._read(deadline_s - clock())
            except NoQuorum, DeadlineExceeded:
                # The store gives up sooner, but a time without a leader must not fail a deploy.
                if clock() + 2 * RETRY_S >= deadline_s:
                    raise
            await asyncio.sleep(RETRY_S)

    async def _read(self, timeout_s: float) -> Signature | None:
        try:
            content, self._version = await stored_files.read(self._store, self._name, timeout_s)
            found = signatures.decode(content)
        except NotFound:
            self._version = 0
            return None
        except DecodeError:  # a later release wrote it, or its origin is unknown: it is derived again
            return None
        return found if found.files == self._files else None

    def completed(self, signature: Signature) -> Signature:
        """The signature with the digest of this model's files, and its Python."""
        if self.python is not None and self.python[0] != signature.python:
            signature = msgspec.structs.replace(signature, python=self.python[0], why_python=self.python[1])
        return msgspec.structs.replace(signature, files=self._files)

    async def write(self, signature: Signature) -> Signature:
        """Store the signature, unless another worker was faster. Returns the one in effect. Raises
        IdunnoError."""
        signature = self.completed(signature)
        content = signatures.encode(signature)
        for left in reversed(range(WRITES_MAX)):
            try:
                self._version = await stored_files.write(self._store, self._name, content, if_version=self._version)
            except Conflict:
                if (stored := await self.read()) is not None:
                    return stored
                if not left:
                    raise
                continue  # it was removed, or is another model's
            break
        return signature


def digest(files: Sequence[ModelFile]) -> str:
    """A hash of the content of a model's files, in 16 hex digits."""
    parts = [f"{file.path}\n{' '.join(block.block for block in file.blocks)}" for file in files]
    return hashlib.sha256("\n".join(sorted(parts)).encode()).hexdigest()[:16]
