"""The client's share of a dataset job: it names the folders, and watches."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Any, Final

import msgspec

from idunno.base.errors import DeadlineExceeded, InvalidArgument
from idunno.base.times import age_ms, age_text
from idunno.client.connection.base import POLL_MARGIN_S, POLL_PAUSE_S, Base, Deadline, log, new_request
from idunno.features.datasets.api import START_DATASET, StartDataset
from idunno.features.tracing.client import join_trace
from idunno.jobs.datasets.spec import DatasetSpec, newest_option
from idunno.jobs.urls import canonical, is_dataset_output
from idunno.models import options
from idunno.plugins.connectors.registry import scheme_of, without_secrets
from idunno.scheduler.api.calls import GET_JOB, GetJob, JobInfo

FOLDERS: Final = "sdfs:FOLDER/, s3://BUCKET/FOLDER/ or file:///FOLDER/"
LARGE_BYTES: Final = 256 * 10**6
"""From here on, one client and one planner cost a job several seconds."""
INTERVAL_MIN_S: Final = 1.0
INTERVAL_SHARE: Final = 0.02
"""Of the time waited so far. That makes 260 polls in an hour, and 420 in a day."""
HELD_S: Final = 300.0
"""For so long a poll is always open, and the end is noticed at once. Later the client sleeps,
because it greets the node every second while a request is open (client/connection/watch.py)."""
_DEFAULTS: Final = {"escape_formulas": True, "delete": None}
"""The other options of dataset jobs are not given if they are false or empty."""


def spec_of(
    model: str,
    data: object,
    output: object,
    *,
    keep: str | Sequence[str] = (),
    drop: str | Sequence[str] = (),
    delete: bool | None = None,
    names: Sequence[str] = (),
    params: Mapping[str, Any] | None = None,
    schema: Mapping[str, str] | None = None,
    format: str = "",
    retain: str | float | timedelta | None = None,
    **fields: Any,
) -> DatasetSpec:
    """With canonical URLs. Raises InvalidArgument, TooLarge."""
    if not isinstance(output, str) or not is_dataset_output(output):
        raise InvalidArgument(f"the output of a dataset job is a folder, with its final slash: give {FOLDERS}")
    if format not in ("", "parquet", "csv", "jsonl", "delta"):
        raise InvalidArgument(f"a dataset job cannot write {format}: choose parquet, csv, jsonl or delta")
    if unknown := sorted(fields.keys() - (set(DatasetSpec.__struct_fields__) - {"refuses_deletion"})):
        raise InvalidArgument(f"a dataset job has no option {unknown[0]}: see `idunno docs datasets`")
    if isinstance(fields.get("max_errors"), int | float):  # so that 5 and "5" are the same schedule
        fields["max_errors"] = str(fields["max_errors"])
    fields |= {name: [fields[name]] for name in ("include", "exclude", "where") if isinstance(fields.get(name), str)}
    fields |= {
        "model": model,
        "input": _input_url(data),
        "output": canonical(output),
        "keep": options.columns(keep),
        "drop": options.columns(drop),
        "delete": delete is not False,  # With False, a node of 0.8.0 would refuse every Delta input.
        "refuses_deletion": delete is None,
        "names": options.checked_names(names),
        "params": options.decode(options.encode(options.Options(dict(params or {})))).params,
        "schema": schema or {},
        "retain": "" if retain is None or retain == "" else age_text(age_ms(retain)),
        "format": format or "parquet",
    }
    try:
        spec = msgspec.convert(fields, DatasetSpec)
    except msgspec.ValidationError as error:
        raise InvalidArgument(f"an option is not valid: {str(error).replace('$.', '')}") from None
    if spec.keep and spec.keep_all:
        raise InvalidArgument("give either the columns to keep, or keep all")
    return spec


def _input_url(data: object) -> str:
    shown = "local data"
    if isinstance(data, str):
        if data.startswith("sdfs:") or scheme_of(data) in ("idunno", "s3", "s3a", "file"):
            return canonical(data)
        shown = without_secrets(data) if scheme_of(data) else f"the local path {data}"
    raise InvalidArgument(
        f"the workers read a dataset job's input themselves, and cannot reach {shown}: give a folder or file in "
        "sdfs: (`idunno put` stores it), s3:// or file://; or write the results to one file"
    )


def refuse_options(given: Mapping[str, object]) -> None:
    """For an ordinary job. Raises InvalidArgument if one of these differs from its default."""
    for name, value in given.items():
        if value != _DEFAULTS[name] if name in _DEFAULTS else value:
            raise InvalidArgument(f"`{name}` is only for dataset jobs: give `output` as {FOLDERS}")


async def check_supported(client: Base, spec: DatasetSpec) -> None:
    """Raises Incompatible if a node may drop one of the options."""
    if needed := newest_option(spec):
        await client._check_upgraded(*needed)


async def start(client: Base, spec: DatasetSpec) -> JobInfo:
    await check_supported(client, spec)
    job = new_request()
    await client._call(START_DATASET, StartDataset(job, spec))
    await join_trace(client.session, job)
    return await client._call(GET_JOB, GetJob(job))


async def next_state(client: Base, info: JobInfo, deadline: Deadline, waited_s: float) -> JobInfo:
    """The run's state after an interval that grows with `waited_s`. Raises DeadlineExceeded."""
    interval_s = max(INTERVAL_MIN_S, INTERVAL_SHARE * waited_s)
    held_s = interval_s
    if waited_s > HELD_S:
        held_s = 0.0
        await asyncio.sleep(min(interval_s, deadline.remaining_s - POLL_MARGIN_S))
    new = await client._poll(GET_JOB, lambda wait_s: GetJob(info.job, min(wait_s, held_s), end_only=True), deadline)
    if new is None:
        raise DeadlineExceeded(
            f"job {info.job} is {info.state} after {deadline.total_s:g} s, {info.done} rows processed; it keeps "
            f"running: see `idunno results {info.job}`"
        )
    if new.done > info.done:
        deadline.renew_default()  # a run may take days
    elif new.finished is None:
        await asyncio.sleep(POLL_PAUSE_S)  # near the deadline, polls return at once
    return new


def suggest_if_large(size: int, kind: str) -> None:
    """For the input of an ordinary job."""
    if size > LARGE_BYTES and kind in ("parquet", "csv", "jsonl", "zip", "tar"):
        log.warning(
            "note: this input has %d MB. A dataset job is faster, because the workers read and write the files "
            "themselves: give input and output as %s; see `idunno docs datasets`",
            size // 10**6,
            FOLDERS,
        )
