# Command handlers for models and applications. The rules of machine.py apply.
from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import Conflict, NotFound, PermissionDenied
from idunno.base.ids import APPLICATION_PREFIX, NodeId
from idunno.base.latency import check_timing
from idunno.coordinator.state_machine import fitting, hand_over, reservations, trust
from idunno.coordinator.state_machine.config_changes import check_settings, close_links, configure_versions, open_links
from idunno.coordinator.state_machine.machine_state import Caller, Handlers, MachineState
from idunno.coordinator.state_machine.ownership import claim, first_owners, owner_of
from idunno.coordinator.state_machine.permissions import present_actor
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema import effects as e
from idunno.coordinator.state_machine.schema.applications import ApplicationRecord, check_application, variants
from idunno.coordinator.state_machine.schema.names import tracking_name
from idunno.coordinator.state_machine.schema.records import (
    NEVER_SERVED,
    NOT_CONFIGURED,
    ModelRecord,
    has_one_process,
    versions_of,
)
from idunno.coordinator.state_machine.schema.results import Done
from idunno.coordinator.state_machine.schema.team_commands import APPLICATION, MODEL
from idunno.coordinator.state_machine.state.secrets import SecretRecord, env_file_name
from idunno.coordinator.state_machine.volume_changes import (
    check_next_version,
    check_no_jobs,
    check_no_replacement,
    confine_to_holder,
    remove_volume,
)
from idunno.models.hosted.config import CONFIG_SINCE
from idunno.models.hosted.replication import WorkerCounts, check_may_sleep
from idunno.models.hosted.volumes import check_one_process, has_a_volume, volume_conflict
from idunno.wire.calls import Actor, Role


def _deploy(machine: MachineState, command: c.Deploy, caller: Caller) -> msgspec.Struct:
    for node in command.assign:
        machine.roster.node(node)
    is_retry = machine.registry.earlier_result(command.model, caller.request) is not None
    if command.access and not is_retry:
        trust.check_deploy(machine, command, caller.actor.name)
    if machine.roster.machine_version >= CONFIG_SINCE and not is_retry:
        _check_settings_accepted(machine, command, caller.actor)
        check_next_version(machine, command)
        check_sleep_allows(machine, command.model, command.needs.gpus, command.workers_min)
        command = _marked_if_indirect(machine, command, caller.actor.name)
        command = trust.marked_if_admins(machine, command, caller.actor)
    if command.settings is not None and not is_retry:
        check_settings(machine, command, command.settings)
    if command.reserve is not None and not is_retry:
        reservations.check_reserve(machine, command.reserve)
    old = machine.registry.versions(command.model)
    if old and machine.shares.co_owners(MODEL, command.model, old[0].owner):
        command = replace(command, keep_owner=True)
    owner, *co_owners = first_owners(machine, command, caller.actor)
    if claimed_by := machine.configs.record(command.model).claimed_by:
        owner, co_owners = claimed_by, []
    done = machine.registry.deploy(
        command,
        caller.actor.name,
        caller.request,
        machine.roster.name,
        machine.namespace,
        machine.now_ms,
        machine.roster.machine_version,
        machine.is_needed,
    )
    if done.changed:
        machine.emit(e.ModelChanged(command.model))
        machine.update_references(command.model, old)
        if command.sealed_env:
            file_name = env_file_name(command.model, done.version)
            machine.secrets.put(SecretRecord(caller.actor.name, file_name, command.sealed_env, machine.now_ms))
            machine.emit(e.SecretSet())
        if not old and machine.roster.machine_version >= 7:
            machine.registry.set_owner(machine.registry.get(command.model), owner)
            for user in co_owners:
                machine.shares.share(MODEL, command.model, user)
            open_links(machine, machine.registry.get(command.model))
            for name in machine.applications.name_taken(command.model, owner):
                machine.emit(e.ApplicationChanged(name))
        if old and machine.roster.machine_version >= CONFIG_SINCE:
            hand_over.keep_addresses(machine, old[0])
        if claimed_by or machine.configs.of(command.model) or machine.has_volume(command.model):
            machine.configs.put(replace(machine.configs.record(command.model), claimed_by=""))
            configure_versions(machine, command.model)
        if command.reserve is not None:
            reservations.apply_reserve(machine, command.reserve, done.version)
    return done


