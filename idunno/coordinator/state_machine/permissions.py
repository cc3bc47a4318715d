# What each role may do. This is the table of docs/concepts/roles.md, as code.
#
# Rule 1: Every command has exactly one rule here. Nobody may give a command without a rule.
# Rule 2: The leader checks before it proposes, and apply checks again, because the state may have
#         changed in between.
# Rule 3: Users may change what they own, admins may change everything, and readers nothing. Nodes
#         act for the system. What only the system may do is forbidden even to admins: an admin's
#         tool that could complete a task could also lose one.
from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final

from idunno.base.errors import Conflict, PermissionDenied
from idunno.base.ids import ENDPOINT, NodeId, check_file_name
from idunno.coordinator.state_machine.ownership import creator, owner_of
from idunno.coordinator.state_machine.reading import check_read, files_read, may_read, owns, unreadable, was_readable
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema import dataset_commands, key_commands, retention_commands, volumes
from idunno.coordinator.state_machine.schema.applications import variants
from idunno.coordinator.state_machine.schema.configs import SetConfig
from idunno.coordinator.state_machine.schema.domains import SetDomain, SetOrders, TryDomain
from idunno.coordinator.state_machine.schema.names import (
    PRIVATE_SINCE,
    SYSTEM,
    input_name,
    input_of,
    is_of_volume,
    is_private,
    model_of,
    private_directory,
)
from idunno.coordinator.state_machine.schema.records import UPSTREAM, ModelFile, own_counts
from idunno.coordinator.state_machine.schema.secret_commands import RemoveSecret, SetOutbox, SetSecret, SetTarget
from idunno.coordinator.state_machine.schema.team_commands import (
    APPLICATION,
    FILE,
    JOB,
    MODEL,
    RecordChange,
    Share,
    Transfer,
)
from idunno.coordinator.state_machine.state.shares import PREFIXES_SINCE
from idunno.wire.calls import Actor, Role

if TYPE_CHECKING:
    from idunno.coordinator.state_machine.machine import ClusterStateMachine
    from idunno.coordinator.state_machine.state.roster import Roster

Check = Callable[[Any, Actor, "ClusterStateMachine"], None]

_PUTS: Final = (c.BeginPut, c.PutSmall)


def check(command: c.Command, actor: Actor, machine: ClusterStateMachine) -> None:
    """Raises PermissionDenied unless `actor` may give this command now. The error names the role or
    the owner that may."""
    least, extra_check = RULES[type(command)]
    if not actor.may(least):
        raise PermissionDenied(
            f"{_command_name(command)} takes the role {least.value}; {_actor_name(actor)} is a {actor.role.value}"
        )
    if extra_check is not None:
        extra_check(command, actor, machine)


def check_proposal(command: c.Command, actor: Actor, machine: ClusterStateMachine) -> None:
    """What only the leader checks, before it proposes. A bad name must not enter the log, and files
    are private also while older nodes apply it."""
    if isinstance(command, _PUTS) and machine.namespace.find(command.name) is None:
        check_file_name(command.name, system=True)
    for name in files_read(command, machine):
        check_read(name, actor, machine)


def _check_reads(command: c.Deploy | c.SubmitJob, actor: Actor, machine: ClusterStateMachine) -> None:
    is_readable = may_read if machine.roster.machine_version >= PREFIXES_SINCE else was_readable
    for name in files_read(command, machine):
        if not is_readable(name, actor, machine):
            raise unreadable(name, actor, machine)


def present_actor(roster: Roster, owner: str) -> Actor:
    """The owner of a model or training, with the role that it has now."""
    user = roster.user(owner)
    if user is not None:
        return Actor(owner, Role(user.role) if user.fingerprint else Role.ANYONE)
    if roster.find(NodeId(owner)) is not None:
        return Actor(owner, Role.NODE)
    return Actor(owner, Role.ADMIN if owner.endswith("@local") else Role.ANYONE)


def owned_since(machine: ClusterStateMachine, actor: Actor) -> dict[str, float]:
    """The models whose callers a user may see, each with the Unix time of its oldest kept version.
    Earlier requests to that name may have been to a former owner's model. Empty for other
    roles."""
    if actor.role is not Role.USER:
        return {}
    models = (one.model for one in machine.registry.each() if owns(machine, actor, one.model))
    return {model: min(one.created_ms for one in machine.registry.versions(model)) / 1000 for model in models}


def _may_ignore_owner(actor: Actor) -> bool:
    return actor.may(Role.ADMIN)


