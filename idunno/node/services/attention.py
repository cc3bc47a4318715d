# The list of problems that need an operator. All views, the metrics and notifications use it.
#
# Rule 1: what the cluster fixes by itself is not listed: an election, a suspicion, a running
#         repair, a loading model.
# Rule 2: each entry has the command to run next. Users copy it without reading, so it is never
#         irreversible.
# Rule 3: many entries of one kind become one, so the list fits on a screen whatever has happened.
# Rule 4: notifications send an entry's title and command, so these hold names, but no error text.
from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from itertools import chain
from typing import TYPE_CHECKING, Final, NamedTuple

from idunno.base.text import sentence, some_of
from idunno.coordinator.api import NO_QUORUM, Attention, Member, StatusResponse
from idunno.coordinator.links import why_closed
from idunno.coordinator.state_machine import fitting
from idunno.coordinator.state_machine.job_targets import models_called
from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.schema.records import ModelRecord, counts_of
from idunno.features.schedules.api import ScheduleInfo
from idunno.features.streams.api import StreamInfo
from idunno.scheduler.api.canary import CanaryReport
from idunno.scheduler.core.placement.replicas import live_replicas
from idunno.scheduler.state import gpu_room

if TYPE_CHECKING:
    from idunno.node.services.status_report import StatusInputs

OF_A_KIND_MAX: Final = 5
NO_WORKER_S: Final = 30.0
"""A model that has found no worker in this time is unlikely to find one by itself."""
ROLLED_BACK_S: Final = 3 * 86_400.0
"""How long a rollback by a rule is listed, unless a deploy follows: over a weekend."""
KINDS: Final = {
    "no-quorum": ("lost quorums", "idunno status"),
    "consensus": ("machines do not take part in consensus", "idunno doctor"),
    "files-lost": ("losses of files", "idunno repair"),
    "volume-down": ("apps are down without their volumes", "idunno volume ls"),
    "clock": ("wrong clocks", "idunno clock"),
    "node-failed": ("machines do not respond", "idunno members"),
    "node-link": ("machines cannot exchange data with others", "idunno doctor"),
    "gateway": ("gateways do not respond", "idunno doctor"),
    "model-failing": ("models fail their requests", "idunno top"),
    "model-unready": ("models could not be set up", "idunno models"),
    "model-setup": ("setups of models fail on single machines", "idunno models"),
    "model-crashes": ("models crash often", "idunno top"),
    "model-settings": ("models run with earlier settings", "idunno models"),
    "gpu-unused": ("containers have not opened their GPUs", "idunno members"),
    "state-lost": ("apps have lost their state for lack of memory", "idunno assignments"),
    "data-lost": ("apps have lost data that was not kept", "idunno models"),
    "unkept-data": ("apps have data that is not kept", "idunno models"),
    "model-workers": ("models have too few workers", "idunno models"),
    "volume-full": ("volumes are full", "idunno volume ls"),
    "volume-secondary": ("volumes have no secondary", "idunno volume ls"),
    "volume-copy": ("volumes cannot be copied", "idunno volume ls"),
    "public-address": ("apps have a public address that refuses all requests", "idunno models"),
    "domain-port": ("machines cannot listen for the domain", "idunno domain show"),
    "host-name": ("host names do not lead to their apps", "idunno config --help"),
    "keyless-access": ("machines serve others without a key", "idunno docs access"),
    "application": ("applications lack a model", "idunno app ls"),
    "link": ("apps have links without a target", "idunno models"),
    "rollback": ("canaries were rolled back", "idunno models"),
    "drift": ("models have drifted", "idunno drift --help"),
    "stream": ("streams have problems", "idunno stream ls"),
    "schedule": ("schedules have problems", "idunno schedule ls"),
    "dataset": ("dataset runs have warnings", "idunno jobs"),
    "node-stopped": ("machines are stopped", "idunno members"),
    "clone": ("copies of running machines were started", "idunno join --help"),
    "certificate": ("certificates need to be renewed", "idunno doctor"),
    "disk-full": ("machines cannot store new data", "idunno doctor"),
    "disk-corrupt": ("disks corrupt data", "idunno doctor"),
    "tasks-fail": ("machines fail their tasks", "idunno doctor"),
    "configuration": ("machines have a configuration problem", "idunno doctor"),
    "system-limit": ("machines are near a system limit", "idunno doctor"),
    "notification": ("targets of notifications fail", "idunno notify ls"),
}
"""The kinds in the order of the list, each with the title and command of an entry for many."""
_OF_DATA: Final = ("volume-down", "volume-copy", "unkept-data")
"""The kinds that also count for a stopped model, since its files are at risk."""


