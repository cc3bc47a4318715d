"""The report of `idunno deploy --dry-run`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from idunno.client.deploy.dry_run import DeployPlan
from idunno.models.kinds import size_text
from idunno.planner.projects.sending import summary

FILES_SHOWN: Final = 12
FILES_SHOWN_VERBOSE: Final = 1000
"""All files of a model. Only a build may get more."""


def report_lines(model: str, plan: DeployPlan, *, is_verbose: bool) -> Iterator[str]:
    yield f"{model} would be of kind {plan.runtime}"
    yield from plan.notes
    yield from _files(plan, is_verbose)
    if left_out := [f"  {line}" for line in summary(plan.left_out, plan.files)]:
        yield from ("left out:", *left_out)
    if plan.dockerfile and (is_verbose or plan.writes_dockerfile):
        yield "Dockerfile:"
        yield from (f"  {line}" for line in plan.dockerfile.expandtabs().splitlines())
    for text in plan.warnings:
        yield from f"warning: {text}".split("\n")
    yield from plan.hint.splitlines()


def _files(plan: DeployPlan, is_verbose: bool) -> Iterator[str]:
    heading, count = "the build gets:" if plan.dockerfile else "sent:", len(plan.files)
    if count > FILES_SHOWN and not is_verbose:
        yield f"{heading} {count:,} files ({size_text(sum(plan.files.values()))}), which `--verbose` lists"
        return
    yield heading
    for file, size in list(plan.files.items())[:FILES_SHOWN_VERBOSE]:
        yield f"  {file} ({size_text(size)})"
    if count > FILES_SHOWN_VERBOSE:
        yield f"  and {count - FILES_SHOWN_VERBOSE:,} more, which --json lists"
