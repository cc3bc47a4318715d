# Handlers for applications, rollouts and model settings. Any node serves them: nothing here is a
# choice of the leader.
from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator

import msgspec

from idunno.base.errors import Conflict, NotFound
from idunno.coordinator.links import linked_from
from idunno.coordinator.ports import Cluster
from idunno.coordinator.state_machine import permissions, reading
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.model_changes import check_undeploy
from idunno.coordinator.state_machine.reading import may_read
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.applications import variants
from idunno.coordinator.state_machine.schema.names import is_private, tracking_name
from idunno.coordinator.state_machine.schema.records import NEVER_SERVED, ModelRecord, awaits_example, deployer_of
from idunno.coordinator.state_machine.schema.team_commands import MODEL
from idunno.coordinator.state_machine.state.registry_state import reason_of
from idunno.models.fetched.record import FETCHED_FOLDER
from idunno.scheduler.api.applications import (
    APPLICATIONS,
    CHECK_UNDEPLOY,
    CONFIGURE,
    PROMOTE,
    REMOVE_APPLICATION,
    SET_APPLICATION,
    STORED_MODEL,
    Application,
    Applications,
    ByVersion,
    Changed,
    ConfigureModel,
    DeleteApplication,
    Deployed,
    DeployHistory,
    ListApplications,
    ModelSettings,
    PromoteVersion,
    PutApplication,
    StoredModel,
    trial_of,
)
from idunno.scheduler.api.calls import ByModel, FileVersion, ModelInfo
from idunno.scheduler.api.canary import SET_RULE, SetCanaryRule, encode_rule
from idunno.scheduler.core.common.application_records import record_of, thousandths, with_tracking
from idunno.scheduler.core.common.paging import page
from idunno.scheduler.handlers.models import check_batch_size
from idunno.scheduler.state.views import awaited_info, why_not_called
from idunno.wire.calls import Actor, Call, Empty, Registrar, Role, left_s

type _Change = PutApplication | DeleteApplication | PromoteVersion | ConfigureModel | SetCanaryRule


class ApplicationCalls:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.why_unhealthy: Callable[[str, int], Awaitable[str]] | None = None  # takes a model and a version

    def register(self, registrar: Registrar) -> None:
        registrar.register(SET_APPLICATION, self.set)
        registrar.register(REMOVE_APPLICATION, self.remove)
        registrar.register(APPLICATIONS, self.applications)
        registrar.register(PROMOTE, self.promote)
        registrar.register(STORED_MODEL, self.stored)
        registrar.register(CHECK_UNDEPLOY, self.check_undeploy)
        registrar.register(CONFIGURE, self.configure)
        registrar.register(SET_RULE, self.set_rule)

    async def set(self, call: Call[PutApplication]) -> Changed:
        request = call.request
        record = record_of(request.application)
        machine = await self._cluster.read(left_s(call))
        for variant in variants(record):
            if machine.registry.find(variant.model) is None and not request.missing_models:
                is_application = machine.applications.find(variant.model) is not None
                what = "is an application, but a stage can only call models" if is_application else "is not deployed"
                raise NotFound(f"application {record.name}: {variant.model} {what}; see `idunno models`")
        return await self._propose(c.SetApplication(record, request.only_new, not request.missing_models), call)

    async def remove(self, call: Call[DeleteApplication]) -> Empty:
        await self._propose(c.RemoveApplication(call.request.name), call)
        return Empty()

    async def applications(self, call: Call[ListApplications]) -> Applications:
        machine, name = await self._cluster.read(left_s(call)), call.request.name
        names = {name}
        if call.request.model:
            names = {record.name for record in machine.applications.calling(call.request.model)}
        elif not name:
            names = {record.name for record in machine.applications.each()}
            names |= {record.model for record in machine.registry.each() if machine.registry.rollout(record.model)}
        found = [one for each in sorted(names) for one in _named(machine, each)][max(0, call.request.skip) :]
        rows, more = page(msgspec.structs.replace(one, reason=_reason(machine, one)) for one in found)
        return Applications(rows, more, call.actor.name)

    async def promote(self, call: Call[PromoteVersion]) -> ModelInfo:
        model = call.request.model
        await self._check_health(call)
        await self._propose(c.Promote(model, call.request.percent), call)
        machine = await self._cluster.read(left_s(call))
        newest = machine.registry.rollout(model) or machine.registry.pending(model) or machine.registry.get(model)
        return awaited_info(machine, model, newest.version)

    async def stored(self, call: Call[ByVersion]) -> StoredModel:
        model, version = call.request.model, call.request.version
        machine = await self._cluster.read(left_s(call))
        registry = machine.registry
        record = registry.version(model, version or registry.get(model).version)
        if record is None:
            raise NotFound(f"model {model[:80]!r} has no version {version}; see `idunno models`")
        serving, kept = registry.get(model), sorted(registry.versions(model), key=lambda one: one.version)
        limits = record.workers_min, record.workers_max, sum(worker.state == "ready" for worker in record.workers)
        public = [file for file in record.files if not is_private(file.name)]
        private = [file for file in record.files if is_private(file.name)]
        return StoredModel(
            ModelSettings(
                model, record.version, record.workers_wanted, record.batch_size, record.weight / 1e3, *limits
            ),
            record.owner,
            [FileVersion(file.path, file.name, file.version) for file in public],
            [[(block.block, block.size) for block in file.blocks] for file in public],
            private_files=[FileVersion(file.path, file.name, file.version) for file in private],
            fetched_blocks={
                file.path: [(block.block, block.size) for block in file.blocks]
                for file in private
                if file.path.startswith(FETCHED_FOLDER) and may_read(file.name, call.actor, machine)
            },
            versions=[one.version for one in kept],
            with_reference=[one.version for one in kept if one.reference],
            is_tracked=machine.namespace.find(tracking_name(model)) is not None,
            has_description=machine.description(model) is not None,
            unloaded_by=serving.unloaded_by,
            changes_owner=call.actor.may(Role.ADMIN)
            and call.actor.name != serving.owner
            and not machine.shares.co_owners(MODEL, model, serving.owner),
            runtime=record.runtime,
            awaits_example=awaits_example(record),
            labels_and_device=msgspec.structs.replace(record.needs, container=""),
            container=record.needs.container,
            access=record.access,
            own_settings=record.settings,
            ceded=record.ceded,
            before=record.before,
            replication=record.replication,
            has_failed_to_start=record.state == "failed" and record.before == NEVER_SERVED,
            linked_from=linked_from(machine, model),
            history=_history(machine, serving),
            other_authors=_other_authors(machine, record, call.actor.name),
            has_weaker_author=has_weaker_author(machine, record, call.actor),
        )

    async def check_undeploy(self, call: Call[ByModel]) -> Empty:
        machine = await self._cluster.read(left_s(call))
        permissions.check(c.Undeploy(call.request.model), call.actor, machine)
        check_undeploy(machine, call.request.model)
        return Empty()

    async def configure(self, call: Call[ConfigureModel]) -> Changed:
        given = call.request.settings
        batch_size, weight = check_batch_size(given.batch_size), thousandths("the weight", given.weight)
        limits = given.workers_min, given.workers_max
        command = c.Configure(given.model, given.version, given.workers, batch_size, weight, *limits)
        return await self._propose(command, call)

    async def set_rule(self, call: Call[SetCanaryRule]) -> Empty:
        await self._propose(c.SetRule(call.request.model, encode_rule(call.request.rule)), call)
        return Empty()

    async def _check_health(self, call: Call[PromoteVersion]) -> None:
        """Raises Conflict if a canary that fails its health path would get more requests."""
        model = call.request.model
        rollout = (await self._cluster.read(left_s(call))).registry.rollout(model)
        if self.why_unhealthy is None or rollout is None or call.request.percent <= rollout.percent:
            return
        if why := await self.why_unhealthy(model, rollout.version):
            raise Conflict(f"{why}: see `idunno logs --model {model}`, or abort it with `idunno rollback {model}`")

    async def _propose(self, command: c.Command, call: Call[_Change]) -> Changed:
        request = call.request.request
        done, _ = await self._cluster.propose(command, actor=call.actor, request=request, timeout_s=left_s(call))
        return Changed(done.changed)


