"""What a command says and asks before it ends processes that have files outside a volume."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.text import some_of
from idunno.client.connection.base import Base, log
from idunno.features.discarded import api
from idunno.features.discarded.client import words
from idunno.features.discarded.core import outside
from idunno.features.refusals.client import changed_files, loss_of
from idunno.models.findings import Finding
from idunno.models.hosted.changed_files import is_within, listed, volumes_for

REPORT_S: Final = 10.0
FILES_MAX: Final = 16
Warn = Callable[[str], None]
Found = Callable[[Finding], None]


def _ignore(loss: Finding) -> None:
    """Only a deploy has a use for it, in the command that it prints."""


async def report_of(client: Base, model: str, *, with_own_paths: bool = False) -> api.DiscardedReport:
    """The model's sets, for a notice. An error gives an empty report, so the command goes on."""
    try:
        return await client.session.call(api.DISCARDED, api.AskSets(model, with_own_paths), timeout_s=REPORT_S)
    except IdunnoError as error:
        log.debug("the discarded files of %s are not known: %s", model, error)
        return api.DiscardedReport(why_no_takeover="the node that you have called cannot tell where they are")


async def before_ending(client: Base, model: str, warn: Warn, *, found: Found = _ignore, leaving: str = "") -> bool:
    """Name the files that the end of the model's processes discards. The user may add a volume
    first, which returns True. `found` also gets each loss. `leaving`: their leaving node."""
    paths = await paths_to_add(client, model, warn, found=found, leaving=leaving)
    if paths and client._loss_prompt is not None:
        await client._loss_prompt.add_volume(model, paths)
    return bool(paths)


async def paths_to_add(
    client: Base, model: str, warn: Warn, new_paths: Sequence[str] = (), *, found: Found = _ignore, leaving: str = ""
) -> tuple[str, ...]:
    """As `before_ending`, but returns the paths of the volume that the user wants. `new_paths`:
    those that the change itself adds."""
    prompt = client._loss_prompt
    if prompt is not None and model in prompt.asked:
        return ()
    changes, silent = await changed_files(client, model)
    if not (changes or silent or new_paths):
        return ()
    report = await report_of(client, model, with_own_paths=True)
    taken = _taken_over(new_paths, report)
    losses = [
        loss_of(model, one.version, files, [path for path in one.to_keep if not is_within(path, taken)])
        for one in changes
        if (files := outside(one.changed, one.to_keep, taken))
    ]
    is_set_left_out = new_paths and report.why_no_takeover and any(one.is_kept for one in report.sets)
    if not (losses or silent or is_set_left_out):
        return ()
    for loss in losses:
        found(loss)
        warn(f"warning: {loss}")
    if silent:
        warn(f"warning: {model} may have files outside a volume on {some_of(silent)}, which does not respond")
    wanted = volumes_for([path for loss in losses for path in loss.remedy.volumes])
    for line in (*words.obstacles(report, new_paths, wanted), *words.rescue(model, report, leaving)):
        warn(line)
    offered = _taken_over(wanted, report)
    return offered if prompt is not None and prompt.ask(model, offered) else ()


def _taken_over(paths: Sequence[str], report: api.DiscardedReport) -> tuple[str, ...]:
    """Those that would get the files of the running process."""
    can_take_over = report.running and not report.why_no_takeover
    return tuple(path for path in paths if can_take_over and not is_within(path, report.own_paths))


async def before_nodes_end(client: Base, warn: Warn, *, leaving: str = "") -> list[str]:
    """As `before_ending`, for the apps of the node that is `leaving`, or else of all. Returns those
    whose files only their node keeps."""
    try:
        apps = await client.session.call(api.NODE_APPS, api.ByNode(leaving), timeout_s=REPORT_S)
    except IdunnoError as error:  # the command reports what matters of that
        log.debug("the apps with files outside a volume are not known: %s", error)
        return []
    if apps.unknown:
        warn(f"warning: whether apps have files outside a volume on {some_of(apps.unknown)} is not known")
    prompt = client._loss_prompt
    with_sets = [model for model in apps.with_sets if leaving and not (prompt and model in prompt.asked)]
    for model in with_sets:
        warn(f"warning: the discarded files of {model} leave with {leaving}: {words.get_command(model)} saves them")
    reports = await asyncio.gather(*(changed_files(client, model) for model in apps.running))
    at_stake = list(with_sets)
    for model, (changes, _) in zip(apps.running, reports, strict=True):
        if changes and not await before_ending(client, model, warn, leaving=leaving):
            at_stake.append(model)
    if prompt is not None:
        prompt.asked.update(with_sets)
    return list(dict.fromkeys(at_stake))


async def files_of(client: Base, model: str) -> list[str]:
    """A few of the files outside a volume that its processes and sets have."""
    (changes, _), report = await asyncio.gather(changed_files(client, model), report_of(client, model))
    of_sets = [file for one in report.sets if one.is_kept for file in one.files or [one.name]]
    return list(dict.fromkeys([*(file for one in changes for file in one.changed), *of_sets]))[:FILES_MAX]


async def report_takeover(client: Base, model: str, name: str, inform: Warn, warn: Warn) -> None:
    """After paths were added: what the volume has of the set of this name, and what it lacks."""
    report = await report_of(client, model)
    for one in report.sets:
        if one.name == name and one.taken_over:
            inform(f"the volume has taken over {some_of(one.taken_over)}")
        elif one.name == name and one.is_kept and not report.running:
            inform(f"at its next start, the volume takes over what its paths have of {listed(one.files)}")
    for line in words.set_lines(model, report):
        warn(f"warning: {line}")
