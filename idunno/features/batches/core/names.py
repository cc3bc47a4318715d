# Where uploads, and batches without a job, are in the file store
# (docs/internals/decisions/0030-model-apis.md).
#
# Rule 1: each has a folder among those of jobs, which other users cannot read. Its name is no valid
#         job id, so nobody can remove it by forgetting a job.
# Rule 2: it exists once its folder has a record, which only nodes can write. The record's name says
#         how long the folder is kept. Without one, the folder is an orphan.
from __future__ import annotations

import re
from hashlib import blake2b
from typing import Final

from idunno.coordinator.state_machine.schema.names import job_directory
from idunno.sdfs.core.batch_records import FOLDERS

FILE: Final = "file-"
BATCH: Final = "batch_"
OUTPUT: Final = "output"
ERRORS: Final = "errors"
_id: Final = re.compile(rf"({FILE}|{BATCH})([0-9a-f]{{32}})(?:-({OUTPUT}|{ERRORS}))?").fullmatch


def parse_id(text: str, prefix: str) -> tuple[str, str]:
    """Its hex digits, and OUTPUT or ERRORS for the results of that job. Empty for other text."""
    found = _id(text)
    is_valid = found is not None and found[1] == prefix and (prefix == FILE or not found[3])
    return (found[2], found[3] or "") if found is not None and is_valid else ("", "")


def result_id(job: str, kind: str) -> str:
    return f"{FILE}{job}-{kind}"


def deleted_name(job: str, kind: str) -> str:
    """This empty file says that the output file or the error file was deleted."""
    return f"{job_directory(job)}deleted/{kind}"


def of_user(user: str) -> str:
    """What the names of the user's folders begin with."""
    return f"{FOLDERS}{blake2b(user.encode(), digest_size=16).hexdigest()}."


def content_name(user: str, file: str) -> str:
    return f"{of_user(user)}{file}/input"


def record_name(user: str, id_: str, created_ms: int, kept_ms: int) -> str:
    return f"{of_user(user)}{id_}/record-{created_ms}-{kept_ms}"