class UnreadyModel(NamedTuple):
    """The newest version of a model, which has failed or has no worker."""

    model: str
    version: int
    has_failed: bool
    reason: str
    since: float  # seconds since 1970
    serving: int = 0  # the version that serves meanwhile; 0: none
    can_roll_back: bool = False


class BrokenApplication(NamedTuple):
    name: str
    reason: str
    is_serving: bool  # other variants take the requests


def attention(
    status: StatusResponse, members: Sequence[Member], seen: StatusInputs, since: Mapping[str, float]
) -> list[Attention]:
    """One entry for each problem. `since`: when each member entered its state, by name."""
    now = seen.now_ms / 1000
    waiting = [model for model in seen.unready if model.has_failed or now - model.since >= NO_WORKER_S]
    # While a version is retried, its state in the registry alternates. The nodes' reports do not.
    retried = {entry.model for entry in seen.reported if entry.kind == "model-setup"}
    return [
        *_of_the_cluster(status, members, seen.clock_problem),
        *(_failed(status, member, since.get(member.name, 0.0)) for member in members if member.state == "failed"),
        *(_stopped(member, since.get(member.name, 0.0)) for member in members if member.state == "stopped"),
        *(_unready(model) for model in waiting if model.serving or model.model not in retried),
        *map(_broken, seen.broken),
        *(_rolled_back(report, at) for report, at in seen.rolled_back if now - at < ROLLED_BACK_S),
        *(_halted(one) for one in status.streams if one.reason and one.name not in seen.streams_at_rest),
        *_schedule_problems(seen.schedules),
        *_machine_problems(status, members),
        *seen.reported,
    ]


def except_of_stopped(entries: Iterable[Attention], stopped: Container[str]) -> list[Attention]:
    return [entry for entry in entries if entry.model not in stopped or entry.kind in _OF_DATA]


def streams_at_rest(machine: MachineState, streams: Iterable[StreamInfo]) -> set[str]:
    """The names of those that wait for a stopped model, directly or through an application."""
    return {
        stream.name
        for stream in streams
        if stream.waits_for_model and any(map(machine.registry.is_stopped, models_called(machine, stream.model)))
    }


def shortened(entries: Sequence[Attention]) -> list[Attention]:
    """The list for a screen: urgent entries come first, and many of one kind become one."""
    by_kind: dict[str, list[Attention]] = {kind: [] for kind in KINDS}
    for entry in entries:
        by_kind.setdefault(entry.kind, []).append(entry)
    return sorted(chain.from_iterable(map(_few, by_kind.values())), key=lambda entry: entry.level != "now")


def lacking_workers(models: Iterable[ModelRecord], reported: Sequence[Attention]) -> Iterator[Attention]:
    """The models with fewer workers than their minimum, unless another entry says why. So a worker
    that is away counts."""
    explained = {entry.model for entry in reported if entry.kind == "model-setup"}
    for record in models:
        if (
            counts_of(record).minimum > 1
            and record.state == "deployed"
            and not (record.unloaded_by or record.needs.gpus)
        ):
            name, count = record.model, sum(worker.state != "failed" for worker in record.workers)
            if count < counts_of(record).minimum and name not in explained:
                title = f"{name} has {count} of at least {counts_of(record).minimum} workers"
                why = "No other machine can take it. Add one, or lower its --min-workers."
                yield Attention("soon", title, why, f"idunno explain {name}", model=name, kind="model-workers")