def check_sleep_allows(
    machine: MachineState, model: str, gpus: int, min_workers: int, version: str = "the new version"
) -> None:
    """Raises Conflict if the name sleeps, and such a version could not."""
    if machine.configs.of(model).sleep_after:
        check_may_sleep(model, version, gpus, min_workers)


def _check_settings_accepted(machine: MachineState, command: c.Deploy, actor: Actor) -> None:
    """An admin may deploy any name, and might not notice a user's settings. Raises Conflict."""
    model, settings = command.model, machine.configs.record(command.model)
    if command.keep_owner or not actor.may(Role.ADMIN):
        return
    owner = settings.claimed_by
    is_for_ci = not settings.config and present_actor(machine.roster, owner).may(Role.ADMIN)
    if owner and not is_for_ci and actor.name not in (owner, *machine.shares.co_owners(MODEL, model, owner)):
        raise Conflict(
            f"{owner} has given the name {model} settings (`idunno config {model}`): deploy with `--keep-owner` "
            f"to accept them, or delete them with `idunno undeploy {model}`"
        )
    if settings.is_by_user and (command.access or command.needs.gpu):
        raise Conflict(
            f"a user's settings (`idunno config {model}`) could misuse this version's secrets, ports or GPU: "
            "unset the variables, links, secrets and ports, or deploy with `--keep-owner` to accept them"
        )


def _marked_if_indirect(machine: MachineState, command: c.Deploy, deployer: str) -> c.Deploy:
    """Raises PermissionDenied if such a version would get secrets or ports."""
    is_indirect = trust.is_indirect(machine, command, deployer)
    if is_indirect and machine.configs.of(command.model).has_access:
        raise PermissionDenied(
            f"{command.model} has links, secrets or ports, so this version is refused: {trust.INDIRECT}"
        )
    return replace(command, is_indirect=is_indirect)


def _rollback(machine: MachineState, command: c.Rollback, caller: Caller) -> msgspec.Struct:
    for node in command.assign:
        machine.roster.node(node)
    old = machine.registry.versions(command.model)
    if not machine.registry.earlier_result(command.model, caller.request):
        check_no_jobs(machine, command.model)
        check_no_replacement(machine.volumes.find(command.model))
        check_version_may_sleep(machine, command.model, command.to or machine.registry.rollback_target(command.model))
    done = machine.registry.rollback(command, caller.request, machine.roster.name, machine.now_ms, machine.is_needed)
    if done.changed:
        machine.emit(e.ModelChanged(command.model))
        machine.update_references(command.model, old)
        confine_to_holder(machine, command.model)
    return done


def check_version_may_sleep(machine: MachineState, model: str, version: int) -> None:
    """As `check_sleep_allows`, for a kept version that would run again."""
    if (record := machine.registry.version(model, version)) is not None:
        check_sleep_allows(machine, model, record.needs.gpus, record.workers_min, f"version {version}")


def check_undeploy(machine: MachineState, model: str) -> None:
    """Raises NotFound, Conflict."""
    if not machine.configs.record(model).claimed_by:
        machine.registry.get(model)
    machine.applications.check_unpinned(model)
    waiting = [job.job for job in machine.ledger.unfinished() if model in dict(versions_of(job))]
    if waiting:
        raise Conflict(
            f"model {model} has {len(waiting)} unfinished jobs, the first is "
            f"{waiting[0]}; wait for them, or cancel them: `idunno cancel {waiting[0]}`"
        )


def _undeploy(machine: MachineState, command: c.Undeploy, caller: Caller) -> Done:
    def undeploy() -> Done:
        check_undeploy(machine, command.model)
        _give_up_volume(machine, command)
        old = machine.registry.versions(command.model)
        owner, co_owners = owner_of(machine, MODEL, command.model), machine.shares.of(MODEL, command.model).users
        done = machine.registry.undeploy(command.model) if old else Done()
        if (description := machine.description(command.model)) is not None:
            machine.remove_files([description])
        machine.remove_files([tracking_name(command.model)])
        machine.forget_name(command.model)
        if machine.roster.is_ci(caller.actor.name) and caller.actor.name != owner:
            claim(machine, command.model, owner, *co_owners)  # or CI's next deploy would make it the owner
        machine.update_references(command.model, old)
        if old and machine.roster.machine_version >= 7:
            close_links(machine, old[0])
            for name in machine.applications.model_undeployed(command.model, old[0].owner):
                machine.emit(e.ApplicationChanged(name))
        return done

    return machine.once(command, command.model, caller, undeploy)