def _check_owner(what: str, owner: str, actor: Actor, instead: str) -> None:
    if owner != actor.name and not _may_ignore_owner(actor):
        raise PermissionDenied(f"{what} belongs to {owner}; {instead}, or ask {owner} or an admin")


def _check_shared(kind: str, name: str, actor: Actor, machine: ClusterStateMachine, instead: str) -> None:
    """As `_check_owner`, but co-owners pass too. So does everyone if the name is free."""
    if (owner := owner_of(machine, kind, name)) and not machine.shares.allows(actor, kind, name, owner):
        _check_owner(name if kind == FILE else f"{kind} {name}", owner, actor, instead)


def _check_giver(command: Transfer | Share, actor: Actor, machine: ClusterStateMachine) -> None:
    """Co-owners cannot pass their rights on, but may give them up."""
    is_leaving = isinstance(command, Share) and command.remove and command.user == actor.name
    if command.owner != actor.name and not is_leaving and not _may_ignore_owner(actor):
        raise PermissionDenied(f"only {command.owner} and admins may transfer or share what {command.owner} owns")


def _check_genesis(command: c.Genesis, actor: Actor, machine: ClusterStateMachine) -> None:
    if machine.roster.cluster:
        raise Conflict(f"this log already belongs to cluster {machine.roster.cluster}")


def _check_same_node(command: c.UpdateNode, actor: Actor, machine: ClusterStateMachine) -> None:
    if actor.name != command.node:
        raise PermissionDenied(
            f"node {machine.roster.name(command.node)} may only be described by itself, not by {_actor_name(actor)}"
        )


def _check_key(command: c.AddKey, actor: Actor, machine: ClusterStateMachine) -> None:
    machine.roster.check_key_maker(command.key, actor)


def _check_revoker(command: c.RevokeToken, actor: Actor, machine: ClusterStateMachine) -> None:
    machine.roster.check_revoker(command.token, actor)


def _check_put(command: c.BeginPut | c.PutSmall, actor: Actor, machine: ClusterStateMachine) -> None:
    made = machine.namespace.made(command.put)
    if made is not None and made[0] == command.name:
        return  # a retry gets its response, and changes nothing
    _check_system_name(command.name, actor, machine)
    _check_file(command.name, actor, machine, "choose another name")


def _check_link(command: c.LinkFile, actor: Actor, machine: ClusterStateMachine) -> None:
    _check_system_name(command.name, actor, machine)
    _check_file(command.name, actor, machine, "choose another name")
    if not (is_private(command.name) and is_private(command.source)):
        raise PermissionDenied(f"only private files are reused: put the content of {command.name[:200]}")


def _check_end_put(command: c.CommitPut | c.AbortPut, actor: Actor, machine: ClusterStateMachine) -> None:
    open_put = machine.namespace.open_put(command.put)
    if open_put is None:
        return
    _check_owner(f"put {command.put}", open_put.owner, actor, "leave it alone")
    if isinstance(command, c.CommitPut):
        _check_file(open_put.name, actor, machine, "choose another name")


def _check_delete(command: c.DeleteFile, actor: Actor, machine: ClusterStateMachine) -> None:
    _check_system_name(command.name, actor, machine)
    _check_file(command.name, actor, machine, "it stays")


def _check_file(name: str, actor: Actor, machine: ClusterStateMachine, instead: str) -> None:
    """A description belongs to the owner of its model, whoever has written it last."""
    model = machine.registry.find(model_of(name) or "")
    if model is not None and machine.description(model.model) == name:
        _check_shared(MODEL, model.model, actor, machine, instead)
    elif not name.startswith(SYSTEM):
        _check_shared(FILE, name, actor, machine, instead)
    elif (current := machine.namespace.find(name)) is not None:
        _check_owner(name, current.owner, actor, instead)


def _check_restore(command: c.RestoreTrash, actor: Actor, machine: ClusterStateMachine) -> None:
    _check_shared(FILE, command.name, actor, machine, "get the old versions under another name")


def _check_purge(command: c.Purge, actor: Actor, machine: ClusterStateMachine) -> None:
    for number in command.entries:
        entry = machine.namespace.trash.entries.get(number)
        if entry is not None:
            _check_owner(f"{entry.name} in the trash", entry.owner, actor, "it stays there")


