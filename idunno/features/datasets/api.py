"""The client RPCs for dataset jobs, and their types. They are stable: fields may only be added."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.jobs.datasets.spec import DatasetInfo as DatasetInfo
from idunno.jobs.datasets.spec import DatasetNote as DatasetNote
from idunno.jobs.datasets.spec import DatasetReport as DatasetReport
from idunno.jobs.datasets.spec import DatasetSpec as DatasetSpec
from idunno.jobs.datasets.spec import FailedFile as FailedFile
from idunno.wire.calls import Empty, Method, Role


class StartDataset(msgspec.Struct, frozen=True):
    job: str  # the request id: a retry finds the job
    spec: DatasetSpec


class GetReport(msgspec.Struct, frozen=True):
    job: str


START_DATASET: Final = Method("dataset.start", StartDataset, Empty, Role.USER, known_by="job")
DATASET_REPORT: Final = Method("dataset.report", GetReport, DatasetReport, Role.USER, provisional=True)
