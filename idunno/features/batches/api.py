# The RPCs behind /v1/files and /v1/batches (docs/integrations/openai-api.md). Only a gateway sends
# them, to its own node. FileObject, Batch and their parts have the fields of the OpenAI API.
from __future__ import annotations

from typing import Final

import msgspec

from idunno.coordinator.state_machine.schema.records import Block
from idunno.models.options import BatchOptions
from idunno.wire.calls import Empty, Method, Role


class Problem(msgspec.Struct, frozen=True):
    """Why a file is not a valid batch."""

    code: str
    message: str
    line: int | None = None
    param: str | None = None


class Summary(msgspec.Struct, frozen=True):
    """What the check of an upload has found (core/check.py)."""

    requests: int = 0
    model: str = ""
    model_line: int = 0
    urls: dict[str, int] = {}  # each with the first line that has it
    problems: list[Problem] = []


class Upload(msgspec.Struct, frozen=True):
    """Makes a file of content that the user has put."""

    id: str
    version: int  # of the content
    filename: str
    kept_s: int
    summary: Summary


class FileObject(msgspec.Struct, frozen=True):
    id: str
    bytes: int
    created_at: int
    expires_at: int
    filename: str
    purpose: str
    object: str = "file"
    status: str = "processed"


class RequestCounts(msgspec.Struct, frozen=True):
    total: int = 0
    completed: int = 0
    failed: int = 0


class Problems(msgspec.Struct, frozen=True):
    data: list[Problem]
    object: str = "list"


class Batch(msgspec.Struct, frozen=True):
    id: str
    endpoint: str
    input_file_id: str
    status: str
    created_at: int
    expires_at: int
    metadata: dict[str, str] | None
    model: str | None
    request_counts: RequestCounts = RequestCounts()
    errors: Problems | None = None
    output_file_id: str | None = None
    error_file_id: str | None = None
    in_progress_at: int | None = None
    finalizing_at: int | None = None
    completed_at: int | None = None
    failed_at: int | None = None
    expired_at: int | None = None
    cancelling_at: int | None = None
    cancelled_at: int | None = None
    completion_window: str = "24h"
    object: str = "batch"


class FileSource(msgspec.Struct, frozen=True):
    """A file, and what its content is read from: an upload, or the results of a batch."""

    file: FileObject
    upload: Upload | None = None
    name: str = ""  # of the upload's content in the store
    batch: Batch | None = None
    input_blocks: tuple[Block, ...] = ()  # the job keeps them, also if its input file is deleted
    input_content: bytes = b""  # instead of them, if it is small


class NewBatch(msgspec.Struct, frozen=True):
    job: str
    api: str
    model: str
    options: BatchOptions
    problems: list[Problem]  # with any, the batch has failed and gets no job


class ById(msgspec.Struct, frozen=True):
    id: str


class Listing(msgspec.Struct, frozen=True):
    limit: int
    after: str = ""
    is_ascending: bool = False
    purpose: str = ""


class Files(msgspec.Struct, frozen=True):
    data: list[FileObject]
    has_more: bool


class Batches(msgspec.Struct, frozen=True):
    data: list[Batch]
    has_more: bool


ADD_FILE: Final = Method("batch.add-file", Upload, FileObject, Role.USER, known_by="id")
GET_FILE: Final = Method("batch.get-file", ById, FileSource, Role.READER)
FILES: Final = Method("batch.ls-files", Listing, Files, Role.READER)
DELETE_FILE: Final = Method("batch.delete-file", ById, Empty, Role.USER, known_by="id")
CREATE: Final = Method("batch.create", NewBatch, Batch, Role.USER, known_by="job")
GET_BATCH: Final = Method("batch.get", ById, Batch, Role.READER)
BATCHES: Final = Method("batch.ls", Listing, Batches, Role.READER)
CANCEL_BATCH: Final = Method("batch.cancel", ById, Batch, Role.USER, known_by="id")
