"""What a deploy asks of nodes, from its options and the model's own settings."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from idunno.base.errors import Conflict, InvalidArgument, PermissionDenied
from idunno.client.connection.base import Base, Deadline
from idunno.features.gpus.api import MODEL_DEVICES, AskDevices
from idunno.models.findings import Gain, Refusal
from idunno.models.hosted.containers import own_architecture
from idunno.models.hosted.devices import why_not_on_gpu
from idunno.models.hosted.needs import CPU, GPU, Needs, StatedNeeds
from idunno.models.hosted.replication import WorkerCounts
from idunno.models.hosted.web import WEB
from idunno.planner.runs.spec import RunSpec
from idunno.scheduler.api.calls import CHECK_NEEDS, CheckNeeds, ModelInfo
from idunno.scheduler.api.containers import CONTAINER_WORKERS, AskWorkers

NOTHING: Final = StatedNeeds((), CPU)


async def check(client: Base, model: str, stated: StatedNeeds) -> None:
    """Fail before a long download or upload. Raises Conflict, PermissionDenied."""
    if stated.resolved():
        await client._call(CHECK_NEEDS, CheckNeeds(model, stated.before(NOTHING)))


async def container_architecture(
    client: Base,
    model: str,
    needs: StatedNeeds,
    counts: WorkerCounts,
    *,
    is_trial: bool,
    warn: Callable[[str], None] | None = None,
) -> str:
    """The architecture to build for: that of the most workers which would run the caller's image.
    Raises Conflict with each worker's reason if none would, or with the holders of the GPUs that it
    needs, and as `check` does. `warn` hears of an outage while the user can still cancel."""
    own = own_architecture()
    request = AskWorkers(model, StatedNeeds(container=own).before(needs), counts=counts, is_trial=is_trial)
    response = await client._call(CONTAINER_WORKERS, request)
    if response.causes_outage and warn is not None:
        warn(f"warning: no GPU is free, so this deploy will cause an outage of {model}, once its image is stored")
    workers = response.by_architecture
    return max(workers, key=lambda architecture: (workers[architecture], architecture == own))


async def has_free_gpus(client: Base, model: str, needs: StatedNeeds, counts: WorkerCounts, *, is_trial: bool) -> bool:
    """Whether the caller could deploy a container with these needs now. It waits for no node."""
    request = AskWorkers(model, StatedNeeds(container=own_architecture()).before(needs), 0, counts, is_trial)
    try:
        await client._call(CONTAINER_WORKERS, request)
    except Conflict, PermissionDenied:
        return False
    return True


def check_app_device(spec: RunSpec) -> None:
    """Raises a Refusal, whose remedy is a container."""
    if spec.runtime == WEB and spec.needs.device == GPU and not spec.needs.container:
        raise Refusal.outside_container(
            Gain.GPU, "an app in the sandbox cannot run on a GPU: deploy it with `--container`, or with `--device cpu`"
        )


async def of_model(client: Base, model: str, spec: RunSpec, *, inherit: bool, is_remote: bool) -> StatedNeeds:
    """The needs to record, after a check of what model.toml adds to the flags. Raises as `check`
    does, and InvalidArgument. `is_remote`: others may have written the files."""
    given, stated = spec.flags.needs, spec.needs
    check_app_device(spec)
    stated.check_reservable()
    if stated.device == GPU and not stated.container and (why := why_not_on_gpu(spec.runtime)):
        raise InvalidArgument(why)
    if stated.device == GPU and given.device != GPU and is_remote:
        raise InvalidArgument(
            "its model.toml asks for a GPU, which only a local one can grant: choose `--device gpu` or `--device cpu`"
        )
    if stated != given:
        await check(client, model, stated)
    return stated if inherit else stated.before(NOTHING)


def notice(info: ModelInfo, given: StatedNeeds, stated: StatedNeeds) -> str:
    """About requirements that the deploy's own options did not name; "" if there are none."""
    needs = Needs(tuple(info.require), info.device)
    if needs == given.resolved():
        return ""
    is_stated = needs == StatedNeeds(stated.require, stated.device).resolved()
    source = "its model.toml says" if is_stated else "the serving version does"
    options = ["`--require none`"] if needs.labels else []
    if needs.gpu:
        options.append("`--device cpu`")
    return f"version {info.version} requires {needs}, as {source}; to change that, deploy with {' or '.join(options)}"


async def gpu_warning(client: Base, info: ModelInfo, deadline: Deadline) -> str:
    """About a deployed version whose GPU takes indices that the CPU would reject; "" for others."""
    if info.device != GPU:
        return ""
    uses = await client._call(MODEL_DEVICES, AskDevices(info.model, info.version), deadline)
    if not any(use.unchecked_lookups for use in uses.by_worker.values()):
        return ""
    return (
        f"on the GPU, an index outside one of the tables of version {info.version} gives a wrong output, not an error: "
        "check indices in your client, or deploy with `--device cpu`"
    )