def _check_system_name(name: str, actor: Actor, machine: ClusterStateMachine) -> None:
    """Only nodes may write below .idunno/. The exceptions are the files that a client puts before
    it submits a job or deploys a model."""
    if not (name + "/").startswith(SYSTEM) or actor.role is Role.NODE:
        return
    job, model = input_of(name), model_of(name)
    is_copy = is_of_volume(name) and machine.roster.machine_version >= PRIVATE_SINCE
    if is_copy or (job is None and model is None):
        raise PermissionDenied(f"{name[:200]} is reserved for the system: choose a name outside {SYSTEM}")
    if job is not None and machine.ledger.find(job) is not None:
        raise Conflict(
            f"job {job} was submitted, so its input cannot be changed; when the job has finished, "
            f"`idunno forget {job}` removes both"
        )
    if model is not None:
        _check_shared(MODEL, model, actor, machine, "choose another name")
    if (volume := machine.volumes.find(model or "")) is not None and volume.needs_file(name):
        raise Conflict(f"{name} is being unpacked: see `idunno volume show {model}`")
    for kept in machine.registry.versions(model) if model is not None else ():
        if any(file.name == name for file in kept.files):
            raise Conflict(
                f"{name} is part of model {model}, version {kept.version}; undeploy that first: "
                f"`idunno undeploy {model}`"
            )


def _check_model(
    command: c.Deploy
    | c.Undeploy
    | c.Rollback
    | c.SetLoaded
    | c.SetStopped
    | c.SetBatchSize
    | c.Promote
    | c.Configure
    | c.SetRule
    | c.SetReference
    | SetConfig
    | volumes.CreateVolume
    | volumes.MoveVolume
    | volumes.RestoreVolume
    | volumes.ReplaceFiles
    | volumes.DeleteCopy
    | volumes.DeleteVolume,
    actor: Actor,
    machine: ClusterStateMachine,
) -> None:
    if owner_of(machine, MODEL, command.model):
        instead = "choose another name" if isinstance(command, c.Deploy) else "leave it as it is"
        _check_shared(MODEL, command.model, actor, machine, instead)
    elif isinstance(command, c.Deploy | SetConfig):
        _check_new_name(command.model, creator(machine, command, actor), machine)
    if isinstance(command, c.Deploy):
        _check_reads(command, actor, machine)
    _check_no_servers(command.model, actor, machine)
    if isinstance(command, c.Deploy) and command.runtime == UPSTREAM and machine.roster.machine_version >= 6:
        _check_addresses(command, actor, machine)
    if isinstance(command, c.Deploy) and command.needs.gpu:
        check_gpu(command.files, actor, machine)
    if isinstance(command, c.Configure | SetConfig):
        _check_replica_counts(command, actor, machine)
    if isinstance(command, c.Deploy) and machine.roster.machine_version >= PRIVATE_SINCE:
        _check_private_files(command, actor, machine)


def _check_replica_counts(command: c.Configure | SetConfig, actor: Actor, machine: ClusterStateMachine) -> None:
    """Each further replica reserves GPUs."""
    if actor.may(Role.ADMIN):
        return
    for record in (one for one in machine.versions_in_use(command.model) if one.needs.gpus):
        if isinstance(command, SetConfig):
            is_changed = any(command.given.counts) or any(key.endswith("workers") for key in command.unset)
        else:
            is_changed = own_counts(record) != (command.workers_wanted, command.workers_min, command.workers_max)
        if is_changed:
            raise PermissionDenied(f"the replicas of {command.model} reserve GPUs: ask an admin to change their number")


def _check_private_files(command: c.Deploy, actor: Actor, machine: ClusterStateMachine) -> None:
    """A node trusts an image as it trusts the deployer, who must therefore have stored it."""
    for file in command.files:
        if not is_private(file.name):
            continue
        uploader = machine.namespace.version(file.name, file.version).owner
        if uploader != actor.name or not file.name.startswith(private_directory(command.model)):
            raise PermissionDenied(f"{file.name} is private, and belongs to another deploy: deploy your own copy")


def check_gpu(files: Iterable[ModelFile], actor: Actor, machine: ClusterStateMachine) -> None:
    """A model on a GPU reaches the driver's kernel code, so none of it may come from a user."""
    if not actor.may(Role.ADMIN):
        raise PermissionDenied("only admins may deploy a version for a GPU: ask one, or deploy it with `--device cpu`")
    for file in files:
        owner = machine.namespace.version(file.name, file.version).owner
        if owner != actor.name and not present_actor(machine.roster, owner).may(Role.ADMIN):
            raise PermissionDenied(f"{file.name} would run on a GPU, but {owner} has stored it: deploy the model again")


