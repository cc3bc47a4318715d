# Calls about models. The leader chooses the workers of a deploy.
# It also lists the models, because only it knows which workers fail. Any node serves the other
# calls from its state machine.
from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from operator import attrgetter
from typing import Final

import msgspec

from idunno.base.errors import (
    Conflict,
    Exhausted,
    IdunnoError,
    InvalidArgument,
    NotFound,
    NotLeader,
    NotReady,
    PermissionDenied,
    Unconfirmed,
)
from idunno.base.ids import NodeId, check_label
from idunno.base.times import iso_time
from idunno.coordinator.ports import is_forwarded
from idunno.coordinator.state_machine import fitting, trust
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.model_changes import check_sleep_allows
from idunno.coordinator.state_machine.schema.commands import (
    Deploy,
    Rollback,
    SetBatchSize,
    SetLoaded,
    SetStopped,
    Undeploy,
)
from idunno.coordinator.state_machine.schema.records import ModelFile, ModelRecord, deployer_of
from idunno.coordinator.state_machine.schema.team_commands import MODEL
from idunno.coordinator.state_machine.state.registry_checks import logged_files
from idunno.models.hosted.access import NO_ACCESS
from idunno.models.hosted.config import LASTING_SINCE, ModelConfig
from idunno.models.hosted.devices import why_not_on_gpu
from idunno.models.hosted.replication import WorkerCounts
from idunno.scheduler.api.calls import (
    BATCH_SIZE,
    CHECK_NEEDS,
    DEPLOY,
    DEPLOY_GUARDED,
    FROM_FILE,
    GET_MODEL,
    LOAD,
    MODELS,
    ROLLBACK,
    SET_STOPPED,
    UNDEPLOY,
    VERSIONS,
    BatchSize,
    ByModel,
    CheckNeeds,
    Deployment,
    DeployModel,
    GetModel,
    ListModels,
    LoadModel,
    ModelInfo,
    Models,
    RollbackModel,
    StopModel,
    UndeployModel,
    Versions,
)
from idunno.scheduler.api.canary import encode_rule
from idunno.scheduler.core.common.paging import page
from idunno.scheduler.core.dispatch.task_size import QUERIES_MAX
from idunno.scheduler.core.placement import holders
from idunno.scheduler.core.placement.replica_goals import checked_replicas, next_goal
from idunno.scheduler.handlers.base import Handlers
from idunno.scheduler.state import gpu_room
from idunno.scheduler.state.kinds import check_kind
from idunno.scheduler.state.sleep import with_sleep
from idunno.scheduler.state.views import awaited_info, model_info, versions_that_can_serve
from idunno.wire.calls import HEADER_BYTES_MAX, Actor, Call, Empty, Registrar, Role, left_s

WEIGHT_MIN: Final = 0.001
WEIGHT_MAX: Final = 1000.0
WORKERS_MAX: Final = 10_000
INTRODUCTION_S: Final = 1.5
"""How long a deploy waits for a node that fits: one that has just started reports its labels
within that time."""
_AWAITED: Final = attrgetter(
    "version",
    "state",
    "workers",
    "batch_size",
    "weight",
    "reason",
    "failures",
    "outage_s",
    "owner",
    "created",
    "updated",
)
"""The fields of ModelInfo whose change ends a wait. A client of 0.8.0 sends all of them back."""
RESERVE_ATTEMPTS: Final = 5
"""A deploy is planned again if replicas on GPUs have changed before it reached the log."""
MODELS_MAX: Final = 5_000
"""The limit for deployed models: a worker receives the names of all its models in one response,
about 105 bytes each."""
FILES_BYTES_MAX: Final = HEADER_BYTES_MAX - 64 * 1024
"""The limit for a model's file names and block ids, because a worker receives them in one response.
About 12,000 blocks (90 GiB)."""


def check_batch_size(batch_size: int) -> int:
    """Raises InvalidArgument."""
    if not 0 <= batch_size <= QUERIES_MAX:
        raise InvalidArgument(
            f"the batch size is {batch_size}: use 1 to {QUERIES_MAX} rows per task, or 0 to have it chosen"
        )
    return batch_size


type CheckDeploy = Callable[[DeployModel, Actor, float], Awaitable[None]]
"""Refuses a version that changes files which the app has changed too. It gets a timeout."""


