"""Merges the reports of processes, and keeps those of processes that have ended."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from idunno.features.refusals.api import VersionReport

ENTRIES_MAX: Final = 16
VERSIONS_MAX: Final = 256
"""Of all models on a node. The one that has been silent longest is forgotten."""


def merged(reports: Iterable[VersionReport]) -> list[VersionReport]:
    """One report for each version, the oldest first."""
    by_version: dict[int, VersionReport] = {}
    for report in reports:
        before = by_version.get(report.version, VersionReport(report.version))
        by_version[report.version] = VersionReport(
            report.version,
            _distinct(before.refusals + report.refusals),
            _distinct(before.changed + report.changed),
            _distinct(before.discarded + report.discarded),
        )
    return [by_version[version] for version in sorted(by_version)]


def _distinct(entries: list[str]) -> list[str]:
    return list(dict.fromkeys(entries))[:ENTRIES_MAX]


class History:
    """The reports of a node's processes that have ended."""

    def __init__(self) -> None:
        self._reports: dict[tuple[str, int], VersionReport] = {}

    def add(self, model: str, report: VersionReport) -> None:
        key = model, report.version
        (self._reports[key],) = merged([report, self._reports.pop(key, report)])
        if len(self._reports) > VERSIONS_MAX:
            del self._reports[next(iter(self._reports))]

    def of(self, model: str) -> list[VersionReport]:
        return [report for (name, _), report in self._reports.items() if name == model]