def _give_up_volume(machine: MachineState, command: c.Undeploy) -> None:
    """Raises Conflict."""
    if (volume := machine.volumes.find(command.model)) is None:
        return
    if not command.delete_volume:
        raise Conflict(
            f"{has_a_volume(volume.model, is_kept=volume.keeps)}, and an undeploy would delete all that is in it: "
            "save that with `idunno volume get "
            f"{volume.model} FOLDER`, and run `idunno undeploy {volume.model} --delete-volume` (0.6.0 or later)"
        )
    remove_volume(machine, volume)


def _set_loaded(machine: MachineState, command: c.SetLoaded, caller: Caller) -> Done:
    def set_loaded() -> Done:
        return machine.emit_if(_load_or_unload(machine, command, caller.actor.name), e.ModelChanged(command.model))

    return machine.once(command, command.model, caller, set_loaded)


def _load_or_unload(machine: MachineState, command: c.SetLoaded, user: str) -> Done:
    for node in command.assign:
        machine.roster.node(node)
    done = machine.registry.set_loaded(command, user, machine.roster.name, machine.now_ms)
    confine_to_holder(machine, command.model)
    return done


def _assign(machine: MachineState, command: c.Assign, caller: Caller) -> Done:
    machine.roster.node(command.node)
    if not reservations.may_be_worker(machine, command.model, command.version, command.node):
        return Done(changed=False)
    if _has_its_only_worker(machine, command):
        return Done(changed=False)
    done = machine.registry.assign(command.model, command.version, command.node, machine.roster.name, machine.now_ms)
    confine_to_holder(machine, command.model)
    return machine.emit_if(done, e.ModelChanged(command.model))


def _has_its_only_worker(machine: MachineState, command: c.Assign) -> bool:
    """Workers assign themselves too, so only the log can rule out a second process of an app."""
    record = machine.registry.version(command.model, command.version)
    if record is None or not has_one_process(record) or record.needs.gpus:
        return False
    if machine.holder_of(command.model) not in (None, command.node):
        return True
    present = set(machine.roster.present_nodes())
    return any(worker.state != "failed" and worker.node in present for worker in record.workers)


def _unassign(machine: MachineState, command: c.Unassign, caller: Caller) -> Done:
    done = machine.registry.unassign(command.model, command.version, command.node, command.reason, machine.roster.name)
    return machine.emit_if(done, e.ModelChanged(command.model))


def _report_worker(machine: MachineState, command: c.ReportWorker, caller: Caller) -> msgspec.Struct:
    done = machine.registry.report(command, machine.roster.name, machine.now_ms)
    return machine.emit_if(done, e.ModelChanged(command.model))


def _count_queries(machine: MachineState, command: c.CountQueries, caller: Caller) -> Done:
    for _, timing in command.timings:
        check_timing(timing)
    for model, timing in command.timings:
        machine.registry.count_rows(model, timing.count, timing)
    return Done()


def _set_batch_size(machine: MachineState, command: c.SetBatchSize, caller: Caller) -> Done:
    model = command.model
    return machine.once(
        command,
        model,
        caller,
        lambda: machine.emit_if(machine.registry.set_batch_size(model, command.batch_size), e.ModelChanged(model)),
    )


def _promote(machine: MachineState, command: c.Promote, caller: Caller) -> Done:
    def promote() -> Done:
        rollout = machine.registry.rollout(command.model)
        if rollout is None or command.percent >= rollout.percent:
            _check_rollout_fits(machine, command.model)
        return machine.emit_if(machine.registry.promote(command), e.ModelChanged(command.model))

    return machine.once(command, command.model, caller, promote)


def _check_rollout_fits(machine: MachineState, model: str) -> None:
    """A canary whose nodes are away still counts as deployed, but must not replace a version that
    works. Raises Conflict."""
    rollout = machine.registry.rollout(model)
    record = None if rollout is None else machine.registry.version(model, rollout.version)
    if record is not None and (why := fitting.why_none(machine.roster, record)):
        raise Conflict(f"version {record.version} of {model} is not promoted, because {why}")


