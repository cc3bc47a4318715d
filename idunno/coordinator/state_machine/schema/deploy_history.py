"""What was deployed under a model's name, and what became of it. It outlasts the versions'
records, so that `apply` does not try again what was rolled back."""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from msgspec.structs import replace

from idunno.coordinator.state_machine.schema.records import PastDeploy

REMEMBERED: Final = 32
"""Of the versions whose records are gone."""

type History = tuple[PastDeploy, ...]


def with_deploy(history: History, new: PastDeploy, kept: Container[int]) -> History:
    """`kept`: the versions that have a record. Retries of a failing deploy push nothing out."""
    if not new.fingerprint:
        return history
    gone = [past for past in history if past.version not in kept and past.fingerprint != new.fingerprint]
    return (*(past for past in history if past.version in kept or past in gone[-REMEMBERED:]), new)


def with_rejection(history: History, version: int, rejected: str) -> History:
    """The first reason stays, until "" says that the version is wanted again."""
    return tuple(
        replace(past, rejected=rejected and (past.rejected or rejected)) if past.version == version else past
        for past in history
    )
