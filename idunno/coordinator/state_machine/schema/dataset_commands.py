"""The commands of dataset jobs, from state machine version 7 on. The rules of commands.py apply."""

from __future__ import annotations

import msgspec

from idunno.base.ids import NodeId
from idunno.base.latency import Timing
from idunno.coordinator.state_machine.schema.records import Receipt, Record
from idunno.jobs.datasets.notes import Note


class SubmitDataset(Record, frozen=True, tag="submit-dataset"):
    job: str
    model: str
    output: str  # these as in DatasetRun
    spec: bytes
    schedule: str = ""
    kept_ms: int = 0  # as in SubmitJob


class PlanDataset(Record, frozen=True, tag="plan-dataset"):
    job: str
    node: NodeId
    plan: str  # "": there is nothing to write, so the job has succeeded
    splits: int = 0
    files: int = 0
    rows: int = 0
    note: str = ""
    report: bytes = b""


class CompleteSplit(Record, frozen=True, tag="complete-split"):
    job: str
    node: NodeId
    task: int
    receipt: Receipt
    files: int  # that end with this split
    expected_rows: int  # its share of the plan's estimate
    timing: Timing
    notes: dict[str, Note] = msgspec.field(default_factory=dict)  # those of the receipt's causes that the run lacks


class CommitDataset(Record, frozen=True, tag="commit-dataset"):
    """The manifest has the outcome of all splits."""

    job: str
    node: NodeId
    task: int
    report: bytes
    error: str = ""  # "": the output is complete
