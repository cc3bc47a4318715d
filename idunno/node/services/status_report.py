# What a node reports about its cluster: the members, whether
# the cluster is healthy, and if not, why.
#
# Rule 1: a node responds at once from local state. It asks the leader only for what no other node
#         knows, with a short timeout, and omits that if the leader does not respond. Status must
#         work when nothing else does.
from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Final

import msgspec

from idunno.base.errors import WHEN_LOST
from idunno.base.ids import NodeId
from idunno.base.version import VERSION
from idunno.coordinator.api import Attention, Member, StatusResponse
from idunno.coordinator.state_machine.schema.records import COPIES_WANTED, NodeRecord
from idunno.coordinator.views import paused
from idunno.features.schedules.api import ScheduleInfo
from idunno.features.streams.api import StreamInfo
from idunno.membership.core.messages import MemberView
from idunno.node.services.attention import BrokenApplication, UnreadyModel, attention, shortened
from idunno.node.services.full_disks import with_causes
from idunno.scheduler.api.canary import CanaryReport

BLOCKS_SHOWN_MAX: Final = 100


class LeaderView(msgspec.Struct, frozen=True):
    """The facts that only the leader knows."""

    copies_missing: int
    lag: dict[str, int]
    recovering: bool
    waiting: int  # tasks that workers have on lease
    blocks_lost: tuple[str, ...] = ()  # the first BLOCKS_TOLD_MAX
    disk_problems: Mapping[str, str] = msgspec.field(default_factory=dict)  # by node's name
    blocks_rotten: Mapping[str, int] = msgspec.field(default_factory=dict)  # by node's name
    set_aside: Mapping[str, str] = msgspec.field(default_factory=dict)  # why workers get no tasks, by name
    jobs_wait: Mapping[str, str] = msgspec.field(default_factory=dict)  # why jobs are stalled, by model
    unconfined: Mapping[str, str] = msgspec.field(default_factory=dict)  # why workers have no sandbox, by name
    mismatched: Mapping[str, list[str]] = msgspec.field(default_factory=dict)  # as in StatusResponse
    unsettled: Sequence[str] = ()  # as in StatusResponse
    problems: Sequence[Attention] | None = None  # its list, if another node has fetched this view
    uncalled: Mapping[str, list[str]] = msgspec.field(default_factory=dict)  # as in StatusResponse


class StatusInputs(msgspec.Struct, frozen=True):
    """Everything that a status is made of."""

    cluster: str
    me: NodeId
    leader: NodeId | None
    term: int
    commit: int
    applied: int
    roster: Sequence[NodeRecord]
    view: Mapping[NodeId, MemberView]
    files: int
    models: dict[str, int]
    tasks: dict[str, int]
    rates: dict[str, float]
    stopped_applying: str  # the reason why this node does not take part in consensus; "" when it does
    leader_view: LeaderView | None
    loop_late: dict[str, int] = msgspec.field(default_factory=dict)
    machine_version: int = 0
    now_ms: int = 0  # state machine time
    shortage: str = ""  # the limit that this process has nearly reached
    clock_problem: str = ""  # what is wrong with the cluster's time
    unready: Sequence[UnreadyModel] = ()
    rolled_back: Sequence[tuple[CanaryReport, float]] = ()  # each with its time
    models_loading: int = 0
    stopped: Collection[str] = ()  # the models that `idunno stop` has stopped
    streams_at_rest: Collection[str] = ()  # the streams that wait for them
    stored_bytes: dict[str, int] = {}
    unique_bytes: int = 0
    unique_model_bytes: int = 0
    streams: Sequence[StreamInfo] = ()
    broken: Sequence[BrokenApplication] = ()
    schedules: Sequence[ScheduleInfo] = ()
    http_warnings: Sequence[str] = ()
    reported: Sequence[Attention] = ()  # the problems that single nodes know (features/health/)
    on_full_disks: Mapping[str, set[str]] = msgspec.field(default_factory=dict)  # the models, by node's name
    awaited: Sequence[str] = ()  # the reports and loads that are outstanding
    uncalled: Mapping[str, list[str]] = msgspec.field(default_factory=dict)  # as in StatusResponse


