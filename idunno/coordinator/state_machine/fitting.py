"""Which nodes of the roster meet the needs of a model version, and why none does."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.permissions import check_gpu, present_actor
from idunno.coordinator.state_machine.schema.commands import Deploy
from idunno.coordinator.state_machine.schema.records import (
    NEVER_SERVED,
    ModelFile,
    ModelRecord,
    NodeRecord,
    deployer_of,
    has_one_process,
)
from idunno.coordinator.state_machine.state.roster import Roster
from idunno.models.hosted.containers import CONTAINERS_SINCE
from idunno.models.hosted.devices import CUDA, RESERVATIONS_SINCE, estimate_gpu_memory
from idunno.models.hosted.needs import ANY_NODE, NEEDS_SINCE, Needs, Resources, StatedNeeds
from idunno.wire.calls import Actor, Role

if TYPE_CHECKING:
    from idunno.coordinator.state_machine.machine import ClusterStateMachine

NAMES_SHOWN: Final = 8
NO_REPORT: Final = "it has not reported yet whether it runs containers; wait, or see `idunno members`"


class Planned(NamedTuple):
    """A version that has no record yet. The fields are those of ModelRecord."""

    needs: Needs
    files: Sequence[ModelFile] = ()
    by_admin: bool = False  # or an admin has allowed its image
    model: str = ""
    is_indirect: bool = False


type Version = ModelRecord | Deploy | Planned


def planned(machine: MachineState, model: str, needs: Needs, actor: Actor) -> Planned:
    """The version that this user is about to deploy directly."""
    return Planned(needs, (), actor.may(Role.ADMIN) or machine.configs.of(model).allow_images, model)


def inherited_needs(serving: ModelRecord | None) -> Needs:
    """What a new version requires, as far as its deploy does not say."""
    return ANY_NODE if serving is None or serving.before == NEVER_SERVED else serving.needs


def granted_needs(machine: ClusterStateMachine, model: str, stated: StatedNeeds, actor: Actor) -> Needs:
    """Those of a new version. Raises InvalidArgument, Conflict, PermissionDenied."""
    needs = stated.checked().resolved(inherited_needs(machine.registry.find(model)))
    if needs.gpus:
        machine.roster.require_version(RESERVATIONS_SINCE, "a container on a GPU")
    if needs.container:
        machine.roster.require_version(CONTAINERS_SINCE, "a container")
    if needs:
        machine.roster.require_version(NEEDS_SINCE, f"requiring {needs}")
    if needs.gpu:
        check_gpu((), actor, machine)  # the state machine checks again, with the files
    return needs


def is_admins(roster: Roster, version: Version) -> bool:
    """Whether an admin has deployed or allowed its image. Like its secrets, that outlasts the
    deployer's revocation only if another user owns the version."""
    if not isinstance(version, ModelRecord):
        return version.by_admin
    users = deployer_of(version), version.owner
    return is_approved(version) and any(present_actor(roster, name).may(Role.USER) for name in users)


def is_approved(version: ModelRecord) -> bool:
    """As `is_admins`, whoever has been revoked."""
    return version.by_admin or (version.configured.allows_images and not version.is_indirect)


def gpu_bytes(needs: Needs, files: Iterable[ModelFile]) -> int:
    """The estimate for a version; 0 if it runs on the CPU, or reserves its GPUs."""
    return estimate_gpu_memory(sum(file.size for file in files)) if needs.gpu and not needs.gpus else 0


def nodes_for(roster: Roster, version: Version) -> list[NodeRecord]:
    """In roster order, present or not."""
    if not version.needs:
        return roster.nodes()
    return [node for node in _equipped(roster, version) if not _container_refusal(roster, node, version)]


def _equipped(roster: Roster, version: Version) -> list[NodeRecord]:
    """The nodes that have its labels and its GPU."""
    size = gpu_bytes(version.needs, version.files)
    return [node for node in roster.nodes() if not version.needs.unmet(roster.resources(node.node), size)]


def _container_refusal(roster: Roster, node: NodeRecord, version: Version) -> str:
    if not version.needs.container:
        return ""
    if (support := roster.resources(node.node).containers) is None:
        return NO_REPORT
    allowable = "" if version.is_indirect else version.model
    return support.refusal(version.needs.container, is_admins=is_admins(roster, version), allowable=allowable)


def why_none(roster: Roster, version: Version) -> str:
    """Why no present node fits, and what would help; "" if one does."""
    if not version.needs:
        return ""
    fit = nodes_for(roster, version)
    if any(node.presence == "present" for node in fit):
        return ""
    return f"no node fits: it requires {version.needs}, but {_obstacle(roster, version, fit)}"


def why_volume_is_away(machine: MachineState, model: str) -> str:
    """Why the model cannot run until a user acts; "" if it has no volume, or that is in reach."""
    volume = machine.volumes.find(model)
    if volume is None or not volume.is_written or (node := machine.holder_of(model)) is None:
        return ""
    secondary = machine.roster.find(volume.secondary) if volume.secondary else None
    if secondary is not None and secondary.presence == "present":
        return ""  # it takes over by itself
    holder, restore = machine.roster.find(node), f"`idunno volume restore {model}` starts from a copy"
    if secondary is not None and (holder is None or volume.is_yielded or volume.is_missing):
        return f"the newest files of its volume are on {secondary.name}, which is away ({secondary.presence}): start that node"
    if holder is None:
        return f"its volume was on {volume.holder_name}, which was removed: {restore}"
    if holder.presence != "present":
        # A node whose link carries no data counts as failed too.
        if_running = ", or run `idunno doctor` if it is running" if holder.presence == "failed" else ""
        return f"its volume is on {holder.name}, which is away ({holder.presence}): start that node{if_running}"
    return f"its volume is missing from the disk of {holder.name}: {restore}" if volume.is_missing else ""


