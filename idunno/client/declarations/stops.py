"""The steps to the key `stopped` of a model in a cluster file."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from idunno.base.errors import Conflict, ModelFailed, NotReady
from idunno.client.connection.base import log
from idunno.client.declarations.cluster_file import ModelEntry
from idunno.client.declarations.steps import Change, Step

if TYPE_CHECKING:
    from idunno.client.groups import Client


class StopSteps(NamedTuple):
    """A stop or a start, by its place among the other steps."""

    first: tuple[Step, ...] = ()  # of the whole file, since another model may need its GPUs
    before: tuple[Step, ...] = ()  # the model's own steps
    after: tuple[Step, ...] = ()


def stays_stopped(entry: ModelEntry, is_stopped: bool) -> bool:
    return is_stopped and entry.stopped is not False


async def stop_steps(
    cluster: Client, name: str, entry: ModelEntry, changes: Sequence[Step], *, is_stopped: bool
) -> StopSteps:
    """`changes`: the model's own steps. Raises Conflict."""
    deploys = any(step.is_deploy for step in changes)
    changes_versions = deploys or any(step.is_rollback for step in changes)
    if changes_versions and stays_stopped(entry, is_stopped):
        raise Conflict(
            f"{name} is stopped, so the file cannot change its versions: "
            f"write `stopped = false`, or first run `idunno start {name}`"
        )
    if entry.stopped in (None, is_stopped):
        return StopSteps()
    if is_stopped:
        start = partial(_start, cluster, name, precedes_deploy=deploys)
        return StopSteps(before=(Step(Change("change", "model", name, "stopped = false"), start),))
    stop = Step(Change("change", "model", name, "stopped = true"), partial(cluster.stop, name))
    return StopSteps(after=(stop,)) if changes_versions else StopSteps(first=(stop,))


async def _start(cluster: Client, name: str, *, precedes_deploy: bool) -> None:
    try:
        await cluster.start(name)
    except NotReady as error:  # a later step may make room, or bring a version that fits
        log.warning("warning: %s", error)
    except ModelFailed:
        if not precedes_deploy:
            raise
        log.warning("warning: the serving version of %s does not load; the new version follows", name)
