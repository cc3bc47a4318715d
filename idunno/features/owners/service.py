"""The RPCs that list, transfer and share what users own (decision 63)."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from itertools import batched, islice
from typing import NamedTuple

from idunno.base.errors import InvalidArgument, NotFound
from idunno.base.text import some_of
from idunno.coordinator.api import ByUser
from idunno.coordinator.owners import model_owners, transfer, transfer_files
from idunno.coordinator.state_machine import hand_over, permissions
from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.ownership import can_transfer, check_recipient, family, owner_of
from idunno.coordinator.state_machine.schema.commands import GrantPorts
from idunno.coordinator.state_machine.schema.team_commands import (
    ACCESS,
    APPLICATION,
    FILE,
    JOB,
    MODEL,
    OBJECTS_MAX,
    SCHEDULE,
    USER,
    Share,
    Transfer,
)
from idunno.coordinator.state_machine.state.shares import PREFIXES_SINCE, shared_as
from idunno.features.owners import api, core
from idunno.features.owners.api import ChangeOwner, ListOwners, OwnerChange, OwnerPage, Ownership
from idunno.features.schedules.service.records import Settings
from idunno.features.schedules.service.service import ScheduleService
from idunno.jobs.datasets.manifest import is_output_name
from idunno.jobs.urls import SDFS
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Role, left_s


class _Selection(NamedTuple):
    owner: str
    objects: list[tuple[str, str]]

    def names(self, kind: str) -> list[str]:
        return [name for its_kind, name in self.objects if its_kind == kind]

    def result(self, warnings: list[str], files: int = 0) -> OwnerChange:
        return OwnerChange(
            self.names(MODEL),
            self.names(APPLICATION),
            self.names(SCHEDULE),
            files,
            len(self.names(JOB)),
            warnings,
            self.names(FILE),
        )


class OwnerService:
    """Lists, transfers and shares what users own."""

    def __init__(self, node: NodeContext, schedules: ScheduleService) -> None:
        self._node = node
        self._schedules = schedules
        node.server.register(api.OWNERS, self._list)
        node.server.register(api.DEPARTURE, self._departure)
        node.server.register(api.TRANSFER, self._transfer)
        node.server.register(api.SHARE, partial(self._share, remove=False))
        node.server.register(api.UNSHARE, partial(self._share, remove=True))

    async def _list(self, call: Call[ListOwners]) -> OwnerPage:
        shares = (await self._node.cluster.read(left_s(call))).shares
        objects = sorted(self._objects(await self._schedules.owners()))
        rows = (
            Ownership(kind, name, owner, shares.co_owners(kind, name.removeprefix(owner + "/"), owner))
            for kind, name, owner in objects
            if (kind, name) > call.request.after and (kind != SCHEDULE or shares.allows(call.actor, kind, name, owner))
        )
        wanted = (row for row in rows if call.request.user in ("", row.owner, *row.co_owners))
        return OwnerPage(list(islice(wanted, api.PAGE_ROWS)))

    async def _departure(self, call: Call[ByUser]) -> api.Departure:
        return core.of_revocation(await self._node.cluster.read(left_s(call)), call.request.name)

    def _objects(self, schedule_owners: dict[str, str]) -> Iterator[tuple[str, str, str]]:
        """The kind, name and owner of each."""
        yield from ((MODEL, model, owner) for model, owner in model_owners(self._node.machine).items())
        yield from ((APPLICATION, record.name, record.owner) for record in self._node.machine.applications.each())
        yield from ((SCHEDULE, name, owner) for name, owner in schedule_owners.items())
        for share in self._node.machine.shares.records():
            if share.kind in (USER, FILE):
                yield share.kind, share.name, share.name.partition("/")[0]

    async def _transfer(self, call: Call[ChangeOwner]) -> OwnerChange:
        selection, to = await self._select(call), call.request.user
        owner, is_all = selection.owner, call.request.kind == USER
        if selection.names(FILE):
            raise InvalidArgument("files are transferred only with all that a user owns: write --all-of USER")
        # Perhaps a retry. But an admin's transfer of a schedule also accepts it.
        if owner == to and not (selection.names(SCHEDULE) and call.actor.may(Role.ADMIN)):
            return selection.result([])
        permissions.check(Transfer((), owner, to), call.actor, self._node.machine)
        check_recipient(self._node.machine, to, call.actor)
        if is_all:
            selection = await self._all_of(owner)
        if is_all and call.actor.may(Role.ADMIN):
            unaccepted = [settings for settings in await self._schedules.running_as(owner) if settings.owner == to]
            selection.objects.extend((SCHEDULE, settings.spec.name) for settings in unaccepted)
        objects = [pair for pair in selection.objects if pair[0] != SCHEDULE]
        warnings = list(core.of_transfer(self._node.machine, selection.names(MODEL), owner, to, call.actor))
        await transfer(self._node.cluster, call.actor, objects, owner, to)
        files = await self._transfer_files(call, owner, to) if is_all else 0  # schedules need their inputs
        warnings += [await self._schedules.transfer(call, name, owner, to) for name in selection.names(SCHEDULE)]
        await self._node.cluster.read(left_s(call))
        if not is_all:
            return selection.result([*filter(None, warnings), *self._not_covered(call.request, to)])
        if hand_over.moves_access(self._node.machine, call.actor):
            warnings += await self._keep_lent_versions(call, owner, to)
        lent = await self._schedules.running_as(owner)
        files += await self._transfer_files(call, owner, to)
        if not (
            files or warnings or selection.objects or self._node.machine.roster.user(owner) or owner.endswith("@local")
        ):
            raise NotFound(f"there is no user {owner[:80]!r}: see `idunno users`")
        warnings += [
            _still_runs(settings) for settings in lent if (SCHEDULE, settings.spec.name) not in selection.objects
        ]
        return selection.result([*filter(None, warnings), *self._left_with(owner)], files)

    async def _transfer_files(self, call: Call[ChangeOwner], owner: str, to: str) -> int:
        # A run can replace only its own user's results. They follow when the schedule is accepted.
        outputs = tuple(settings.spec.dataset.output for settings in await self._schedules.running_as(owner))

        def moves(name: str) -> bool:
            return not ((SDFS + name).startswith(outputs) and is_output_name(name))

        return await transfer_files(self._node.cluster, call.actor, "", owner, to, moves)

    async def _keep_lent_versions(self, call: Call[ChangeOwner], deployer: str, to: str) -> list[str]:
        """Prepare the versions that a leaving user has deployed for others. Returns warnings."""
        machine, warnings = self._node.machine, []
        lent = hand_over.lent_versions(machine, deployer)
        for user, ports in core.grants_for(machine, lent).items():
            await self._node.cluster.propose(GrantPorts(user, ports), actor=call.actor, timeout_s=left_s(call))
            warnings.append(core.of_grant(user, ports))
        if models := sorted({version.model for version in lent if version.owner == to}):
            await transfer(self._node.cluster, call.actor, [(ACCESS, model) for model in models], deployer, to)
            warnings.append(f"the secrets and ports with which {deployer} has deployed {some_of(models)} move to {to}")
        return warnings

    async def _share(self, call: Call[ChangeOwner], *, remove: bool) -> OwnerChange:
        selection, user = await self._select(call), call.request.user
        owner, shares = selection.owner, self._node.machine.shares
        if user == owner:
            raise InvalidArgument(f"{user} is the owner: name another user, or see `idunno owner transfer --help`")
        was_shared = any(
            user in shares.of(kind, shared_as(kind, name, owner)).users for kind, name in selection.objects
        )
        for part in batched(selection.objects, OBJECTS_MAX, strict=False):
            command = Share(part, owner, user, remove)
            await self._node.cluster.propose(command, actor=call.actor, timeout_s=left_s(call))
        if not remove:
            covered = await self._all_of(owner) if call.request.kind == USER else selection
            readers = core.of_share(self._node.machine, covered.names(MODEL), user)
            return selection.result([*readers, *self._not_covered(call.request, owner)])
        if call.request.kind == USER:
            selection = await self._all_of(owner)
        shares = (await self._node.cluster.read(left_s(call))).shares
        if any(user in shares.co_owners(*pair, owner) for pair in selection.objects):
            return selection.result([f"{user} keeps rights by another share: see `idunno owner ls {user}`"])
        if lent := [s for s in await self._schedules.running_as(user) if (SCHEDULE, s.spec.name) in selection.objects]:
            return selection.result(list(map(_still_runs, lent)))
        return selection.result([] if was_shared else [f"{user[:80]} was not a co-owner: see `idunno owner ls`"])

    async def _select(self, call: Call[ChangeOwner]) -> _Selection:
        kind, name = call.request.kind, call.request.name.removeprefix(SDFS)
        machine = await self._node.cluster.read(left_s(call))
        if kind == MODEL and _names_files(machine, name):
            machine.roster.require_version(PREFIXES_SINCE, "sharing files")
            return _Selection(owner_of(machine, FILE, name) or call.actor.name, [(FILE, name)])
        if kind == USER:
            return _Selection(name, [(USER, name)])
        if kind == SCHEDULE:
            if owner := (await self._schedules.owners()).get(name):
                return _Selection(owner, [(SCHEDULE, name)])
            raise NotFound(f"there is no schedule {name[:80]!r}: see `idunno schedule ls`")
        owners = [owner for its_kind in (MODEL, APPLICATION) if (owner := owner_of(machine, its_kind, name))]
        if not owners:
            hint = f"write --schedule {name}" if name in await self._schedules.owners() else "see `idunno owner ls`"
            raise NotFound(f"there is no model, application or file {name[:80]!r} (a folder ends in /): {hint}")
        owner = next((owner for owner in owners if owner != call.request.user), owners[0])
        return _Selection(owner, [pair for pair in family(machine, name) if owner_of(machine, *pair) == owner])

    async def _all_of(self, owner: str) -> _Selection:
        """Without files."""
        objects = [
            (kind, name)
            for kind, name, its_owner in self._objects(await self._schedules.owners())
            if (its_owner == owner if kind == SCHEDULE else can_transfer(self._node.machine, kind, name, owner))
        ]
        jobs = [job.job for job in self._node.machine.ledger.jobs() if job.client == owner]
        return _Selection(
            owner, objects + [(JOB, job) for job in jobs if can_transfer(self._node.machine, JOB, job, owner)]
        )

    def _not_covered(self, request: ChangeOwner, owner: str) -> Iterator[str]:
        for kind in (MODEL, APPLICATION) if request.kind == MODEL else ():
            if (other := owner_of(self._node.machine, kind, request.name)) not in ("", owner):
                yield f"the {kind} {request.name} belongs to {other}, and is unchanged"

    def _left_with(self, owner: str) -> Iterator[str]:
        machine = self._node.machine
        if any(job.client == owner for job in machine.ledger.unfinished()):
            yield f"unfinished jobs stay with {owner}: repeat this when they have ended"
        if any(rule.owner == owner for rule in machine.namespace.retention.rules()):
            yield f"the retention rules of {owner} no longer apply to these files: see `idunno retain`"
        if any(key.user == owner and not key.revoked for key in machine.roster.tokens()):
            yield f"the HTTP keys of {owner} end when that user is revoked: see `idunno token ls`"


def _names_files(machine: MachineState, name: str) -> bool:
    """No model has a slash in its name. Of a model and a file with one name, the model is meant."""
    return "/" in name or not (family(machine, name) or machine.namespace.find(name) is None)


def _still_runs(settings: Settings) -> str:
    name = settings.spec.name
    return f"{name} runs as {settings.runs_as} until {settings.owner} runs `idunno schedule accept {name}`"
