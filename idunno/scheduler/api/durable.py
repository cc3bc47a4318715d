# Durable requests (docs/reference/request-options.md): the call that
# submits one, and its stored response.
from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.causes.cause import Cause
from idunno.base.errors import IdunnoError, received
from idunno.scheduler.api.calls import JobInfo
from idunno.wire.calls import Method, Role


class DurableRequest(msgspec.Struct, frozen=True):
    job: str  # a retry finds the job
    name: str  # of a model or an application
    input_version: int  # of the file that was put under the job's own name
    input_kind: str
    digest: str  # of the input
    options: bytes = b""  # models/options.py
    is_awaited: bool = False  # its client waits for the response, so a stopped model refuses it


class StoredResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    """The only line of the job's results, as JSON. It has `output` or `error`."""

    query: int
    output: list[msgspec.Raw] | None = None  # one for each row
    version: int = 0
    variants: list[str] = []
    note: str = ""
    default: str = ""  # why the output is an application's default
    number: int = 0  # how many durable requests came before it
    error: str = ""
    code: str = ""
    stages: list[str] = []  # the models that its texts may name, which a limited key must not see
    cause: Cause | None = None  # of the error; 0.8.0 stores none

    @classmethod
    def of_error(cls, error: IdunnoError) -> StoredResponse:
        # A row's reason is left out: it may name a stage, and the text has it.
        return cls(0, error=str(error), code=error.code, cause=Cause(response=error.cause.response))

    def failure(self) -> IdunnoError:
        return received(self.code, self.error, self.cause)


SUBMIT_REQUEST: Final = Method("job.submit-request", DurableRequest, JobInfo, Role.USER, known_by="job")
SUBMIT_REQUEST_WITH_OPTIONS: Final = Method(
    "job.submit-request-with-options", DurableRequest, JobInfo, Role.USER, known_by="job"
)
"""The same call, under a name that release 0.8.0 uses."""