def members(
    roster: Sequence[NodeRecord],
    view: Mapping[NodeId, MemberView],
    me: NodeId,
    leader: NodeId | None,
    now_ms: int,
) -> list[Member]:
    """The members of the roster, sorted by name, with their gossip state. `now_ms`: state machine
    time."""
    rows = []
    for record in roster:
        seen = view.get(record.node)
        if record.node == me:
            state = "active"
        elif seen is not None:
            state = seen.state
        else:  # this node has not heard of it since its start, or forgot it after its death
            state = "failed" if record.presence == "present" else record.presence
        rows.append(
            Member(
                name=record.name,
                id=record.node,
                # A node that was started at another address reports that before the roster can have
                # it.
                address=seen.address if seen is not None and seen.boot > record.boot else record.address,
                state=state,
                role="scheduler" if record.node == leader else "worker",
                incarnation=seen.incarnation if seen is not None else 0,
                version=record.software or VERSION,
                slots=record.slots,
                zone=record.zone,
                problem=seen.problem if seen is not None else "",
                paused=paused(record, now_ms),
            )
        )
    return sorted(rows, key=lambda row: _natural(row.name))


def _natural(name: str) -> tuple[str, int, str]:
    """A key that sorts n2 before n10."""
    head = name.rstrip("0123456789")
    digits = name[len(head) :]
    return head, int(digits) if digits else -1, name


def status(seen: StatusInputs, *, every_problem: bool = False) -> StatusResponse:
    """`every_problem`: many problems of one kind do not become one entry."""
    rows = members(seen.roster, seen.view, seen.me, seen.leader, seen.now_ms)
    name: Callable[[NodeId], str] = {record.node: record.name for record in seen.roster}.__getitem__
    known = {record.node for record in seen.roster}
    disorder = _disorder(seen, rows)
    why = [*disorder, *_other_reasons(seen)]
    extra = seen.leader_view or LeaderView(copies_missing=0, lag={}, recovering=False, waiting=0)
    tasks = dict(seen.tasks)
    if seen.leader_view is not None:
        tasks["waiting"] = extra.waiting
        tasks["ready"] = max(0, tasks.get("ready", 0) - extra.waiting)
    response = StatusResponse(
        healthy=not why,
        why="; ".join(why),
        cluster=seen.cluster,
        node=name(seen.me) if seen.me in known else seen.me,
        scheduler=name(seen.leader) if seen.leader is not None and seen.leader in known else seen.leader,
        term=seen.term,
        voters=[record.name for record in seen.roster if record.voter],
        learners=[record.name for record in seen.roster if not record.voter],
        members=dict(Counter(row.state for row in rows)),
        applied=seen.applied,
        commit=seen.commit,
        files=seen.files,
        stored_bytes=seen.stored_bytes,
        unique_bytes=seen.unique_bytes,
        unique_model_bytes=seen.unique_model_bytes,
        copies_missing=extra.copies_missing,
        models=seen.models,
        models_loading=seen.models_loading,
        models_stopped=len(seen.stopped),
        queue=tasks,
        rates=seen.rates,
        lag=extra.lag,
        recovering=extra.recovering,
        degraded=_degraded(seen.roster),
        problem=seen.stopped_applying,
        machine_version=seen.machine_version,
        warnings=[
            *([f"{name(seen.me) if seen.me in known else seen.me}: {seen.shortage}"] if seen.shortage else []),
            *((seen.clock_problem,) if seen.clock_problem else ()),
            *seen.http_warnings,
            *(f"{row.name}: {row.problem}" for row in rows if row.problem),
            *(f"{node} accepts no blocks: {problem}" for node, problem in sorted(extra.disk_problems.items())),
            *(
                f"{node} found {count} {'block' if count == 1 else 'blocks'} corrupt or "
                "unreadable since its start, and replaced them from other copies; if this "
                "continues, replace its disk"
                for node, count in sorted(extra.blocks_rotten.items())
            ),
            *(f"{node} {reason}" for node, reason in sorted(extra.set_aside.items())),
            *(
                f"{node} has no sandbox, and runs only admins' code: {why}"
                for node, why in sorted(extra.unconfined.items())
            ),
            *(
                f"{node} turned off the compiled form of {', '.join(models)}, which differed from the library on real "
                "rows; see `idunno docs compiled-models`"
                for node, models in sorted(extra.mismatched.items())
            ),
        ],
        blocks_lost=list(extra.blocks_lost),
        disk_problems=dict(extra.disk_problems),
        blocks_rotten=dict(extra.blocks_rotten),
        set_aside=dict(extra.set_aside),
        unconfined=dict(extra.unconfined),
        mismatched=dict(extra.mismatched),
        jobs_wait=dict(extra.jobs_wait),
        paused={row.name: row.paused for row in rows if row.paused},
        loop_late=seen.loop_late,
        streams=list(seen.streams),
        unsettled=list(dict.fromkeys([*disorder, *_lateness(seen), *seen.awaited, *extra.unsettled])),
        uncalled={**extra.uncalled, **seen.uncalled},
    )
    since = {record.name: state_since_ms(record, seen.view.get(record.node)) / 1000 for record in seen.roster}
    entries = with_causes(attention(response, rows, seen, since), seen.on_full_disks)
    return msgspec.structs.replace(response, attention=entries if every_problem else shortened(entries))


