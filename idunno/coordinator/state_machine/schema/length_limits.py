# Limits for texts that a command leaves in the state machine, if no other part limits them.
#
# Rule 1: Every text that the state machine keeps has a limit, either in the part that keeps it or
#         here. A text of unlimited length could make a snapshot too large to read, and a node that
#         cannot read its snapshot does not start.
# Rule 2: The leader checks before it proposes, and apply checks again.
from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.base.ids import check_file_name, check_label
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema import dataset_commands, team_commands
from idunno.coordinator.state_machine.schema.configs import SetConfig
from idunno.coordinator.state_machine.schema.domains import SetDomain, SetOrders, TryDomain
from idunno.coordinator.state_machine.schema.names import check_request
from idunno.coordinator.state_machine.schema.secret_commands import RemoveSecret, SetSecret, SetTarget
from idunno.coordinator.state_machine.schema.volumes import KeepFiles
from idunno.models.hosted import variables
from idunno.models.hosted.access import checked_ports
from idunno.models.hosted.needs import StatedNeeds, checked_labels
from idunno.models.hosted.replication import REPLICATIONS

CERTIFICATE_BYTES_MAX: Final = 16 * 1024
DEVICES_BYTES_MAX: Final = 64 * 1024
CONTAINERS_BYTES_MAX: Final = 8 * 1024
JOB_BYTES_MAX: Final = 32 * 1024
REPLAY_BYTES_MAX: Final = 4 * 1024
VERSION_BYTES_MAX: Final = 256
NAME_BYTES_MAX: Final = 128
SOURCE_BYTES_MAX: Final = 2 * 1024
DOMAIN_BYTES_MAX: Final = 288 * 1024
HISTORY_BYTES_MAX: Final = 288 * 1024
ORDER_BYTES_MAX: Final = 192 * 1024
RULE_BYTES_MAX: Final = 1024
EVIDENCE_BYTES_MAX: Final = 32 * 1024
REFERENCE_BYTES_MAX: Final = 256 * 1024
SEALED_BYTES_MAX: Final = variables.BYTES_MAX + 2 * 1024
CONFIG_BYTES_MAX: Final = 384 * 1024
CONFIG_KEYS_MAX: Final = 500
FOLDER_BYTES_MAX: Final = 255
KEY_BYTES_MAX: Final = 64  # a SHA-256 has 32 bytes


def check_lengths(command: c.Command, request: str) -> None:
    """Raises InvalidArgument for an overlong string that the state machine would keep forever."""
    if request:
        check_request("request", request)
    check = _CHECKS.get(type(command))
    if check is not None:
        check(command)


def _deploy(command: c.Deploy) -> None:
    for file in command.files:
        # The same check as in the workers, which store the file under this path.
        check_file_name(file.path)
    _rule(command)
    checked_ports(command.access.ports)
    if command.replication not in REPLICATIONS:
        raise InvalidArgument(f"the replication {command.replication[:40]!r} is not known: upgrade the cluster")
    needs = command.needs
    StatedNeeds.of(needs.labels, needs.device, needs.container, needs.gpus, needs.gpu_memory)
    _check_size("the source of a model", len(command.source), SOURCE_BYTES_MAX)
    _check_size("the alias of a model", len(command.fingerprint + command.followed), SOURCE_BYTES_MAX)
    _check_size("an encrypted .env file", len(command.sealed_env), SEALED_BYTES_MAX)
    if len(variables.checked_variables(dict.fromkeys(names := command.access.secret_names, ""))) < len(names):
        raise InvalidArgument("a version names a secret twice: give each name once")
    if bool(command.sealed_env) != bool(command.access.env_file):
        raise InvalidArgument("an .env file needs both its names and its encrypted values")


def _secret(command: SetSecret | RemoveSecret) -> None:
    variables.check_name(command.name)
    if isinstance(command, SetSecret):
        _check_size("an encrypted secret", len(command.sealed), SEALED_BYTES_MAX)


def _config(command: SetConfig) -> None:
    check_label("model", command.model)
    as_released = msgspec.to_builtins(command, builtin_types=(bytes,))  # see ConfigTable.capture
    _check_size("a change of settings", len(msgspec.msgpack.encode(as_released)), CONFIG_BYTES_MAX)
    if (
        len(command.unset) + len(command.sealed) + len(command.given.env) > CONFIG_KEYS_MAX
        or len(command.cedes) > 2 * CONFIG_KEYS_MAX
    ):
        raise InvalidArgument(f"a change of settings may name {CONFIG_KEYS_MAX} keys: name fewer")
    if sorted(command.sealed) != sorted(command.given.secrets):
        raise InvalidArgument("each secret needs both its name and its encrypted value")


def _check_size(what: str, size: int, most: int) -> None:
    if size > most:
        raise InvalidArgument(f"{what} has {size} bytes: at most {most}")


def _domain(command: TryDomain | SetDomain) -> None:
    _check_size("a domain with its certificates", len(msgspec.msgpack.encode(command)), DOMAIN_BYTES_MAX)


def _orders(command: SetOrders) -> None:
    _check_size("the history of orders", history := len(command.orders.history), HISTORY_BYTES_MAX)
    _check_size("a step of an order", len(msgspec.msgpack.encode(command)) - history, ORDER_BYTES_MAX)


