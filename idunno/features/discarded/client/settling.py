"""Has the workers keep what apps have just written, around a command that ends their processes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.text import escaped, some_of
from idunno.client.connection.base import Base, Deadline, log
from idunno.client.serving.first_load import until_loaded
from idunno.coordinator.api import STATUS, Status
from idunno.features.discarded.api import ANY_NODE, NODE_APPS, SETTLE_FILES, STORED_NO_VOLUME, ByNode, Settled
from idunno.scheduler.api.calls import GET_MODEL, ByModel, GetModel

SETTLE_S: Final = 60.0
AT_ONCE: Final = 8


async def settle_files(client: Base, model: str) -> Settled:
    """After this, an app that has written data has its volume, if it can get one. An error does not
    stop the command: a worker also checks each process at its end."""
    try:
        return await client.session.call(SETTLE_FILES, ByModel(model), timeout_s=_left_s(client))
    except IdunnoError as error:
        log.debug("the files of %s are not settled: %s", model, error)
        return Settled(unchecked=[ANY_NODE])


async def settle_node(client: Base, node: str = "") -> dict[str, Settled]:
    """As `settle_files`, for each app that has a process or a set on the node, or else on any."""
    try:
        apps = await client.session.call(NODE_APPS, ByNode(node), timeout_s=_left_s(client))
    except IdunnoError as error:  # the command reports what matters of that
        log.debug("the apps with files are not known: %s", error)
        return {}
    models, turn = sorted({*apps.running, *apps.with_sets}), asyncio.Semaphore(AT_ONCE)

    async def settle(model: str) -> Settled:
        async with turn:
            return await settle_files(client, model)

    return dict(zip(models, await asyncio.gather(*map(settle, models)), strict=True))


def _left_s(client: Base) -> float:
    return min(SETTLE_S, client._deadline(SETTLE_S).total_s)


async def confirm_ending(client: Base, model: str, settled: Settled, *, yes: bool) -> None:
    """Before another version replaces the model's processes. Raises Conflict."""
    if refused := next((one for one in settled.unkept if one.refusal), None):
        files = escaped(some_of(refused.files)) or "its files"
        action = f"start {model} without its changes to {files}, which cannot be kept yet ({refused.refusal})"
        client._confirm(action, yes=yes)
    elif settled.unchecked and not yes and await _has_database_on_older_node(client, model):
        action = f"start {model} without the new rows of its database, which a node of 0.8.0 cannot keep"
        client._confirm(f"{action} (see `idunno docs upgrade`)", yes=False)


async def _has_database_on_older_node(client: Base, model: str) -> bool:
    problems = (await client._call(STATUS, Status(every_problem=True))).attention
    return any((one.kind, one.model) == (STORED_NO_VOLUME, model) for one in problems)


async def await_last_writes(client: Base, model: str, before: Settled, deadline: Deadline) -> None:
    """After its processes have ended. An app may write its first data only as it exits, and the
    next process then restarts with it. Raises ModelFailed, DeadlineExceeded."""
    if not before.may_gain_volume or not (await settle_files(client, model)).has_volume:
        return
    await client._spread_news()
    if not (await client._call(GET_MODEL, GetModel(model))).stopped:
        deadline.renew_default()
        await until_loaded(client, model, deadline)


@asynccontextmanager
async def keeping_files(client: Base, model: str, deadline: Deadline) -> AsyncIterator[Settled]:
    """The context of a change that ends the model's processes, and waits for their exit."""
    before = await settle_files(client, model)
    yield before
    await await_last_writes(client, model, before, deadline)