@dataclass
class ModelCalls(Handlers):
    """The handlers for models."""

    _check_conflicts: CheckDeploy | None = None

    def register(self, registrar: Registrar) -> None:
        registrar.register(DEPLOY, self.deploy)
        registrar.register(DEPLOY_GUARDED, self.deploy)
        registrar.register(CHECK_NEEDS, self.check_needs)
        registrar.register(GET_MODEL, self.get)
        registrar.register(MODELS, self.models)
        registrar.register(UNDEPLOY, self.undeploy)
        registrar.register(ROLLBACK, self.rollback)
        self._register_at_leader(registrar, LOAD, self.load)
        self._register_at_leader(registrar, SET_STOPPED, self.set_stopped)
        registrar.register(VERSIONS, self.versions)
        registrar.register(BATCH_SIZE, self.batch_size)

    async def deploy(self, call: Call[DeployModel]) -> ModelInfo:
        _check_deploy(call.request)
        request = msgspec.structs.replace(call.request, is_upload=True) if call.peer.is_gateway else call.request
        here = partial(self._deploy, request, call.actor)
        if is_forwarded(call):
            return await here(left_s(call))
        return await self._cluster.ask_leader(
            DEPLOY, request, here, timeout_s=left_s(call), actor=call.actor, again=True
        )

    async def _deploy(self, request: DeployModel, actor: Actor, timeout_s: float) -> ModelInfo:
        if self._leading() is None:
            raise NotLeader("this node is not the scheduler yet")
        check_kind(request.runtime)
        machine = self._cluster.machine
        if request.settings is not None:
            machine.roster.require_version(LASTING_SINCE, "a deploy whose variables last")
        files = tuple(_file(machine, f.path, f.name, f.version) for f in request.files)
        _check_limits(machine, request.model, files)
        request.needs.check_reservable()
        needs = fitting.granted_needs(machine, request.model, request.needs, actor)
        if request.access and request.is_unattended:
            raise PermissionDenied(
                f"a watched folder cannot give {request.model} secrets or ports: run `idunno deploy`"
            )
        if needs.gpu and request.is_unattended:
            raise PermissionDenied(
                f"a watched folder cannot give {request.model} a GPU: let an admin run `idunno deploy`, "
                'or set device = "cpu" in its model.toml'
            )
        if needs.gpu and not needs.container and (why := why_not_on_gpu(request.runtime)):
            raise InvalidArgument(why)
        command = Deploy(
            model=request.model,
            runtime=request.runtime,
            files=logged_files(files),
            workers_wanted=request.workers,
            batch_size=request.batch_size,
            weight=round(request.weight * 1000),
            workers_min=request.workers_min,
            workers_max=request.workers_max,
            trial=request.trial,
            strict=request.strict,
            rule=encode_rule(request.rule),
            keep_owner=request.keep_owner,
            has_example=request.has_example,
            needs=needs,
            must_answer=request.must_answer,
            access=request.access or NO_ACCESS,  # msgspec omits only the default itself
            sealed_env=request.sealed_env,
            settings=request.settings,
            replication=request.replication,
            is_indirect=_is_indirect(request),
            assign=(),
        )
        command = trust.marked_if_admins(machine, command, actor)
        config = machine.configs.of(request.model)
        placed = _with_counts_of_name(command, config)
        if config.allow_images:
            is_indirect = trust.is_indirect(machine, command, actor.name)
            placed = msgspec.structs.replace(placed, by_admin=not is_indirect, is_indirect=is_indirect)
        if is_new := not machine.registry.earlier_result(request.model, request.request):
            machine.registry.check_not_stopped(request.model)
            check_sleep_allows(machine, request.model, needs.gpus, request.workers_min)
            await self._check_fit(request.model, f"{request.model} is not deployed", placed, timeout_s)
            if why := gpu_room.why_all_reserved(machine, placed):
                raise Conflict(f"{request.model} is not deployed, because {why}")
            if self._check_conflicts is not None and not request.accepts_conflicts:
                await self._check_conflicts(request, actor, timeout_s)
        assign = self._first_workers(placed, actor.name)
        command = msgspec.structs.replace(
            command, assign=assign, source=request.source, fingerprint=request.fingerprint, followed=request.followed
        )
        if needs.gpus and is_new:
            version = await self._deploy_on_gpus(command, placed, actor, request.request, timeout_s)
        else:
            done, _ = await self._cluster.propose(command, actor=actor, request=request.request, timeout_s=timeout_s)
            version = done.version
        return awaited_info(machine, request.model, version)

    async def _deploy_on_gpus(
        self, command: Deploy, placed: Deploy, actor: Actor, request: str, timeout_s: float
    ) -> int:
        """Propose the deploy with its first replicas, and return its version. Raises Conflict."""
        machine, model, attempts_left = self._cluster.machine, command.model, RESERVE_ATTEMPTS
        counts = WorkerCounts(placed.workers_wanted, placed.workers_min, placed.workers_max)
        while True:
            leading, before = self._require_leader(), machine.registry.all_replicas()
            able, wanted = leading.holders.able(placed, actor.name), checked_replicas(counts)
            goal = next_goal(machine, placed, wanted, is_trial=command.trial is not None, able=able)
            reserve = gpu_room.first_replicas(
                machine, model, goal, f"{model} is not deployed", leading.holders.replicas.able
            )
            try:
                with_replicas = msgspec.structs.replace(command, reserve=reserve)
                done, _ = await self._cluster.propose(with_replicas, actor=actor, request=request, timeout_s=timeout_s)
                return int(done.version)
            except Conflict:
                attempts_left -= 1
                if not attempts_left or machine.registry.all_replicas() == before:
                    raise

    async def check_needs(self, call: Call[CheckNeeds]) -> Empty:
        await self._cluster.read(left_s(call))
        model = check_label("model", call.request.model)
        needs = fitting.granted_needs(self._cluster.machine, model, call.request.needs, call.actor)
        check_sleep_allows(self._cluster.machine, model, needs.gpus, 0)
        planned = fitting.planned(self._cluster.machine, model, needs, call.actor)
        await self._check_fit(model, f"{model} is not deployed", planned, left_s(call))
        return Empty()

    async def _check_fit(self, model: str, refusal: str, version: fitting.Version, timeout_s: float) -> None:
        """Raises Conflict if no present node fits."""
        if why := fitting.why_volume_is_away(self._cluster.machine, model):
            raise Conflict(f"{refusal}, because {why}")
        clock = asyncio.get_running_loop().time
        end_s = clock() + min(INTRODUCTION_S, timeout_s / 2)
        while why := fitting.why_none(self._cluster.machine.roster, version):
            if not await self._waiters.wait("roster", end_s - clock()):
                raise Conflict(f"{refusal}, because {why}")
        if isinstance(version, ModelRecord):
            gpu_room.check_return(self._cluster.machine, version, refusal)

    def _first_workers(self, version: ModelRecord | Deploy, deployer: str) -> tuple[NodeId, ...]:
        """Raises NotLeader."""
        leading = self._require_leader()
        if version.needs.gpus:  # only a replica brings a worker
            replicas = self._cluster.machine.registry.replicas(version.model)
            return tuple(
                one.node for one in replicas if isinstance(version, ModelRecord) and one.version == version.version
            )
        paused = leading.holders.paused_for(version.model)
        nodes = [node for node in leading.holders.candidates(version, deployer) if node not in paused]
        wanted = holders.workers_of(version, len(nodes))
        records = self._cluster.machine.registry.all_versions()
        load = holders.model_load(record for record in records if record.model != version.model)
        return holders.first_workers(wanted, nodes, load, self._cluster.machine.roster.zone)

    async def rollback(self, call: Call[RollbackModel]) -> ModelInfo:
        request, actor = call.request, call.actor
        if not 0 <= request.to < 1 << 63:
            raise InvalidArgument(f"there is no version {request.to}: versions start at 1")

        async def here(call: Call[RollbackModel], timeout_s: float) -> ModelInfo:
            machine = self._cluster.machine
            serving = machine.registry.get(request.model)
            to = request.to or machine.registry.rollback_target(request.model)
            target = machine.registry.version(request.model, to) or serving
            if target is not serving and not machine.registry.earlier_result(request.model, request.request):
                machine.registry.check_not_stopped(request.model)
                refusal = f"{request.model} cannot go back to version {to}"
                await self._check_fit(request.model, refusal, target, timeout_s)
            command = Rollback(request.model, request.to, self._first_workers(target, deployer_of(target)))
            done, _ = await self._cluster.propose(command, actor=actor, request=request.request, timeout_s=timeout_s)
            return awaited_info(machine, request.model, done.version)

        return await self._at_leader(ROLLBACK, here, call)

    async def load(self, call: Call[LoadModel], timeout_s: float) -> ModelInfo:
        request, actor = call.request, call.actor
        machine = self._cluster.machine
        record = machine.registry.get(request.model)
        assign: tuple[NodeId, ...] = ()
        if request.loaded:
            machine.registry.check_not_stopped(request.model)
            await self._check_fit(request.model, f"{request.model} is not loaded", record, timeout_s)
            assign = self._first_workers(record, deployer_of(record))
        command = SetLoaded(request.model, request.loaded, assign)
        await self._cluster.propose(command, actor=actor, request=request.request, timeout_s=timeout_s)
        return model_info(machine, machine.registry.get(request.model))

    async def set_stopped(self, call: Call[StopModel], timeout_s: float) -> ModelInfo:
        request, machine = call.request, self._cluster.machine
        record = machine.registry.get(request.model)
        assign: tuple[NodeId, ...] = ()
        obstacle = ""
        if not request.stopped and record.state != "deployed":
            try:
                await self._check_fit(request.model, f"{request.model} is started, but waits", record, timeout_s)
                assign = self._first_workers(record, deployer_of(record))
            except Conflict as error:  # the stop ends all the same, or no version that fits could be deployed
                obstacle = str(error)
        command = SetStopped(request.model, request.stopped, assign)
        await self._cluster.propose(command, actor=call.actor, request=request.request, timeout_s=timeout_s)
        if obstacle:
            raise NotReady(obstacle)
        return model_info(machine, machine.registry.get(request.model))

    async def versions(self, call: Call[ByModel]) -> Versions:
        machine = await self._cluster.read(left_s(call))
        model = machine.registry.get(call.request.model).model
        deployments = [
            Deployment(
                record.version,
                deployer_of(record),
                iso_time(record.created_ms),
                record.source,
                list(record.needs.labels),
                record.needs.device,
                list(record.access.secret_names),
                list(record.access.ports),
            )
            for record in sorted(machine.registry.versions(model), key=lambda record: record.version)
        ]
        co_owners = machine.shares.co_owners(MODEL, model, machine.registry.get(model).owner)
        return Versions(versions_that_can_serve(machine, model), deployments, co_owners)

    async def get(self, call: Call[GetModel]) -> ModelInfo:
        request = call.request
        machine = await self._cluster.read(left_s(call))
        if request.seen is None and machine.registry.get(request.model).configured.sleep_after:
            return await self._at_leader(GET_MODEL, self._get_with_sleep, call)
        end_s = asyncio.get_running_loop().time() + min(request.wait_s, self._config.poll_max_s, left_s(call))
        while True:
            if request.seen is None:
                info = model_info(machine, machine.registry.get(request.model))
            else:
                info = awaited_info(machine, request.model, request.seen.version)
            left = end_s - asyncio.get_running_loop().time()
            changed = request.seen is None or _AWAITED(request.seen) != _AWAITED(info)
            if changed or not await self._waiters.wait(f"model {request.model}", left):
                return info

    async def _get_with_sleep(self, call: Call[GetModel], timeout_s: float) -> ModelInfo:
        machine, sleepers = self._cluster.machine, self._require_leader().dispatch.sleepers
        record = machine.registry.get(call.request.model)
        return with_sleep(model_info(machine, record), machine, record, sleepers)

    async def models(self, call: Call[ListModels]) -> Models:
        after = call.request.after

        def listed(machine: ClusterStateMachine) -> Models:
            records = (record for record in machine.registry.models() if record.model > after)
            return Models(*page(self._info(machine, record, call.actor) for record in records))

        async def here(call: Call[ListModels], timeout_s: float) -> Models:
            return listed(await self._cluster.read(timeout_s))

        if call.request.own:
            return listed(self._cluster.machine)
        return await self._at_leader(MODELS, here, call)

    def _info(self, machine: ClusterStateMachine, record: ModelRecord, actor: Actor) -> ModelInfo:
        """The model with its failing workers, which only the leader knows."""
        info, leading = model_info(machine, record), self._leading()
        errors = actor.may(Role.ADMIN)
        excluded = leading.excluded(record.model, errors=errors) if leading is not None else {}
        if leading is not None:
            on = {machine.roster.name(node) for node in leading.dispatch.switching.loaded_on(record.model)}
            workers = [msgspec.structs.replace(one, loaded=True) if one.node in on else one for one in info.workers]
            info = msgspec.structs.replace(info, workers=workers)
            info = with_sleep(info, machine, record, leading.dispatch.sleepers)
        if not excluded:
            return info
        reasons = [info.reason] if info.reason else []
        return msgspec.structs.replace(
            info,
            reason="; ".join([*reasons, *(f"{name} {why}" for name, why in excluded.items())]),
            workers=[
                msgspec.structs.replace(worker, error=worker.error or excluded.get(worker.node, ""))
                for worker in info.workers
            ],
        )

    async def undeploy(self, call: Call[UndeployModel]) -> Empty:
        command = Undeploy(call.request.model, call.request.delete_volume)
        await self._cluster.propose(command, actor=call.actor, request=call.request.request, timeout_s=left_s(call))
        return Empty()

    async def batch_size(self, call: Call[BatchSize]) -> ModelInfo:
        request = call.request
        command = SetBatchSize(request.model, check_batch_size(request.batch_size))
        await self._cluster.propose(command, actor=call.actor, request=request.request, timeout_s=left_s(call))
        try:
            machine = await self._cluster.read(left_s(call))
        except IdunnoError as error:
            raise Unconfirmed(f"the batch size is set; {request.model} cannot be read: {error}") from None
        return model_info(machine, machine.registry.get(request.model))


