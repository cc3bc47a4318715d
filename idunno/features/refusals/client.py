"""The warnings on what a model's sandboxes have refused, and on files that they discard."""

from __future__ import annotations

import logging
import posixpath
import re
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.client.connection.base import Base
from idunno.client.serving.stored import serving_version, stored_spec
from idunno.features.refusals.api import SANDBOX_REPORT, SandboxReport, VersionReport
from idunno.models.hosted.access import Access
from idunno.models.hosted.changed_files import REMEDY, listed
from idunno.models.hosted.config import NO_CONFIG
from idunno.models.kinds.launch import RUNSERVER, Launch, Start
from idunno.models.runs.options import ProjectOptions
from idunno.models.runs.remedies import PROGRAMS, lacks_in
from idunno.scheduler.api.calls import ByModel

log = logging.getLogger("idunno.client")

REPORT_S: Final = 5.0


async def warn_of_refusals(
    client: Base, model: str, version: int, warn: Callable[[str], None], failure: Exception | None = None
) -> None:
    """`failure`: that of the deploy. Its notes have the end of the log, which is not repeated."""
    shown = "\n".join(getattr(failure, "__notes__", ()))
    for report in (await _report(client, model)).versions:
        if report.version == version:
            for refusal in report.refusals:
                if refusal not in shown:
                    warn(f"warning: {refusal}")


async def warn_of_changed_files(client: Base, model: str, warn: Callable[[str], None]) -> None:
    """Call it before the model's processes are replaced."""
    for report in (await _report(client, model)).versions:
        if report.changed:
            warn(f"warning: {_changed(report)}")


async def sandbox_warnings(client: Base, model: str, version: int) -> list[str]:
    """The refusals of this version and of later ones, such as a canary, and the files of all."""
    try:
        found = await client.session.call(SANDBOX_REPORT, ByModel(model), timeout_s=REPORT_S)
    except IdunnoError as error:
        return [f"refusals and changed files are not known: {error}"]
    warnings = []
    for report in found.versions:
        if report.version == version:
            warnings += report.refusals
        elif report.version > version:
            warnings += [f"in version {report.version}, {refusal}" for refusal in report.refusals]
        if report.changed:
            warnings.append(_changed(report))
        if report.discarded:
            files = listed(report.discarded)
            warnings.append(
                f"a process of version {report.version} has ended, and its changes to {files} were discarded"
            )
    if found.silent:
        warnings.append(f"refusals and changed files on {', '.join(found.silent)} are not known: see `idunno members`")
    return warnings


async def container_advice(client: Base, model: str, warnings: Sequence[str]) -> list[str]:
    """For a web app that was refused a program: the lines with its command for a container."""
    if not any(one.what == PROGRAMS for one in lacks_in(warnings)):
        return []
    if (stored := await serving_version(client, model)) is None:
        return []
    spec = await stored_spec(client, stored, NO_CONFIG)
    files = {file.path for file in stored.files}
    command = container_options(model, spec.launch, spec.flags.access, files).deploy_command()
    return [f"In a container, it gets {PROGRAMS}. In its project's folder, run this with your other options:", command]


def container_options(model: str, launch: Launch, access: Access, files: Collection[str]) -> ProjectOptions:
    """The options that a stored web app records. A Dockerfile says itself which app starts."""
    start = launch.start or Start()
    sources = [*files, *start.pythons, *(line.partition(": ")[0] for line in start.differences)]
    has_dockerfile = any(re.search("(?i)(docker|container)file", name) for name in sources)
    return ProjectOptions(
        model=model,
        path=".",
        container=True,
        web="" if has_dockerfile or start.server == RUNSERVER else _app_by_file(launch, files),
        route=launch.route,
        env=launch.env,
        env_file=Path(".env") if access.env_file else None,
        access=access,
    )


def _app_by_file(launch: Launch, files: Collection[str]) -> str:
    """As `--web` takes it. Several folders may have a module of the same name."""
    module, _, expression = launch.app.partition(":")
    stems = [posixpath.join(folder, *module.split(".")) for folder in launch.import_path]
    names = [stem + ending for stem in stems for ending in ("/__init__.py", ".py")]
    file = next((name for name in names if name in files), module)
    return f"{file}:{expression}" if expression else file


def _changed(report: VersionReport) -> str:
    return (
        f"version {report.version} has changed {listed(report.changed)}; that is discarded when its process ends, "
        f"as at a deploy or restart: {REMEDY}"
    )


async def _report(client: Base, model: str) -> SandboxReport:
    try:
        return await client.session.call(SANDBOX_REPORT, ByModel(model), timeout_s=REPORT_S)
    except IdunnoError as error:  # the command goes on; a node of an earlier release has no such report
        log.info("the refusals and changed files of %s are not known: %s", model, error)
        return SandboxReport()
