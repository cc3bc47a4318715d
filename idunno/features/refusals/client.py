"""The warnings on what a model's sandboxes have refused."""

from __future__ import annotations

import logging
import posixpath
import re
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError
from idunno.client.connection.base import Base
from idunno.client.serving.stored import own_settings, serving_version, stored_spec
from idunno.features.refusals.api import SANDBOX_REPORT, AskReport, SandboxReport, VersionReport
from idunno.models.fetched.record import INDEX_PATH
from idunno.models.findings import Finding, Gain
from idunno.models.hosted.config import NO_CONFIG, ModelConfig, joined
from idunno.models.hosted.link_advice import unused_links
from idunno.models.kinds.launch import RUNSERVER, Launch, Start
from idunno.planner.runs.options import ProjectOptions, recorded_options
from idunno.planner.stored_findings import stored_findings

log = logging.getLogger("idunno.client")

REPORT_S: Final = 5.0


async def refusals_of(client: Base, model: str, version: int) -> list[Finding]:
    """What a version's processes were refused, and which links lead nowhere."""
    return _refusals(await _report(client, model), version)


async def failure_of(client: Base, model: str, version: int) -> tuple[list[Finding], list[Finding]]:
    """The refusals of a version whose deploy has failed, and the causes of the failure."""
    found = await _report(client, model)
    causes = [cause for report in found.versions if report.version == version for cause in report.causes]
    return _refusals(found, version), causes


def _refusals(found: SandboxReport, version: int) -> list[Finding]:
    report = next((one for one in found.versions if one.version == version), VersionReport(version))
    return [*map(Finding.plain, found.closed_links), *report.findings]


async def sandbox_warnings(client: Base, model: str, version: int) -> list[Finding]:
    """The refusals of this version and of later ones, such as a canary."""
    try:
        found = await client.session.call(SANDBOX_REPORT, AskReport(model), timeout_s=REPORT_S)
    except IdunnoError as error:
        return [Finding.plain(f"refusals are not known: {error}")]
    warnings = list(map(Finding.plain, found.closed_links))
    if found.has_unused_links:
        warnings.append(Finding.outside_container(Gain.LINKS, unused_links(model)))
    for report in found.versions:
        refusals = report.findings
        if report.version == version:
            warnings += refusals
        elif report.version > version:
            warnings += [msgspec.structs.replace(one, text=f"in version {report.version}, {one}") for one in refusals]
    if nodes := ", ".join(found.silent):
        warnings.append(Finding.plain(f"refusals on {nodes} are not known: see `idunno members`"))
    return warnings


async def command_advice(
    client: Base, model: str, findings: Sequence[Finding], config: ModelConfig, *, is_app: bool
) -> list[str]:
    """The lines with one command for all that the findings ask for, if that takes a deploy."""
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

    has_fetched = any(file.path == INDEX_PATH for file in stored.private_files)
    if needs_fetch and has_fetched:  # another `--fetch` helps only with a request that the user chooses
        others = [one for one in findings if not one.remedy.fetch]
        return await command_advice(client, model, others, config, is_app=is_app)
    spec = await stored_spec(client, stored, NO_CONFIG)
    files = {file.path for file in stored.files}
    options = stored_options(model, spec.launch, files, in_container=needs_container)
    config = joined(config, await own_settings(client, stored))
    command = completed(Attempt(replace(options, config=config), findings=findings))
    gain = f"In a container, it gets {' and '.join(gains)}. " if needs_container else ""
    warm = " with a `--warm` request that starts the download" if needs_fetch else ""
    return [f"{gain}In its project's folder, run this{warm}:", *command.lines()]


def stored_options(model: str, launch: Launch, files: Collection[str], *, in_container: bool) -> ProjectOptions:
    """The options that a stored version records. `in_container`: it is to move into one, where a
    Dockerfile says itself which app starts."""
    start = launch.start or Start()
    sources = [*files, *start.pythons, *(one.file for one in stored_findings(start.differences, start.findings))]
    uses_dockerfile = in_container and any(re.search("(?i)(docker|container)file", name) for name in sources)
    names_app = launch.app and not (launch.container or uses_dockerfile or start.server == RUNSERVER)
    return replace(
        recorded_options(launch.container),
        model=model,
        path=".",
        container=True if in_container or launch.container else None,
        web=_app_by_file(launch, files) if names_app else "",
        route=launch.route,
    )


def _app_by_file(launch: Launch, files: Collection[str]) -> str:
    """As `--web` takes it. Several folders may have a module of the same name."""
    module, _, expression = launch.app.partition(":")
    stems = [posixpath.join(folder, *module.split(".")) for folder in launch.import_path]
    names = [stem + ending for stem in stems for ending in ("/__init__.py", ".py")]
    file = next((name for name in names if name in files), module)
    return f"{file}:{expression}" if expression else file


async def _report(client: Base, model: str) -> SandboxReport:
    try:
        return await client.session.call(SANDBOX_REPORT, AskReport(model), timeout_s=REPORT_S)
    except IdunnoError as error:  # the command goes on
        log.info("the refusals of %s are not known: %s", model, error)
        return SandboxReport()