def _is_indirect(request: DeployModel) -> bool:
    """Whether somebody else than the deployer may have chosen the files."""
    follows_alias = request.followed.startswith(FROM_FILE) and request.followed != FROM_FILE
    return request.is_unattended or request.is_upload or follows_alias or request.source.startswith("sdfs:")


def _with_counts_of_name(command: Deploy, config: ModelConfig) -> Deploy:
    if command.workers_wanted or command.workers_min or command.workers_max:
        return command
    return msgspec.structs.replace(
        command, workers_wanted=config.workers, workers_min=config.min_workers, workers_max=config.max_workers
    )


def _check_deploy(request: DeployModel) -> None:
    """Check what can be checked without the state machine. Raises InvalidArgument."""
    check_label("model", request.model)
    check_batch_size(request.batch_size)
    if not (math.isfinite(request.weight) and WEIGHT_MIN <= request.weight <= WEIGHT_MAX):
        raise InvalidArgument(f"the weight is {request.weight:g}: it must be {WEIGHT_MIN:g} to {WEIGHT_MAX:g}")
    for what, count in (
        ("workers", request.workers),
        ("minimum", request.workers_min),
        ("maximum", request.workers_max),
    ):
        if not 0 <= count <= WORKERS_MAX:
            raise InvalidArgument(f"{what} workers: {count} must be 0 to {WORKERS_MAX}")
    if request.workers_max and request.workers_min > request.workers_max:
        raise InvalidArgument(f"at least {request.workers_min} and at most {request.workers_max} workers is impossible")
    if request.rule is not None and request.trial is None:
        raise InvalidArgument("a rule judges a canary or a shadow: deploy the version as one")
    if not request.request:
        raise InvalidArgument("a deploy needs a request id, so that a retry does not deploy twice")


def _check_limits(machine: ClusterStateMachine, model: str, files: tuple[ModelFile, ...]) -> None:
    """Check that the model fits into a poll response. Raises InvalidArgument, Exhausted."""
    if len(msgspec.msgpack.encode(files)) > FILES_BYTES_MAX:
        blocks, size = sum(len(file.blocks) for file in files), sum(file.size for file in files)
        raise InvalidArgument(
            f"model {model} has {size} bytes in {len(files)} files and {blocks} blocks, too many "
            f"to send to a worker in {FILES_BYTES_MAX} bytes: use fewer files and blocks"
        )
    if machine.registry.find(model) is None and sum(1 for _ in machine.registry.each()) >= MODELS_MAX:
        raise Exhausted(f"{MODELS_MAX} models are deployed, which is the limit: undeploy one first")


def _file(machine: ClusterStateMachine, path: str, name: str, version: int) -> ModelFile:
    try:
        stored = machine.namespace.version(name, version)
    except NotFound:
        raise NotFound(f"the model's file {name} version {version} is not in the file store: put it first") from None
    return ModelFile(path, name, version, stored.size, stored.blocks)