def why_not_together(roster: Roster, versions: Sequence[ModelRecord], *, now: bool) -> str:
    """Why no node fits all models of a task; "" if one does. `now`: it must be present."""
    confined = [version for version in versions if version.needs]
    nodes = {node.node for node in roster.nodes() if node.presence == "present" or not now}
    for version in confined:
        nodes &= {node.node for node in nodes_for(roster, version)}
    for version in (one for one in versions if one.needs.gpus):  # no job may move it
        nodes &= {worker.node for worker in version.workers}
    if nodes or not confined:
        return _why_apart(roster, versions, nodes)
    needs = "; ".join(f"{version.model} requires {version.needs}" for version in confined[:NAMES_SHOWN])
    return (
        f"no node fits all its models, which a job runs on one worker ({needs}): "
        "start a node that does, or run a job for each model"
    )


def _why_apart(roster: Roster, versions: Sequence[ModelRecord], fit: set[NodeId]) -> str:
    """Why the apps with one process, which no job may move, are not together on a node in `fit`."""
    present = set(roster.present_nodes())
    places = [
        (version.model, worker.node)
        for version in filter(has_one_process, versions)
        for worker in version.workers
        if worker.state != "failed" and worker.node in present
    ]
    nodes = {node for _, node in places}
    if len(nodes) <= 1 and nodes <= fit:
        return ""
    where = "; ".join(f"{model} has its one process on {roster.name(node)}" for model, node in places[:NAMES_SHOWN])
    return (
        f"its models cannot meet on one worker, as a job needs ({where}): "
        "deploy an app without state with `--workers N`, or run a job for each model"
    )


def _obstacle(roster: Roster, version: Version, away: list[NodeRecord]) -> str:
    needs, size = version.needs, gpu_bytes(version.needs, version.files)
    if away:
        names = _some([f"{node.name} ({node.presence})" for node in away])
        return f"every such node is away; start {'one of ' * (len(away) > 1)}{names}"
    if equipped := _equipped(roster, version):
        return _why_no_container(roster, version, equipped)
    offers = [roster.resources(node.node) for node in roster.nodes()]
    known = sorted({label for offer in offers for label in offer.labels})
    if unknown := [label for label in needs.labels if label not in known]:
        others = f" (in use: {_some(known)})" if known else ""
        return f"none has {_some(unknown)}{others}; set `labels` in a node.toml, and restart that node"
    if needs.gpu and not any(offer.devices for offer in offers):
        return "none offers a GPU; set `gpus` in a node.toml and restart that node, or run `idunno doctor` if it is set"
    if needs.gpus and any(set(needs.labels) <= set(offer.labels) for offer in offers):
        return _why_no_cards(needs, [offer for offer in offers if set(needs.labels) <= set(offer.labels)])
    if sizes := [device.memory_bytes for offer in offers if not needs.unmet(offer) for device in offer.devices]:
        return (
            f"it needs about {size // 10**6:,} MB of GPU memory, and the largest device has {max(sizes) // 10**6:,} MB; "
            "use a smaller model or `--device cpu`, or check `gpu_memory` in node.toml"
        )
    return "none has all of that; compare them in `idunno members`"


def _why_no_cards(needs: Needs, offers: list[Resources]) -> str:
    sizes = [card.memory_bytes for offer in offers for card in offer.devices if card.backend == CUDA]
    if not sizes:
        return 'none offers an NVIDIA card; set gpus = "cuda" in a node.toml, and restart that node'
    if max(sizes) < needs.gpu_memory:
        return f"the largest card has {max(sizes) // 10**6:,} MB; lower `--gpu-memory`, or omit it for a whole card"
    most = max(len(needs.suitable_cards(offer)) for offer in offers)
    return f"no machine has more than {most}; lower `--gpus`, since a replica cannot span machines"


def _why_no_container(roster: Roster, version: Version, nodes: list[NodeRecord]) -> str:
    if isinstance(version, ModelRecord) and is_approved(version) and not is_admins(roster, version):
        who = "admin" if version.by_admin else "user"
        return f"the {who} who deployed its image is revoked; deploy it again, or run `idunno owner transfer`"
    names_by_reason: dict[str, list[str]] = {}
    for node in nodes:
        names_by_reason.setdefault(_container_refusal(roster, node, version), []).append(node.name)
    reasons = [f"On {_some(names)}: {reason}" for reason, names in names_by_reason.items()]
    if len(reasons) > NAMES_SHOWN:
        reasons[NAMES_SHOWN:] = ["`idunno members --json` has the others' reasons"]
    return ". ".join(["none runs this one", *reasons])


def _some(names: list[str]) -> str:
    more = f" and {len(names) - NAMES_SHOWN} more" if len(names) > NAMES_SHOWN else ""
    return ", ".join(names[:NAMES_SHOWN]) + more