def _rule(command: c.Deploy | c.SetRule) -> None:
    _check_size("the rule of a canary", len(command.rule), RULE_BYTES_MAX)


def _judgement(command: c.JudgeRollout) -> None:
    _check_size("the evidence on a canary", len(command.evidence) + len(command.report), EVIDENCE_BYTES_MAX)


def _reference(command: c.SetReference) -> None:
    _check_size("the profile of a reference table", len(command.reference), REFERENCE_BYTES_MAX)


def _job(command: c.SubmitJob | c.SubmitRequest | c.PlanJob) -> None:
    size = len(command.plan if isinstance(command, c.PlanJob) else command.options)
    if size > JOB_BYTES_MAX:
        raise InvalidArgument(f"the options or the plan of a job have {size} bytes: at most {JOB_BYTES_MAX}")


def _dataset(command: dataset_commands.SubmitDataset) -> None:
    size = len(command.spec) + len(command.output) + len(command.schedule)
    _check_size("the description of a dataset job", size, JOB_BYTES_MAX)


def _dataset_plan(command: dataset_commands.PlanDataset) -> None:
    _check_size("the plan of a dataset job", len(command.plan) + len(command.report), JOB_BYTES_MAX)


def _split(command: dataset_commands.CompleteSplit) -> None:
    check_request("node", command.node)
    _check_size("the version of a part", len(command.receipt.version), VERSION_BYTES_MAX)
    texts = (*command.receipt.notes, *command.notes, *(note.text for note in command.notes.values()))
    _check_size("the notes of a split", sum(map(len, texts)), JOB_BYTES_MAX)


def _dataset_commit(command: dataset_commands.CommitDataset) -> None:
    _check_size("the report of a dataset job", len(command.report), JOB_BYTES_MAX)


def _ownership(command: team_commands.Transfer | team_commands.Share) -> None:
    if len(command.objects) > team_commands.OBJECTS_MAX:
        raise InvalidArgument(f"a command names {len(command.objects)} objects: at most {team_commands.OBJECTS_MAX}")
    for user in (command.owner, command.to if isinstance(command, team_commands.Transfer) else command.user):
        _check_size("a user name", len(user), NAME_BYTES_MAX)


def _grant(command: c.GrantPorts) -> None:
    _check_size("a user name", len(command.user), NAME_BYTES_MAX)
    checked_ports(command.ports)


def _change(command: team_commands.RecordChange) -> None:
    _check_size("the action and owner of a change", len(command.action) + len(command.owner), 2 * NAME_BYTES_MAX)


def _report(command: c.ReportWorker) -> None:
    _check_size("the result of a replay", len(command.replay), REPLAY_BYTES_MAX)


def _node(command: c.BeginPut | c.CompleteTask | c.FailAttempt) -> None:
    if command.node is not None:
        check_request("node", command.node)


def _resources(command: c.UpdateNode) -> None:
    checked_labels(command.resources.labels)
    containers = msgspec.json.encode(command.resources.containers)
    _check_size("a node's report on containers", len(containers), CONTAINERS_BYTES_MAX)
    _check_size("the list of a node's devices", len(msgspec.json.encode(command.resources.devices)), DEVICES_BYTES_MAX)


def _keep_files(command: KeepFiles) -> None:
    for name in (command.process, command.home or command.process):
        if name in ("", ".", "..") or "/" in name or len(name.encode()) > FOLDER_BYTES_MAX:
            raise InvalidArgument(f"{name[:80]!r} is no name of a process's folder: give it without its path")


def _newcomer(command: c.AddNode | c.AddUser | c.AddKey) -> None:
    record = command.node if isinstance(command, c.AddNode) else command.user
    if len(record.key) > KEY_BYTES_MAX or len(record.certificate) > CERTIFICATE_BYTES_MAX:
        raise InvalidArgument(
            f"{record.name[:80]} comes with a key's fingerprint of {len(record.key)} bytes and a certificate of "
            f"{len(record.certificate)}: at most {KEY_BYTES_MAX} and {CERTIFICATE_BYTES_MAX}"
        )


_CHECKS: Final[dict[type[Any], Callable[[Any], None]]] = {
    c.AddKey: _newcomer,
    c.AddNode: _newcomer,
    c.AddUser: _newcomer,
    c.BeginPut: _node,
    c.CompleteTask: _node,
    c.Deploy: _deploy,
    c.FailAttempt: _node,
    c.GrantPorts: _grant,
    c.JudgeRollout: _judgement,
    c.PlanJob: _job,
    c.ReportWorker: _report,
    c.SetReference: _reference,
    c.SetRule: _rule,
    c.SubmitJob: _job,
    c.SubmitRequest: _job,
    c.UpdateNode: _resources,
    dataset_commands.SubmitDataset: _dataset,
    dataset_commands.PlanDataset: _dataset_plan,
    dataset_commands.CompleteSplit: _split,
    dataset_commands.CommitDataset: _dataset_commit,
    team_commands.Transfer: _ownership,
    team_commands.Share: _ownership,
    team_commands.RecordChange: _change,
    SetConfig: _config,
    KeepFiles: _keep_files,
    TryDomain: _domain,
    SetDomain: _domain,
    SetOrders: _orders,
    SetSecret: _secret,
    RemoveSecret: _secret,
    SetTarget: lambda command: _check_size("a target", len(command.name) + len(command.sealed), SEALED_BYTES_MAX),
}