def lacking_gpus(machine: MachineState) -> Iterator[Attention]:
    """The deployments with a replica that no free GPU can take."""
    for name, replicas in sorted(machine.registry.all_replicas().items()):
        record = machine.registry.get(name)
        why = gpu_room.why_short(machine, record)
        if why and not fitting.why_none(machine.roster, record):  # that has an entry of its own
            level = "soon" if live_replicas(replicas, record.version, machine.roster.present_nodes()) else "now"
            title = f"No GPU is free for {name}"
            yield Attention(level, title, sentence(why), "idunno members", model=name, kind="model-workers")


def closed_links(machine: MachineState) -> Iterator[Attention]:
    """The names with a link that leads nowhere. Only a version in a container uses its links."""
    for settings in machine.configs.records():
        name = settings.model
        if reasons := list(filter(None, (why_closed(machine, name, one) for one in settings.config.targets))):
            serving = machine.registry.find(name)
            level = "now" if serving is not None and serving.needs.container else "soon"
            why = sentence(f"calls through it fail: {'; '.join(reasons)}")
            yield Attention(
                level, f"A link of {name} has no target", why, f"idunno config {name}", model=name, kind="link"
            )


def refused_clone(node: str, address: str) -> Attention:
    why = f"It advertised {address}, and has exited. To add that machine, join it with an empty directory."
    return Attention("soon", f"A copy of {node} was started", why, "idunno join --help", node, kind="clone")


def _of_the_cluster(status: StatusResponse, members: Sequence[Member], clock_problem: str) -> Iterator[Attention]:
    voters = len(status.voters)
    active = sum(member.state == "active" and member.name in status.voters for member in members)
    if status.scheduler is None and voters and active <= voters // 2:
        why = (
            f"{active} of {voters} voters respond, and {voters // 2 + 1} are needed. Loaded models keep serving, but "
            "nothing can be stored, deployed or submitted. Start the others. If their addresses have changed, name one "
            "with `idunno node run --seed HOST:PORT`. Recover only if they are permanently lost."
        )
        yield Attention("now", NO_QUORUM, why, "idunno recover --help", kind="no-quorum")
    if status.blocks_lost and not status.recovering:
        why = "No reachable machine has a copy of some of their blocks. Bring back the machines that are down."
        yield Attention("now", "Some files cannot be read", why, "idunno repair", kind="files-lost")
    if clock_problem:
        yield Attention("soon", "The cluster's time is wrong", sentence(clock_problem), "idunno clock", kind="clock")


def _failed(status: StatusResponse, member: Member, since: float) -> Attention:
    why = f"Restart the node at {member.address}."
    if status.scheduler is not None:  # without one, nothing is copied and no node can be removed
        why = f"The others have taken over its work. {_start_or_remove(member)}"
    command = f"idunno grep -i {member.name} --since 1h"
    return Attention(
        "now", f"{member.name} does not respond", why, command, node=member.name, since=since, kind="node-failed"
    )


def _stopped(member: Member, since: float) -> Attention:
    why = f"It keeps its data and its membership. {_start_or_remove(member)}"
    return Attention(
        "soon",
        f"{member.name} is stopped",
        why,
        "idunno node run --help",
        node=member.name,
        since=since,
        kind="node-stopped",
    )


def _start_or_remove(member: Member) -> str:
    return f"Restart it. Run `idunno remove {member.name}` only if it will not come back."


def _unready(model: UnreadyModel) -> Attention:
    name = model.model
    what = f"Version {model.version} of {name}" if model.serving else name
    title = f"{what} could not be set up" if model.has_failed else f"{what} has no worker"
    command = f"idunno rollback {name}" if model.has_failed and model.can_roll_back else f"idunno explain {name}"
    level = "soon" if model.serving else "now"
    why = sentence(model.reason)
    if model.has_failed and not model.serving:
        why += f" Fix that and deploy it again, or remove it with `idunno undeploy {name}`."
    return Attention(level, title, why, command, model=name, since=model.since, kind="model-unready")