def _check_addresses(command: c.Deploy, actor: Actor, machine: ClusterStateMachine) -> None:
    """The owner of a model's name could replace a file between an admin's put and deploy."""
    if not actor.may(Role.ADMIN):
        raise PermissionDenied("only admins may name the address of a server: ask an admin to deploy it")
    for file in command.files:
        if (owner := machine.namespace.version(file.name, file.version).owner) != actor.name:
            raise PermissionDenied(f"{file.name} names servers, but {owner} has stored it: deploy the model again")


def _check_no_servers(model: str, actor: Actor, machine: ClusterStateMachine) -> None:
    """A rollback, a promotion or a pin chooses among the kept versions, and so among addresses."""
    if not actor.may(Role.ADMIN) and any(one.is_upstream for one in machine.registry.versions(model)):
        raise PermissionDenied(f"a version of model {model} names servers, so only admins may change it: ask one")


def _check_application(
    command: c.SetApplication | c.RemoveApplication, actor: Actor, machine: ClusterStateMachine
) -> None:
    """An application gets the requests for a model of its name, so that model must be one's own. So
    must a version that it pins, because its owner could not undeploy it any more."""
    name = command.application.name if isinstance(command, c.SetApplication) else command.name
    if machine.applications.find(name) is not None:
        _check_shared(APPLICATION, name, actor, machine, "leave it as it is")
    else:
        _check_new_name(
            name, creator(machine, command, actor) if isinstance(command, c.SetApplication) else actor, machine
        )
    old = machine.applications.find(name) if machine.roster.machine_version >= 7 else None
    pinned = {(variant.model, variant.version) for variant in variants(old)}  # perhaps by another owner
    for variant in variants(command.application) if isinstance(command, c.SetApplication) else ():
        if variant.version and (variant.model, variant.version) not in pinned:
            _check_shared(MODEL, variant.model, actor, machine, "name it without a version")
        if variant.version:
            _check_no_servers(variant.model, actor, machine)


def _check_new_name(name: str, actor: Actor, machine: ClusterStateMachine) -> None:
    """Whatever gets the requests for this name so far must be one's own. Other aliases are checked
    outside apply (alias_owners.py)."""
    for one in (name, ENDPOINT + name, name.removeprefix(ENDPOINT)):
        for kind in (APPLICATION, MODEL):
            if owner := owner_of(machine, kind, one):
                _check_owner(f"{kind} {one}", owner, actor, "choose another name")
    endpoint = machine.applications.find(ENDPOINT + name)
    if endpoint is not None and endpoint.owner != actor.name:  # an admin would not notice whose model responds
        raise Conflict(
            f"an endpoint of {endpoint.owner} gets Hydro-serving's requests for {name}: choose another name, or "
            f"`idunno app rm {endpoint.name}`"
        )


def _check_submit(command: c.SubmitJob, actor: Actor, machine: ClusterStateMachine) -> None:
    _check_reads(command, actor, machine)
    _check_own_input(command, actor, machine)


def _check_own_input(
    command: c.SubmitJob | c.SubmitRequest | dataset_commands.SubmitDataset, actor: Actor, machine: ClusterStateMachine
) -> None:
    given = machine.namespace.find(input_name(command.job))
    # Forgetting a job removes its files. So they must not belong to another user that put them for
    # a job with the same id.
    if given is not None:
        _check_owner(f"the input of job {command.job}", given.owner, actor, "a new job needs a new id")


def _check_job(
    command: c.CancelJob | c.ForgetJob | retention_commands.RetainJob, actor: Actor, machine: ClusterStateMachine
) -> None:
    job = machine.ledger.find(command.job)
    if machine.roster.machine_version >= PREFIXES_SINCE:
        _check_shared(JOB, command.job, actor, machine, "leave it alone")
    elif job is not None:
        _check_owner(f"job {command.job}", job.client, actor, "leave it alone")


