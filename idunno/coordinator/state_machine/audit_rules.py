"""What the audit log records of each command (decision 63).

A rule sees the state before its command, which may yet be refused, so it must not raise. Its texts
are replicated state: once released, they change only with the state machine version."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import msgspec

from idunno.base.ids import APPLICATION_PREFIX, application_named
from idunno.base.times import age_text, iso_time
from idunno.coordinator.state_machine import hand_over, trust
from idunno.coordinator.state_machine.machine_state import Handlers, MachineState
from idunno.coordinator.state_machine.ownership import can_transfer, owner_of
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema import dataset_commands, volumes
from idunno.coordinator.state_machine.schema.applications import StageRecord
from idunno.coordinator.state_machine.schema.configs import SetConfig
from idunno.coordinator.state_machine.schema.domains import SetDomain, TryDomain
from idunno.coordinator.state_machine.schema.names import SYSTEM, description_name, model_of
from idunno.coordinator.state_machine.schema.records import NEVER_SERVED
from idunno.coordinator.state_machine.schema.results import Done, ModelResult, PutDone
from idunno.coordinator.state_machine.schema.retention_commands import RetainJob, RetainJobs
from idunno.coordinator.state_machine.schema.secret_commands import RemoveSecret, SetSecret, SetTarget
from idunno.coordinator.state_machine.schema.team_commands import MODEL, RecordChange, Share, Transfer
from idunno.coordinator.state_machine.state.audit_log import AUTOMATIC
from idunno.coordinator.state_machine.state.shares import shared_as
from idunno.models.hosted.access import port_list
from idunno.models.hosted.config import entries
from idunno.wire.calls import Actor, Role
from idunno.wire.http_keys import user_of

YEAR_10000_MS: Final = 253_402_300_800_000
"""From here on a time cannot be written as a date."""

type Rule = Callable[[Any, MachineState], Iterable[RecordChange]]


def changes_of(machine: MachineState, command: c.Command, actor: Actor) -> list[RecordChange]:
    """Call this before the command is applied."""
    rule = RULES.get(type(command))
    if rule is None or (actor.role is Role.NODE and isinstance(command, _UPKEEP)):
        return []
    implied = _moved_access(command, machine, actor) if isinstance(command, Transfer) else ()
    return [*rule(command, machine), *implied]


def record(
    machine: MachineState, command: c.Command, actor: Actor, changes: list[RecordChange], result: msgspec.Struct
) -> None:
    """Call this after the command has succeeded. A retry changes nothing, and so is left out."""
    if machine.roster.machine_version < 7 or not getattr(result, "changed", machine.effects):
        return
    if isinstance(command, c.ReportWorker) and getattr(result, "state", "") != "failed":
        return  # other workers may yet load the version
    who = AUTOMATIC if actor.role is Role.NODE else user_of(actor)
    for change in changes:
        if isinstance(result, ModelResult) or (isinstance(result, PutDone) and change.action == "file.put"):
            version = f"{'to ' if isinstance(command, c.Rollback) else ''}version {result.version}"
            change = msgspec.structs.replace(change, detail=_listed(version, change.detail))
        if not change.owner:  # the object is new
            change = _change(machine, change.action, change.name, change.detail)
        machine.audit.append(change, machine.now_ms, change.name if isinstance(command, c.AddUser) else who, actor.key)


def _change(machine: MachineState, action: str, name: str, detail: str = "") -> RecordChange:
    return RecordChange(action, name, detail, owner_of(machine, action.partition(".")[0], name))


def _listed(*parts: str) -> str:
    return ", ".join(filter(None, parts))


def _plain(action: str, name: str, detail: str = "") -> Rule:
    """`name` and `detail` are format strings, in which `c` is the command."""
    return lambda command, machine: [_change(machine, action, name.format(c=command), detail.format(c=command))]


def _node(command: c.RemoveNode | c.PauseNode, machine: MachineState) -> Iterator[RecordChange]:
    verb = "remove" if isinstance(command, c.RemoveNode) else "pause" if command.paused else "resume"
    yield RecordChange(f"node.{verb}", machine.roster.name(command.node))


def _revoke_user(command: c.RevokeUser, machine: MachineState) -> Iterator[RecordChange]:
    user = machine.roster.user(command.name)
    yield _change(machine, "user.revoke" if user and user.fingerprint else "user.release", command.name)


def _grant_ports(command: c.GrantPorts, machine: MachineState) -> Iterator[RecordChange]:
    detail = f"ports {port_list(command.ports)}" if command.ports else "all ports"
    yield RecordChange("network.revoke" if command.remove else "network.grant", command.user, detail, command.user)


def _add_key(command: c.AddKey, machine: MachineState) -> Iterator[RecordChange]:
    key = command.key
    until = f"until {iso_time(key.expires_ms)}" if 0 < key.expires_ms < YEAR_10000_MS else ""
    rights = f"only {', '.join(key.allow)} for {', '.join(key.models)}" if key.allow else f"role {command.user.role}"
    if command.user.is_ci:
        rights = "a login for CI"
        yield from (_change(machine, "model.share", model, f"with {key.user}") for model in key.models)
    yield RecordChange("key.create", key.token, _listed(f"for {key.user}", until, rights), key.user)


def _revoke_token(command: c.RevokeToken, machine: MachineState) -> Iterator[RecordChange]:
    token = machine.roster.token(command.token)
    if token is not None and token.user:
        yield RecordChange("key.revoke", command.token, f"of {token.user}", token.user)
    else:
        yield RecordChange("token.revoke", command.token)


def _file(command: c.CommitPut | c.PutSmall | c.DeleteFile, machine: MachineState) -> Iterator[RecordChange]:
    """What is uploaded for a job or a deploy counts as part of that."""
    if not command.name.startswith(SYSTEM):
        yield _change(machine, "file.delete" if isinstance(command, c.DeleteFile) else "file.put", command.name)
    elif (model := model_of(command.name)) and command.name == description_name(model):
        yield _change(machine, "model.describe", model)


def _purge(command: c.Purge, machine: MachineState) -> Iterator[RecordChange]:
    for entry in filter(None, map(machine.namespace.trash.entries.get, command.entries)):
        yield RecordChange("file.purge", entry.name, owner=entry.owner)


def _deploy(command: c.Deploy, machine: MachineState) -> Iterator[RecordChange]:
    rollout = "" if command.trial is None else f"canary {command.trial}%" if command.trial else "shadow"
    needs = f"requires {command.needs}" if command.needs else ""
    yield _change(
        machine,
        "model.deploy",
        command.model,
        _listed(command.runtime, rollout, command.source and f"from {command.source}", needs, str(command.access)),
    )


def _set_config(command: SetConfig, machine: MachineState) -> Iterator[RecordChange]:
    """Without the values of variables: one may be a secret that was set by mistake."""
    values = entries(command.given).items()
    given = [key if key.startswith("env.") else f"{key} {value}".rstrip() for key, value in values]
    yield _change(machine, "model.config", command.model, _listed(*given, *(f"unset {key}" for key in command.unset)))


def _set_domain(command: SetDomain, machine: MachineState) -> Iterator[RecordChange]:
    if command.domain is not None:
        yield RecordChange("domain.set", command.domain.name, command.domain.source)
    elif machine.domain.active is not None:
        yield RecordChange("domain.unset", machine.domain.active.name)


def _undeploy(command: c.Undeploy, machine: MachineState) -> Iterator[RecordChange]:
    if machine.volumes.find(command.model) is not None:
        yield _change(machine, "model.delete-volume", command.model)
    yield _change(machine, "model.undeploy", command.model)


def _keep_files(command: volumes.KeepFiles, machine: MachineState) -> Iterator[RecordChange]:
    yield _change(machine, "model.keep-files", command.model, f"written by version {command.version}")
    if (rollout := machine.registry.rollout(command.model)) is not None:
        yield _change(machine, "model.rollback", command.model, f"version {rollout.version} lacks the kept files")


def _move_volume(command: volumes.MoveVolume, machine: MachineState) -> Iterator[RecordChange]:
    detail = _listed(f"to {machine.roster.name(command.node)}", command.reason)
    yield _change(machine, "model.move-volume", command.model, detail)


def _drop_secondary(command: volumes.DropSecondary, machine: MachineState) -> Iterator[RecordChange]:
    if (volume := machine.volumes.find(command.model)) is not None and volume.secondary is not None:
        yield _change(machine, "model.drop-secondary", command.model, volume.secondary_name)


def _promote_secondary(command: volumes.PromoteSecondary, machine: MachineState) -> Iterator[RecordChange]:
    if (volume := machine.volumes.find(command.model)) is not None:
        what = "has yielded" if volume.is_yielded else "has failed"
        detail = f"{volume.secondary_name}, since {volume.holder_name} {what}"
        yield _change(machine, "model.promote-secondary", command.model, detail)


def _replace_files(command: volumes.ReplaceFiles, machine: MachineState) -> Iterator[RecordChange]:
    if command.copy:
        detail = _listed(f"from copy {command.copy}", "with its version" if command.with_rollback else "")
        yield _change(machine, "model.restore-volume", command.model, detail)
    else:
        yield _change(machine, "model.put-volume", command.model)


def _promote(command: c.Promote, machine: MachineState) -> Iterator[RecordChange]:
    if (rollout := machine.registry.rollout(command.model)) is not None:
        yield _change(machine, "model.promote", command.model, f"version {rollout.version} to {command.percent}%")


def _judge(command: c.JudgeRollout, machine: MachineState) -> Iterator[RecordChange]:
    if command.report:
        action, verb = ("model.promote", "passed") if command.promote else ("model.rollback", "failed")
        yield _change(machine, action, command.model, f"version {command.version} {verb} its rule")


def _report(command: c.ReportWorker, machine: MachineState) -> Iterator[RecordChange]:
    """Without the error, which may quote rows."""
    record = machine.registry.version(command.model, command.version)
    if command.error and record is not None and record.before == NEVER_SERVED and record.state != "failed":
        yield _change(machine, "model.fail", command.model)


def _set_loaded(command: c.SetLoaded, machine: MachineState) -> Iterator[RecordChange]:
    yield _change(machine, "model.load" if command.loaded else "model.unload", command.model)


def _set_stopped(command: c.SetStopped, machine: MachineState) -> Iterator[RecordChange]:
    yield _change(machine, "model.stop" if command.stopped else "model.start", command.model)


def _stage(stage: StageRecord) -> str:
    models = [f"{variant.model}@{variant.version}".removesuffix("@0") for variant in stage.variants]
    return models[0] if len(models) == 1 else f"{stage.mode} {_listed(*models)}"


def _set_application(command: c.SetApplication, machine: MachineState) -> Iterator[RecordChange]:
    stages = map(_stage, command.application.stages)
    yield _change(machine, "application.set", command.application.name, "; ".join(stages))


def _submit(command: c.SubmitJob, machine: MachineState) -> Iterator[RecordChange]:
    yield _change(
        machine, "job.submit", command.job, (APPLICATION_PREFIX if command.application else "") + command.model
    )


def _submit_dataset(command: dataset_commands.SubmitDataset, machine: MachineState) -> Iterator[RecordChange]:
    schedule = command.schedule and f"by schedule {command.schedule}"
    application = application_named(command.model, machine.registry, machine.applications)
    target = APPLICATION_PREFIX + application if application else command.model
    yield _change(machine, "job.submit", command.job, _listed(target, schedule))


def _retain_files(command: c.SetRetention, machine: MachineState) -> Iterator[RecordChange]:
    versions = f"{command.versions} versions" if command.versions else ""
    age = age_text(command.age_ms) if command.age_ms else ""
    yield RecordChange(
        "retention.set" if versions or age else "retention.remove", command.prefix, _listed(versions, age)
    )


def _retain_jobs(command: RetainJobs | RetainJob, machine: MachineState) -> Iterator[RecordChange]:
    kind, name = ("job", command.job) if isinstance(command, RetainJob) else ("cluster", "")
    yield _change(machine, f"{kind}.set-retention", name, age_text(command.kept_ms))


def _transfer(command: Transfer, machine: MachineState) -> Iterator[RecordChange]:
    for kind, name in command.objects:
        if can_transfer(machine, kind, name, command.owner):
            yield RecordChange(f"{kind}.transfer", name, f"from {command.owner} to {command.to}", command.owner)


def _moved_access(command: Transfer, machine: MachineState, actor: Actor) -> Iterator[RecordChange]:
    models = [
        name for kind, name in command.objects if kind == MODEL and can_transfer(machine, kind, name, command.owner)
    ]
    if ports := trust.ungranted(machine, command.to, hand_over.ports_to_move(machine, models, command.owner, actor)):
        yield from _grant_ports(c.GrantPorts(command.to, tuple(ports)), machine)
    for one in hand_over.access_to_move(machine, command, actor):
        detail = f"secrets and ports of version {one.version}, from {command.owner} to {command.to}"
        yield RecordChange("model.transfer", one.model, detail, command.owner)


def _share(command: Share, machine: MachineState) -> Iterator[RecordChange]:
    verb = "unshare" if command.remove else "share"
    for kind, name in command.objects:
        if (command.user in machine.shares.of(kind, shared_as(kind, name, command.owner)).users) == command.remove:
            yield RecordChange(f"{kind}.{verb}", name, f"with {command.user}", command.owner)


RULES: Final[dict[type[Any], Rule]] = {
    c.AddNode: _plain("node.join", "{c.node.name}", "with token {c.token}"),
    c.RemoveNode: _node,
    c.PauseNode: _node,
    c.RaiseVersion: _plain("cluster.upgrade", "", "to state machine version {c.version}"),
    c.SetTimeBack: _plain("cluster.set-clock", ""),
    c.AddUser: _plain("user.login", "{c.user.name}", "role {c.user.role}, with token {c.token}"),
    c.RevokeUser: _revoke_user,
    c.GrantPorts: _grant_ports,
    c.AddToken: _plain("token.create", "{c.token.token}", "role {c.token.role}"),
    c.AddKey: _add_key,
    c.RevokeToken: _revoke_token,
    c.CommitPut: _file,
    c.PutSmall: _file,
    c.DeleteFile: _file,
    c.RestoreTrash: _plain("file.restore", "{c.name}"),
    c.Purge: _purge,
    c.SetRetention: _retain_files,
    c.Deploy: _deploy,
    c.Undeploy: _undeploy,
    c.Rollback: _plain("model.rollback", "{c.model}"),
    c.Promote: _promote,
    c.ReportWorker: _report,
    c.JudgeRollout: _judge,
    c.SetLoaded: _set_loaded,
    c.SetStopped: _set_stopped,
    c.SetBatchSize: _plain("model.configure", "{c.model}", "batch size {c.batch_size}"),
    c.Configure: _plain(
        "model.configure",
        "{c.model}",
        "version {c.version}, workers {c.workers_wanted} ({c.workers_min} to {c.workers_max}), batch size {c.batch_size}",
    ),
    SetConfig: _set_config,
    volumes.KeepFiles: _keep_files,
    volumes.CreateVolume: _plain("model.keep-files", "{c.model}", "for an upload"),
    volumes.MoveVolume: _move_volume,
    volumes.DropSecondary: _drop_secondary,
    volumes.PromoteSecondary: _promote_secondary,
    volumes.RestoreVolume: _plain("model.restore-volume", "{c.model}", "from copy {c.copy}"),
    volumes.ReplaceFiles: _replace_files,
    volumes.DeleteCopy: _plain("model.delete-copy", "{c.model}", "copy {c.copy}"),
    volumes.DeleteVolume: _plain("model.delete-volume", "{c.model}"),
    c.SetRule: _plain("model.set-rule", "{c.model}"),
    c.SetReference: _plain("model.set-reference", "{c.model}", "version {c.version}"),
    c.SetApplication: _set_application,
    c.RemoveApplication: _plain("application.remove", "{c.name}"),
    c.SubmitJob: _submit,
    dataset_commands.SubmitDataset: _submit_dataset,
    c.CancelJob: _plain("job.cancel", "{c.job}"),
    c.ForgetJob: _plain("job.forget", "{c.job}"),
    RetainJobs: _retain_jobs,
    RetainJob: _retain_jobs,
    Transfer: _transfer,
    Share: _share,
    SetSecret: _plain("secret.set", "{c.name}"),
    RemoveSecret: _plain("secret.remove", "{c.name}"),
    SetTarget: lambda command, _: [RecordChange("notify.add" if command.sealed else "notify.remove", command.name)],
    TryDomain: lambda command, _: [] if command.end else [RecordChange("domain.try", command.domain.name)],
    SetDomain: _set_domain,
    RecordChange: lambda command, machine: [command],
}
"""Every command that a user may give is here or in NOT_CHANGES."""

NOT_CHANGES: Final = (c.BeginPut, c.LinkFile, c.AbortPut, c.SubmitRequest)
"""Steps of an upload, and a prediction."""
_UPKEEP: Final = (c.CommitPut, c.PutSmall, c.DeleteFile, c.Purge, c.ForgetJob)
"""Not recorded when a node gives them."""

HANDLERS: Final[Handlers] = {RecordChange: lambda machine, command, caller: Done()}
