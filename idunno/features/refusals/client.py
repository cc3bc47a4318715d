"""The warnings on what a model's sandboxes have refused, and on files that they discard."""

from __future__ import annotations

import logging
import posixpath
import re
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.client.connection.base import Base
from idunno.client.serving.stored import serving_flags, serving_version, stored_spec
from idunno.features.refusals.api import SANDBOX_REPORT, SandboxReport, VersionReport
from idunno.models.findings import Gain
from idunno.models.hosted.access import Access
from idunno.models.hosted.changed_files import how_to_keep, listed
from idunno.models.hosted.config import NO_CONFIG, ModelConfig
from idunno.models.hosted.link_advice import unused_links
from idunno.models.kinds.launch import RUNSERVER, Launch, Start
from idunno.planner.compat import findings_in
from idunno.planner.runs.options import ProjectOptions
from idunno.scheduler.api.calls import ByModel

log = logging.getLogger("idunno.client")

REPORT_S: Final = 5.0


async def warn_of_refusals(
    client: Base, model: str, version: int, warn: Callable[[str], None], failure: Exception | None = None
) -> None:
    """`failure`: that of the deploy. Its notes have the end of the log, which is not repeated."""
    shown = "\n".join(getattr(failure, "__notes__", ()))
    found = await _report(client, model)
    for text in found.closed_links:
        warn(f"warning: {text}")
    for report in found.versions:
        if report.version == version:
            for refusal in report.refusals:
                if refusal not in shown:
                    warn(f"warning: {refusal}")


async def warn_of_changed_files(client: Base, model: str, warn: Callable[[str], None]) -> None:
    """Call it before the model's processes are replaced."""
    for report in (await _report(client, model)).versions:
        if report.changed:
            warn(f"warning: {_changed(model, report)}")


async def sandbox_warnings(client: Base, model: str, version: int) -> list[str]:
    """The refusals of this version and of later ones, such as a canary, and the files of all."""
    try:
        found = await client.session.call(SANDBOX_REPORT, ByModel(model), timeout_s=REPORT_S)
    except IdunnoError as error:
        return [f"refusals and changed files are not known: {error}"]
    warnings = [*found.closed_links, *([unused_links(model)] if found.has_unused_links else [])]
    for report in found.versions:
        if report.version == version:
            warnings += report.refusals
        elif report.version > version:
            warnings += [f"in version {report.version}, {refusal}" for refusal in report.refusals]
        if report.changed:
            warnings.append(_changed(model, report))
        if report.discarded:
            files = listed(report.discarded)
            warnings.append(
                f"a process of version {report.version} has ended, and its changes to {files} were discarded: "
                + how_to_keep(model, report.to_keep)
            )
    if found.silent:
        warnings.append(f"refusals and changed files on {', '.join(found.silent)} are not known: see `idunno members`")
    return warnings


async def command_advice(
    client: Base, model: str, warnings: Sequence[str], config: ModelConfig, *, is_app: bool
) -> list[str]:
    """The lines with one command for all that the warnings ask for, if that takes a deploy."""
    findings = findings_in("\n".join(warnings))
    needs_fetch = any(one.remedy.fetch for one in findings)
    gains = sorted({one.remedy.container for one in findings} & {Gain.PROGRAMS, Gain.LINKS})
    needs_container = is_app and bool(gains)
    if not (needs_container or needs_fetch or any(one.remedy.ports for one in findings)):
        return []
    if (stored := await serving_version(client, model)) is None:
        return []
    # These would slow other commands.
    from idunno.planner.advice.attempts import Attempt
    from idunno.planner.advice.whole_command import completed

    spec = await stored_spec(client, stored, NO_CONFIG)
    files = {file.path for file in stored.files}
    options = stored_options(model, spec.launch, spec.flags.access, files, in_container=needs_container)
    serving = serving_flags(stored, spec.launch, with_counts=not config.volumes)
    command = completed(Attempt(replace(options, config=config, serving=serving), findings=findings))
    gain = f"In a container, it gets {' and '.join(gains)}. " if needs_container else ""
    warm = " with a `--warm` request that starts the download" if needs_fetch else ""
    return [f"{gain}In its project's folder, run this{warm}:", *command.lines()]


def stored_options(
    model: str, launch: Launch, access: Access, files: Collection[str], *, in_container: bool
) -> ProjectOptions:
    """The options that a stored version records. `in_container`: it is to move into one, where a
    Dockerfile says itself which app starts."""
    start = launch.start or Start()
    sources = [*files, *start.pythons, *(line.partition(": ")[0] for line in start.differences)]
    uses_dockerfile = in_container and any(re.search("(?i)(docker|container)file", name) for name in sources)
    names_app = launch.app and not (launch.container or uses_dockerfile or start.server == RUNSERVER)
    flags = launch.container.flags if launch.container else ()
    return ProjectOptions(
        model=model,
        path=".",
        container=True if in_container or launch.container else None,
        command=dict(flags).get("--command", ""),
        port=launch.container.port if launch.container else 0,
        python=dict(flags).get("--python", ""),
        apt=tuple(value for flag, value in flags if flag == "--apt"),
        web=_app_by_file(launch, files) if names_app else "",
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


def _changed(model: str, report: VersionReport) -> str:
    return (
        f"version {report.version} has changed {listed(report.changed)}; that is discarded when its process ends, "
        f"as at a deploy or restart: {how_to_keep(model, report.to_keep)}"
    )


async def _report(client: Base, model: str) -> SandboxReport:
    try:
        return await client.session.call(SANDBOX_REPORT, ByModel(model), timeout_s=REPORT_S)
    except IdunnoError as error:  # the command goes on; a node of an earlier release has no such report
        log.info("the refusals and changed files of %s are not known: %s", model, error)
        return SandboxReport()