def _set_rule(machine: MachineState, command: c.SetRule, caller: Caller) -> Done:
    effect = e.ModelChanged(command.model)
    return machine.once(
        command, command.model, caller, lambda: machine.emit_if(machine.registry.set_rule(command), effect)
    )


def _judge_rollout(machine: MachineState, command: c.JudgeRollout, caller: Caller) -> Done:
    old = machine.registry.versions(command.model)
    if command.promote:
        _check_rollout_fits(machine, command.model)
    machine.registry.judge(command, machine.now_ms, machine.is_needed)
    if command.report:
        machine.emit(e.ModelChanged(command.model))
        machine.update_references(command.model, old)
    return Done()


def _set_reference(machine: MachineState, command: c.SetReference, caller: Caller) -> Done:
    return machine.once(command, command.model, caller, lambda: machine.registry.set_reference(command))


def _configure(machine: MachineState, command: c.Configure, caller: Caller) -> Done:
    if machine.has_volume(command.model):
        counts = WorkerCounts(command.workers_wanted, command.workers_min, command.workers_max)
        check_one_process(command.model, counts, is_kept=machine.has_only_kept_files(command.model))
    check_sleep_allows(machine, command.model, 0, command.workers_min, "this change")

    def configure() -> Done:
        done = machine.registry.configure(command)
        if machine.configs.of(command.model).sleep_after:  # the version may have lost its minimum
            configure_versions(machine, command.model)
        return machine.emit_if(done, e.ModelChanged(command.model))

    return machine.once(command, command.model, caller, configure)


# -- stop and start --------------------------------------------------------------------------------
#
# All versions of a stopped name are unloaded, and have no worker and no replica. Only a start or an
# undeploy ends that, so meanwhile no version is added, and none takes over.


def _set_stopped(machine: MachineState, command: c.SetStopped, caller: Caller) -> Done:
    def set_stopped() -> Done:
        if command.stopped:
            done = _stop(machine, command.model, caller.actor.name)
        else:
            done = _start(machine, command.model, command.assign, caller.actor.name)
        return machine.emit_if(done, e.ModelChanged(command.model))

    return machine.once(command, command.model, caller, set_stopped)


def _stop(machine: MachineState, model: str, user: str) -> Done:
    if machine.registry.get(model).configured.is_stopped:
        return Done(changed=False)
    _check_no_deploy(machine, model)
    check_no_replacement(machine.volumes.find(model))
    for record in machine.registry.versions(model):
        _store_without_workers(machine, _as_stopped(record, user))
    machine.registry.set_replicas(model, ())
    return Done()


def _check_no_deploy(machine: MachineState, model: str) -> None:
    """Its outcome would be open until the start. Raises Conflict."""
    serving, pending = machine.registry.get(model), machine.registry.pending(model)
    if serving.before == NEVER_SERVED and serving.state != "failed":
        raise Conflict(f"{model} is not stopped, because it is being set up: wait for that, or undeploy it")
    rollout = machine.registry.rollout(model)
    new = pending if rollout is None else machine.registry.version(model, rollout.version)
    if new is not None and new.state == "undeployed":
        raise Conflict(
            f"{model} is not stopped, because version {new.version} is being set up: wait for that, "
            f"or abandon it with `idunno rollback {model} --to {serving.version}`"
        )


def _start(machine: MachineState, model: str, nodes: tuple[NodeId, ...], user: str) -> Done:
    serving = machine.registry.get(model)
    if not serving.unloaded_by:
        return Done(changed=False)
    if not serving.configured.is_stopped:  # it is only unloaded, and its jobs may be using its workers
        return _load_or_unload(machine, c.SetLoaded(model, True, nodes), user)
    for node in nodes:
        machine.roster.node(node)
    for record in machine.registry.versions(model):
        _store_without_workers(machine, _as_started(record))
    if machine.registry.get(model).state != "failed":
        for node in nodes:
            machine.registry.assign(model, serving.version, node, machine.roster.name, machine.now_ms)
    confine_to_holder(machine, model)
    return Done()


def _as_stopped(record: ModelRecord, user: str) -> ModelRecord:
    return replace(record, configured=replace(record.configured, is_stopped=True), unloaded_by=user)


