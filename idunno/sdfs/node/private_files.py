"""`file.reuse`: gives new private files the blocks of equal ones that the caller has stored.

A private file's base name stands for its content. No node checks that, so only a user's own uploads
are reused: a name gives no access, and nobody can plant content for another user."""

from __future__ import annotations

import asyncio
from collections.abc import Set
from contextlib import suppress
from posixpath import basename
from typing import Final

from idunno.base.errors import InvalidArgument, NotFound
from idunno.coordinator.ports import Coordination
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.commands import LinkFile
from idunno.coordinator.state_machine.schema.names import (
    MODELS,
    behind,
    model_directory,
    model_of,
    private_directory,
)
from idunno.coordinator.state_machine.schema.records import VersionRecord
from idunno.coordinator.state_machine.state.registry_checks import MODEL_FILES_MAX
from idunno.sdfs.core.api import Reuse, Reused, StoreRow
from idunno.sdfs.node.block_finder import Where
from idunno.wire.calls import Call, left_s

NAMES_SLICE: Final = 200


async def reuse(coordinator: Coordination, where: Where, call: Call[Reuse]) -> Reused:
    names = call.request.names
    if len(names) > MODEL_FILES_MAX:
        raise InvalidArgument(f"{len(names):,} files are too many to reuse at once: name at most {MODEL_FILES_MAX:,}")
    machine = await coordinator.read(left_s(call))
    sources = await _uploads_of(machine, call.actor.name, {basename(name) for name in names})
    made = []
    for name in names:
        source = sources.get(basename(name))
        with suppress(NotFound):  # it was removed just now, so the client sends the content
            if source and await _has_copies(where, machine.namespace.latest(source), left_s(call)):
                done, _ = await coordinator.propose(LinkFile(name, source), actor=call.actor, timeout_s=left_s(call))
                made.append(StoreRow(name, done.version, done.size))
    return Reused(made)


async def _has_copies(where: Where, file: VersionRecord, timeout_s: float) -> bool:
    """Blocks are lost with their nodes, or by a restore without files. A put brings them back."""
    holders, _ = await where.known([block.block for block in file.blocks], timeout_s)
    return all(holders.values())


async def _uploads_of(machine: ClusterStateMachine, user: str, base_names: Set[str]) -> dict[str, str]:
    """The user's private files by these base names, also of deploys that were interrupted."""
    found, after = {}, ""
    while following := machine.namespace.names(MODELS, after, 1)[0]:
        if (model := model_of(following[0])) is None:
            after = following[0]
            continue
        names, more = machine.namespace.names(private_directory(model), after, NAMES_SLICE)
        for name in names:
            current = machine.namespace.latest(name)
            if basename(name) in base_names and current.owner == user and not current.small:
                found[basename(name)] = name
        after = names[-1] if more else behind(model_directory(model))
        await asyncio.sleep(0)
    return found
