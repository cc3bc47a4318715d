"""What needs a confirmation before a node goes: the data that would go with it."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from idunno.base.errors import Conflict
from idunno.base.text import escaped, some_of
from idunno.client.connection.base import Base, Deadline
from idunno.coordinator.api import STATUS, Member, Status
from idunno.features.discarded.api import ANY_NODE, UNKEPT_DATA
from idunno.features.discarded.client.settling import settle_node
from idunno.features.volumes.api import VolumeInfo
from idunno.features.volumes.client import volumes_of
from idunno.features.volumes.client.path_changes import warn_of_paths

REPORTED_S: Final = 30.0
"""The timeout for all nodes to report their blocks to a new scheduler. It takes a second, unless a
disk hangs."""


async def confirm_leaving(client: Base, node: str, members: Sequence[Member], *, yes: bool) -> None:
    """Raises Conflict."""
    settled = await settle_node(client, node)  # an app may get a volume, which moves too
    if yes:
        return
    names = {ANY_NODE, *_names(node, members)}
    apps = [model for model, one in settled.items() if names & {*one.unchecked, *(data.node for data in one.unkept)}]
    effects = [_deletion(apps)] if apps else []
    if moved := [one.model for one in await _held(client, node, members) if await warn_of_paths(client, one.model)]:
        effects.append(f"change the paths of {some_of(moved)}")
    if effects:
        client._confirm(", and ".join(effects), yes=False)


async def confirm_removal(client: Base, node: str, members: Sequence[Member]) -> None:
    """For a node that is down. Raises Conflict."""
    effects, names = [await _files_at_stake(client, node)], _names(node, members)
    problems = (await client._call(STATUS, Status(every_problem=True))).attention
    if apps := [one.model for one in problems if one.kind == UNKEPT_DATA and one.node in names]:
        effects.append(_deletion(apps))
    for volume in await volumes_of(client):
        if volume.state == "away" and names & {volume.node, volume.secondary}:
            lost = f"all writes since {volume.copies[0].time} to" if volume.copies else "all files of"
            effects.append(f"{'risk' if volume.secondary else 'lose'} {lost} the volume of {volume.model}")
    if action := ", and ".join(filter(None, effects)):
        client._confirm(f"{action} (starting {node} once more avoids that)", yes=False, refusal=Conflict)


def _deletion(apps: Sequence[str]) -> str:
    return f"permanently delete the files that {some_of(apps)} has outside a volume (see `idunno status`)"


def _names(node: str, members: Sequence[Member]) -> set[str]:
    return {member.name for member in members if node in (member.name, member.id)}


async def _held(client: Base, node: str, members: Sequence[Member]) -> list[VolumeInfo]:
    names = _names(node, members)
    return [volume for volume in await volumes_of(client) if volume.node in names]


async def _files_at_stake(client: Base, node: str) -> str:
    deadline = Deadline(None, REPORTED_S)
    # Until all nodes have reported, the scheduler lists nothing as lost.
    while (found := await client.file_client.within(client._deadline().left_s()).repair()).recovering:
        if deadline.remaining_s <= 0:
            return "risk the last copy of a file, since not all nodes have reported their blocks yet"
        await asyncio.sleep(0.5)
    lost = some_of([escaped(name) for name in found.lost_files])
    return lost and f"give up {lost}, whose missing blocks {node} may have"