RULES: Final[dict[type[Any], tuple[Role, Check | None]]] = {
    c.Genesis: (Role.NODE, _check_genesis),
    c.AddNode: (Role.NODE, None),
    c.UpdateNode: (Role.NODE, _check_same_node),
    c.SetPresence: (Role.NODE, None),
    c.RemoveNode: (Role.ADMIN, None),
    c.PauseNode: (Role.ADMIN, None),
    c.RenewClusterKey: (Role.NODE, None),
    c.RaiseVersion: (Role.ADMIN, None),
    c.SetTimeBack: (Role.ADMIN, None),
    c.TakeDigest: (Role.NODE, None),
    c.ConfirmDigest: (Role.NODE, None),
    c.AddUser: (Role.NODE, None),
    c.RevokeUser: (Role.ADMIN, None),
    c.GrantPorts: (Role.ADMIN, None),
    c.AddToken: (Role.ADMIN, None),
    c.RevokeToken: (Role.USER, _check_revoker),
    c.AddKey: (Role.USER, _check_key),
    c.BeginPut: (Role.USER, _check_put),
    c.CommitPut: (Role.USER, _check_end_put),
    c.AbortPut: (Role.USER, _check_end_put),
    c.PutSmall: (Role.USER, _check_put),
    c.LinkFile: (Role.USER, _check_link),
    c.DeleteFile: (Role.USER, _check_delete),
    c.Deploy: (Role.USER, _check_model),
    c.Undeploy: (Role.USER, _check_model),
    c.Rollback: (Role.USER, _check_model),
    c.SetLoaded: (Role.USER, _check_model),
    c.SetStopped: (Role.USER, _check_model),
    c.Assign: (Role.NODE, None),
    c.Unassign: (Role.NODE, None),
    c.Reserve: (Role.NODE, None),
    c.ReportWorker: (Role.NODE, None),
    c.CountQueries: (Role.NODE, None),
    c.SetBatchSize: (Role.USER, _check_model),
    c.Promote: (Role.USER, _check_model),
    c.SetRule: (Role.USER, _check_model),
    c.JudgeRollout: (Role.NODE, None),
    c.SetReference: (Role.USER, _check_model),
    SetConfig: (Role.USER, _check_model),
    volumes.KeepFiles: (Role.NODE, None),
    volumes.OpenVolume: (Role.NODE, None),
    volumes.RecordCopy: (Role.NODE, None),
    volumes.ReportVolume: (Role.NODE, None),
    volumes.AnswerMove: (Role.NODE, None),
    volumes.ReleaseVolume: (Role.NODE, None),
    volumes.AddSecondary: (Role.NODE, None),
    volumes.DropSecondary: (Role.NODE, None),
    volumes.YieldVolume: (Role.NODE, None),
    volumes.PromoteSecondary: (Role.NODE, None),
    volumes.ReportSecondary: (Role.NODE, None),
    volumes.CreateVolume: (Role.USER, _check_model),
    volumes.MoveVolume: (Role.USER, _check_model),
    volumes.RestoreVolume: (Role.USER, _check_model),
    volumes.ReplaceFiles: (Role.USER, _check_model),
    volumes.EndReplacement: (Role.NODE, None),
    volumes.DeleteCopy: (Role.USER, _check_model),
    volumes.DeleteVolume: (Role.USER, _check_model),
    c.Configure: (Role.USER, _check_model),
    c.SetApplication: (Role.USER, _check_application),
    c.RemoveApplication: (Role.USER, _check_application),
    c.SubmitJob: (Role.USER, _check_submit),
    c.SubmitRequest: (Role.USER, _check_own_input),
    c.PlanJob: (Role.NODE, None),
    c.CutJob: (Role.NODE, None),
    c.CompleteTask: (Role.NODE, None),
    c.FailAttempt: (Role.NODE, None),
    dataset_commands.SubmitDataset: (Role.USER, _check_own_input),
    dataset_commands.PlanDataset: (Role.NODE, None),
    dataset_commands.CompleteSplit: (Role.NODE, None),
    dataset_commands.CommitDataset: (Role.NODE, None),
    c.CancelJob: (Role.USER, _check_job),
    c.ForgetJob: (Role.USER, _check_job),
    retention_commands.RetainJobs: (Role.ADMIN, None),
    retention_commands.RetainJob: (Role.USER, _check_job),
    c.ExpireJob: (Role.NODE, None),
    c.SetRetention: (Role.USER, None),
    c.Expire: (Role.NODE, None),
    c.RestoreTrash: (Role.USER, _check_restore),
    c.Purge: (Role.USER, _check_purge),
    c.RemoveOrphan: (Role.NODE, None),
    Transfer: (Role.USER, _check_giver),
    Share: (Role.USER, _check_giver),
    RecordChange: (Role.USER, None),
    SetSecret: (Role.USER, None),
    RemoveSecret: (Role.USER, None),
    SetTarget: (Role.ADMIN, None),
    SetOutbox: (Role.NODE, None),
    TryDomain: (Role.ADMIN, None),
    SetDomain: (Role.ADMIN, None),
    SetOrders: (Role.NODE, None),
    key_commands.NoteKeyUse: (Role.NODE, None),
}
"""The minimum role for each command, and its additional check."""


def _command_name(command: c.Command) -> str:
    return str(type(command).__struct_config__.tag).replace("-", " ")


def _actor_name(actor: Actor) -> str:
    return actor.name or "the sender"
