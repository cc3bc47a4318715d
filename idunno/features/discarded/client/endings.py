"""What a command says and asks before it ends processes that have files outside a volume."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.text import some_of
from idunno.client.connection.base import Base, log, new_request
from idunno.features.discarded import api
from idunno.features.discarded.client import words
from idunno.features.discarded.core import outside
from idunno.features.refusals.client import changed_files, loss_of
from idunno.models.findings import Finding
from idunno.models.hosted.changed_files import listed, volumes_for
from idunno.models.hosted.config import ModelConfig
from idunno.scheduler.api.calls import ByModel

REPORT_S: Final = 8.0
Warn = Callable[[str], None]
Found = Callable[[Finding], None]


def _ignore(loss: Finding) -> None:
    """Only a deploy has a use for it, in the command that it prints."""


async def report_of(client: Base, model: str) -> api.DiscardedReport:
    """For a notice, which must not fail its command."""
    try:
        return await client.session.call(api.DISCARDED, ByModel(model), timeout_s=REPORT_S)
    except IdunnoError as error:  # a node of an earlier release has no such report
        log.debug("the discarded files of %s are not known: %s", model, error)
        return api.DiscardedReport(why_no_takeover="the node that you have called cannot tell where they are")


async def before_ending(
    client: Base, model: str, warn: Warn, *, found: Found = _ignore, keeps_sets: bool = True
) -> None:
    """Call it before a change that ends the model's processes. The user may add a volume first, or
    refuse, which raises. `found` also gets each loss. Without `keeps_sets`, their node leaves."""
    if paths := await paths_to_add(client, model, warn, found=found, keeps_sets=keeps_sets):
        from idunno.features.config.api import ChangeConfig
        from idunno.features.config.client.methods import change_config

        await change_config(client, ChangeConfig(model, ModelConfig(volumes=paths), new_request()), warn)


async def paths_to_add(
    client: Base,
    model: str,
    warn: Warn,
    new_paths: Sequence[str] = (),
    *,
    found: Found = _ignore,
    keeps_sets: bool = True,
) -> tuple[str, ...]:
    """As `before_ending`, but returns the paths of the volume that the user wants. `new_paths`:
    those that the change itself adds."""
    if model in client._losses_agreed or not (changes := await changed_files(client, model)):
        return ()
    report = await report_of(client, model)
    can_take_over = report.running and not report.why_no_takeover
    taken = new_paths if can_take_over else ()
    losses = [(one, files) for one in changes if (files := outside(one.changed, taken))]
    if not losses:
        return ()
    for one, files in losses:
        found(loss := loss_of(model, one.version, files, outside(one.to_keep, taken)))
        warn(f"warning: {loss}")
    if report.why_no_takeover and (new_paths or report.running):
        warn(f"a new volume does not take over these files, because {report.why_no_takeover}")
    for line in words.rescue(model, report) if keeps_sets else ():
        warn(line)
    offered = volumes_for([path for one, _ in losses for path in outside(one.to_keep, taken)]) if can_take_over else ()
    return offered if _ask(client, model, offered) else ()


def _ask(client: Base, model: str, offered: Sequence[str]) -> bool:
    """As `Base._confirm_loss`. A command warns once, and a program's client each time."""
    if client._confirm_loss is None:
        return False
    client._losses_agreed |= {model}
    return client._confirm_loss(model, offered)


async def before_nodes_end(client: Base, node: str, warn: Warn, *, is_leaving: bool = False) -> None:
    """As `before_ending`, for the apps of a node, or with "" of all."""
    try:
        apps = await client.session.call(api.NODE_APPS, api.ByNode(node), timeout_s=REPORT_S)
    except IdunnoError as error:  # the command reports what matters of that
        log.debug("the apps with files outside a volume are not known: %s", error)
        return
    with_sets = [model for model in apps.with_sets if is_leaving and model not in client._losses_agreed]
    for model in with_sets:
        warn(
            f"warning: discarded files of {model} leave with {node}: before that, {words.get_command(model)} saves them"
        )
    changes = await asyncio.gather(*(changed_files(client, model) for model in apps.running))
    for model in (model for model, its in zip(apps.running, changes, strict=True) if its):
        await before_ending(client, model, warn, keeps_sets=not is_leaving)
    for model in with_sets:
        if model not in client._losses_agreed:
            _ask(client, model, ())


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