def _broken(application: BrokenApplication) -> Attention:
    name = application.name
    title = f"Application {name} {'lacks a model' if application.is_serving else 'is broken'}"
    why = f"{application.reason}. Have its owner deploy it again, or choose the models with `idunno app set {name}`."
    level = "soon" if application.is_serving else "now"
    return Attention(level, title, why, f"idunno app show {name}", application=name, kind="application")


def _rolled_back(report: CanaryReport, since: float) -> Attention:
    name = report.model
    title = f"Version {report.version} of {name} was rolled back" + " by its rule" * report.by_rule
    why = f"{sentence(report.reason)} Version {report.stable} took over its requests."
    return Attention("soon", title, why, f"idunno models {name}", model=name, since=since, kind="rollback")


def _halted(stream: StreamInfo) -> Attention:
    level = "soon" if stream.state == "paused" else "now"
    what = f"is {stream.state}" if stream.state in ("paused", "waiting") else "writes only dead letters"
    title = f"Stream {stream.name} {what}"
    return Attention(level, title, sentence(stream.reason), "idunno stream ls", stream=stream.name, kind="stream")


def _schedule_problems(schedules: Sequence[ScheduleInfo]) -> Iterator[Attention]:
    """A schedule that a user has paused is not listed."""
    command = "idunno schedule ls"
    for schedule in schedules:
        name = schedule.name
        if schedule.reason:
            yield Attention(
                "soon", f"Schedule {name} is paused", sentence(schedule.reason), command, schedule=name, kind="schedule"
            )
        elif schedule.state != "paused" and schedule.last_run and schedule.last_state == "failed":
            why = sentence(schedule.last_error or f"its owner, {schedule.owner}, and admins can see why")
            since = datetime.fromisoformat(schedule.last_run).timestamp()
            yield Attention(
                "now",
                f"The last run of schedule {name} failed",
                why,
                command,
                since=since,
                schedule=name,
                kind="schedule",
            )


def _machine_problems(status: StatusResponse, members: Sequence[Member]) -> Iterator[Attention]:
    """What is wrong with machines that respond."""
    for node, problem in sorted(status.disk_problems.items()):
        why = f"{sentence(problem)} Free some space on its disk, or replace a failing one."
        yield Attention("now", f"{node} cannot store new data", why, "idunno doctor", node=node, kind="disk-full")
    for node, reason in sorted(status.set_aside.items()):
        why = sentence(f"it {reason}")
        yield Attention("soon", f"Tasks fail on {node}", why, f"idunno explain {node}", node=node, kind="tasks-fail")
    for node, count in sorted(status.blocks_rotten.items()):
        blocks = "1 corrupt block" if count == 1 else f"{count} corrupt blocks"
        why = f"It replaced {blocks} from other copies since its start. If this continues, replace its disk."
        yield Attention(
            "soon", f"The disk of {node} corrupts data", why, f"idunno scrub {node}", node=node, kind="disk-corrupt"
        )
    for member in members:
        if member.problem and member.state == "active":
            title = f"{member.name} has a configuration problem"
            yield Attention(
                "soon", title, sentence(member.problem), "idunno doctor", node=member.name, kind="configuration"
            )


def _few(entries: list[Attention]) -> list[Attention]:
    if len(entries) <= OF_A_KIND_MAX:
        return entries
    first, names = entries[0], list(dict.fromkeys(entry.subject for entry in entries))
    what, command = KINDS.get(first.kind, ("problems", first.command))  # a newer node may have more kinds
    why = f"Affected: {some_of(names, OF_A_KIND_MAX)}. {first.title}: {first.why}"
    level = "now" if any(entry.level == "now" for entry in entries) else "soon"
    since = min(entry.since for entry in entries)
    return [Attention(level, f"{len(entries)} {what}", why, command, since=since, kind=first.kind)]
