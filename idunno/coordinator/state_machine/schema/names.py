# Which names the state machine itself accepts.
#
# Rule 1: Apply must give the same response on every node, whatever Python version it has. So only
#         fixed ranges of characters count.
from __future__ import annotations

from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.ids import BlockId

SYSTEM: Final = ".idunno/"
JOBS: Final = f"{SYSTEM}jobs/"
MODELS: Final = f"{SYSTEM}models/"
ACCURACY: Final = f"{SYSTEM}accuracy/"
"""Nodes write here from state machine version 6 on. These files have one version, and only admins
may read them."""
SCHEDULES: Final = f"{SYSTEM}schedules/"
"""Nodes write here from state machine version 7 on. Only admins may read these files."""
PRIVATE_SINCE: Final = 9
"""The state machine version that brought `private_directory`."""
REQUEST_BYTES_MAX: Final = 128
"""The limit for a request or put id: four times a UUID, and short enough to be stored in every
version."""


def check_request(kind: str, request: str) -> str:
    """Returns `request` if it can be the id of a request or put. Raises InvalidArgument."""
    if not request.isascii() or not request.isprintable() or not 1 <= len(request) <= REQUEST_BYTES_MAX:
        raise InvalidArgument(
            f"{request[:80]!r} is not a valid {kind} id: use 1 to {REQUEST_BYTES_MAX} printable ASCII characters"
        )
    return request


def is_block_id(block: BlockId) -> bool:
    return len(block) == 64 and all(c in "0123456789abcdef" for c in block)


def behind(prefix: str) -> str:
    """A text that is greater than all names that begin with `prefix` (which ends in '/'), but not
    greater than any name after them."""
    return prefix[:-1] + chr(ord("/") + 1)


def job_directory(job: str) -> str:
    return f"{JOBS}{job}/"


def input_name(job: str) -> str:
    """The name under which a client puts the input of a job before it submits the job."""
    return f"{job_directory(job)}input"


def output_name(job: str, task: int) -> str:
    """The name of a task's output, in either format of models/results.py."""
    return f"{job_directory(job)}output/{task:06d}.jsonl"


def is_task_output(name: str) -> bool:
    """Whether this is the name of a task's output."""
    return name.startswith(JOBS) and "/output/" in name


def lines_name(job: str, task: int | None = None) -> str:
    """The name of a task's columnar output as JSON Lines. Without `task`: their directory."""
    return f"{job_directory(job)}lines/" + ("" if task is None else f"{task:06d}.jsonl")


def model_directory(model: str) -> str:
    """The directory for the files that a client puts before it deploys the model. Each deploy has
    its own directory below it."""
    return f"{MODELS}{model}/"


def private_directory(model: str) -> str:
    """The directory for the files that only their uploader, the model's owners and admins may read,
    such as the layers of an image. Each deploy has its own directory below it."""
    return f"{model_directory(model)}private/"


def is_private(name: str) -> bool:
    return name.startswith(MODELS) and name.startswith(private_directory(model_of(name) or ""))


def volume_directory(model: str, volume: int) -> str:
    """The directory for the copies of the volume with this id. Only nodes write there."""
    return f"{private_directory(model)}volume/{volume}/"


def upload_name(model: str, request: str) -> str:
    """The name of the files that a client uploads for the model's volume."""
    return f"{private_directory(model)}upload/{request}"


def is_of_volume(name: str) -> bool:
    return name.startswith(MODELS) and name.startswith(f"{private_directory(model_of(name) or '')}volume/")


def description_name(model: str) -> str:
    """The name of what users say about the model. It lasts until the model is undeployed."""
    return f"{model_directory(model)}description/text"


def tracking_name(model: str) -> str:
    """The name of the state of a model whose predictions are kept. It lasts until the model is
    undeployed. That of `app:NAME` lasts until the application is removed."""
    return f"{ACCURACY}{model}/state"


def schedule_name(schedule: str) -> str:
    """The name of a schedule's settings."""
    return f"{SCHEDULES}{schedule}.json"


def model_of(name: str) -> str | None:
    """The model to which the file `name` belongs; None if it is not a file of a model."""
    parts = name.split("/")
    return parts[2] if len(parts) >= 5 and parts[:2] == [".idunno", "models"] else None


def input_of(name: str) -> str | None:
    """The job whose input the file `name` is; None if it is not an input."""
    parts = name.split("/")
    return parts[2] if len(parts) == 4 and parts[:2] == [".idunno", "jobs"] and parts[3] == "input" else None


def job_of(name: str) -> str | None:
    """The job to which the file `name` belongs, as input or output; None if it belongs to none."""
    parts = name.split("/")
    return parts[2] if len(parts) >= 4 and parts[:2] == [".idunno", "jobs"] else None


def splits_file(job: str, plan: str) -> str:
    return f"{job_directory(job)}splits-{plan}"


def manifest_file(job: str, plan: str) -> str:
    """The planned manifest, compressed. Another attempt at planning may have replaced the one in
    the output."""
    return f"{job_directory(job)}manifest-{plan}"