def _named(machine: ClusterStateMachine, name: str) -> Iterator[Application]:
    if (record := machine.applications.find(name)) is not None:
        yield with_tracking(machine, record)
    if (trial := machine.registry.rollout(name)) is not None:
        tried = trial_of(name, trial.version, trial.percent)
        yield msgspec.structs.replace(tried, owner=machine.registry.get(name).owner)


def _reason(machine: ClusterStateMachine, application: Application) -> str:
    reasons = []
    for variant in application.variants():
        registry = machine.registry
        record = registry.version(variant.model, variant.version) if variant.version else registry.find(variant.model)
        if fault := why_not_called(machine, variant.model, is_awaited=variant.model in application.awaited):
            reasons.append(fault)
        elif record is not None and record.state != "deployed":
            reasons.append(f"{variant} is {record.state}: {reason_of(record)[:200]}")
    return "; ".join(dict.fromkeys(reasons))


def _history(machine: ClusterStateMachine, serving: ModelRecord) -> DeployHistory:
    registry, model = machine.registry, serving.model
    rollout = registry.rollout(model)
    newest = (rollout and registry.version(model, rollout.version)) or registry.pending(model) or serving
    return DeployHistory(
        msgspec.convert(registry.history(model), list[Deployed], from_attributes=True),
        serving=serving.version if serving.before != NEVER_SERVED and serving.state != "failed" else 0,
        coming=newest.version if newest.before == NEVER_SERVED and newest.state != "failed" else 0,
    )


def has_weaker_author(machine: ClusterStateMachine, record: ModelRecord, caller: Actor) -> bool:
    """Whether its code would gain rights in a version of the caller."""
    if record.is_indirect or (names := _other_authors(machine, record, caller.name)) is None:
        return True
    needs_admin = caller.may(Role.ADMIN) and not record.configured.allows_images
    return not all(
        author.may(Role.ADMIN if needs_admin else Role.USER) and reading.owns(machine, author, record.model)
        for author in (permissions.present_actor(machine.roster, name) for name in names)
    )


def _other_authors(machine: ClusterStateMachine, record: ModelRecord, caller: str) -> list[str] | None:
    """A model's owner could replace a file between an admin's put and deploy. None: a file's
    record is gone, so it is not known who stored it."""
    try:
        files = [machine.namespace.version(file.name, file.version) for file in record.files]
    except NotFound:
        return None
    if any(stored.blocks != file.blocks for stored, file in zip(files, record.files, strict=True)):
        return None
    owners = [permissions.present_actor(machine.roster, file.owner) for file in files]
    users = {owner.name for owner in owners if owner.role is not Role.NODE}  # nodes store what a training makes
    return sorted({deployer_of(record), *users} - {caller})
