"""Merges the reports of processes, and keeps those of processes that have ended."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from idunno.features.refusals.api import VersionReport
from idunno.models.findings import Finding
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.links import links_in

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
            _distinct(before.findings + report.findings),
            _distinct(before.causes + report.causes),
        )
    return [by_version[version] for version in sorted(by_version)]


def with_connections(report: VersionReport, config: ModelConfig) -> VersionReport:
    """Without the advice that these links and ports follow."""
    followed = {one.text for one in report.findings if is_followed(one, config)}
    return replace(
        report,
        refusals=[text for text in report.refusals if text not in followed],
        findings=[one for one in report.findings if one.text not in followed],
        causes=[one for one in report.causes if not is_followed(one, config)],
    )


def is_followed(refusal: Finding, config: ModelConfig) -> bool:
    """Whether it asks for one of these links or ports."""
    remedy, links = refusal.remedy, links_in(config.links)
    if remedy.ports and remedy.ports[-1] in config.network and not remedy.env:
        return True
    host, _, port = refusal.subject.rpartition(":")
    if host:
        return any(link.host == host for link in links)
    return port in map(str, [*config.network, *(link.port for link in links)])


def _distinct[T](entries: list[T]) -> list[T]:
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
