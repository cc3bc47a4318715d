"""Turns the checks of locations into findings."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from idunno.features.doctor.api import Finding
from idunno.features.locations.api import LocationCheck


def of_locations(checks: Sequence[LocationCheck]) -> Iterator[Finding]:
    for check in checks:
        for node, problem in check.problems.items():
            step = "check that the node runs, and its mount or AWS_* variables"
            yield Finding("locations", "problem", f"{check.url}: {problem}", step, node)
        for warning in check.warnings:
            step = "correct that, and run `idunno doctor` again"
            yield Finding("locations", "warning", f"{check.url}: {warning}", step)
        if not check.problems and not check.warnings:
            yield Finding("locations", "ok", f"all nodes see the same {check.url}")