def state_since_ms(record: NodeRecord, seen: MemberView | None) -> int:
    """The roster knows it for longer, but without a scheduler it learns of no change."""
    is_news = seen is not None and record.presence == "present" and seen.state != "active"
    return seen.since_ms if seen is not None and is_news else record.since_ms


def _degraded(roster: Sequence[NodeRecord]) -> str:
    """Why new data gets too few copies; "" when it gets enough.

    It gets as many copies as there are present nodes. It should get COPIES_WANTED, or one on
    each node of a smaller cluster.
    """
    present, wanted = sum(record.presence == "present" for record in roster), min(COPIES_WANTED, len(roster))
    if present >= wanted:
        return ""
    away = [f"{record.name} {record.presence}" for record in roster if record.presence != "present"]
    return f"new data gets only {max(1, present)} of {wanted} copies: {', '.join(away[:8])}"


def _disorder(seen: StatusInputs, rows: Sequence[Member]) -> list[str]:
    """What is wrong with consensus, the members and the copies."""
    why = []
    if seen.stopped_applying:
        why.append(f"this node does not take part in consensus: {seen.stopped_applying}")
    voters = [record for record in seen.roster if record.voter]
    if seen.leader is None:
        states = {row.id: row.state for row in rows}
        active = sum(states[record.node] == "active" for record in voters)
        if active <= len(voters) // 2:
            why.append(
                f"no quorum: {active} of {len(voters)} voters are active, {len(voters) // 2 + 1} are needed; "
                f"start the others; {WHEN_LOST}"
            )
        else:
            why.append("no scheduler is elected yet")
    if degraded := _degraded(seen.roster):
        why.append(f"degraded: {degraded}")
    for state in ("failed", "suspicious", "stopped"):
        names = [row.name for row in rows if row.state == state]
        if names:
            shown = ", ".join(names[:8]) + (f" and {len(names) - 8} more" if len(names) > 8 else "")
            why.append(f"{len(names)} {'member is' if len(names) == 1 else 'members are'} {state}: {shown}")
    if seen.leader_view is not None:
        if seen.leader_view.copies_missing:
            why.append(f"{seen.leader_view.copies_missing} block copies are missing")
        if lost := seen.leader_view.blocks_lost:
            text = (
                f"{len(lost)}{' or more' if len(lost) == BLOCKS_SHOWN_MAX else ''} blocks have no copy on a live node"
            )
            why.append(f"{text}, the first is {lost[0][:16]}; `idunno repair` names the files")
        if seen.leader_view.recovering:
            why.append("recovering: the new scheduler is waiting for the nodes' reports")
    return why


def _other_reasons(seen: StatusInputs) -> Iterator[str]:
    """Why a cluster is not healthy, even with all members and copies in place."""
    if sum(record.voter for record in seen.roster) == 1:
        yield "there is only one voter"
    if failed := seen.models.get("failed", 0):
        yield f"{failed} {'model has' if failed == 1 else 'models have'} failed; see `idunno models`"
    yield from (entry.title for entry in shortened(seen.reported) if entry.level == "now")


def _lateness(seen: StatusInputs) -> Iterator[str]:
    if seen.leader is not None and seen.leader_view is None:
        yield "the scheduler does not respond"