def _as_started(record: ModelRecord) -> ModelRecord:
    configured = replace(record.configured, is_stopped=False)
    if configured == NOT_CONFIGURED:
        configured = NOT_CONFIGURED  # a snapshot omits only the default itself
    return replace(record, configured=configured, unloaded_by="")


def _store_without_workers(machine: MachineState, record: ModelRecord) -> None:
    pending, new = machine.registry.pending(record.model), replace(record, workers=())
    is_unproven = record.before == NEVER_SERVED or (pending is not None and pending.version == record.version)
    if is_unproven and record.state == "failed":  # its deploy has reported that, so it must not serve later
        machine.registry.update(new)
    else:
        new = replace(new, reason="", failures=(), failure_is_final=False, failure_cause=None)
        machine.registry.put(new, machine.roster.name)


# -- applications ----------------------------------------------------------------------------------


def _set_application(machine: MachineState, command: c.SetApplication, caller: Caller) -> Done:
    def set_application() -> Done:
        check_application(command.application)
        old = machine.applications.find(command.application.name)
        if old is not None and command.only_new:
            raise Conflict(f"application {old.name} already exists")
        name = command.application.name
        owner, *co_owners = (old.owner,) if old else first_owners(machine, command, caller.actor)
        awaited = _still_awaited(machine, old, command) if old else ()
        new = replace(command.application, owner=owner, awaited=awaited)
        for variant in variants(new):
            if variant.version:
                _check_pinnable(machine, variant.model, variant.version)
        if new == old:
            return Done(changed=False)
        machine.applications.set(new)
        for user in co_owners:
            machine.shares.share(APPLICATION, name, user)
        return _application_changed(machine, new.name, old, new)

    return machine.once(command, command.application.name, caller, set_application)


def _still_awaited(
    machine: MachineState, old: ApplicationRecord, command: c.SetApplication
) -> tuple[tuple[str, str], ...]:
    named = {variant.model for variant in variants(command.application)}
    return tuple(
        (model, owner)
        for model, owner in old.awaited
        if model in named and not (command.accept and machine.registry.find(model) is not None)
    )


def _remove_application(machine: MachineState, command: c.RemoveApplication, caller: Caller) -> Done:
    def remove() -> Done:
        old = machine.applications.get(command.name)
        machine.applications.remove(command.name)
        if machine.roster.machine_version >= 7:
            machine.remove_files([tracking_name(APPLICATION_PREFIX + command.name)])
        machine.shares.forget(APPLICATION, command.name)
        return _application_changed(machine, command.name, old)

    return machine.once(command, command.name, caller, remove)


def _check_pinnable(machine: MachineState, model: str, version: int) -> None:
    serving, record = machine.registry.get(model), machine.registry.version(model, version)
    if record is None:
        kept = ", ".join(map(str, sorted(one.version for one in machine.registry.versions(model))))
        raise NotFound(f"model {model} has no version {version}: it has {kept}")
    if record.configured.has_volume:
        is_kept = machine.has_only_kept_files(model)
        raise volume_conflict(model, "so only its serving version runs", "name it without a version", is_kept=is_kept)
    check_version_may_sleep(machine, model, version)
    if record is serving and record.before == NEVER_SERVED:  # the next deploy would replace it
        raise Conflict(f"version {version} of model {model} is {record.state}: wait until it is deployed")


def _application_changed(machine: MachineState, name: str, *records: ApplicationRecord | None) -> Done:
    for model in dict.fromkeys(one.model for record in records for one in variants(record) if one.version):
        machine.emit(e.ModelChanged(model))
    machine.emit(e.ApplicationChanged(name))
    return Done()


HANDLERS: Final[Handlers] = {
    c.Deploy: _deploy,
    c.Undeploy: _undeploy,
    c.Rollback: _rollback,
    c.SetLoaded: _set_loaded,
    c.SetStopped: _set_stopped,
    c.Assign: _assign,
    c.Unassign: _unassign,
    c.ReportWorker: _report_worker,
    c.CountQueries: _count_queries,
    c.SetBatchSize: _set_batch_size,
    c.Promote: _promote,
    c.SetRule: _set_rule,
    c.JudgeRollout: _judge_rollout,
    c.SetReference: _set_reference,
    c.Configure: _configure,
    c.SetApplication: _set_application,
    c.RemoveApplication: _remove_application,
}
