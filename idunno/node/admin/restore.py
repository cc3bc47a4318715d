# `idunno restore`: a backup's metadata becomes the first state of a
# cluster that is empty and stopped.
#
# Rule 1: the whole file is read and checked before a byte is written anywhere.
# Rule 2: the target is a new directory, or all directories of a cluster that is empty. Anything
#         else is a Conflict, which names what is there. The directories are switched as in a
#         recovery: all or none, and a restore that was interrupted by a crash is finished by the
#         next run.
# Rule 3: the new cluster has an identity of its own, even when the backup's users may use it.
# Rule 4: a backup's blocks are on the disks before the switch begins, so a cluster that can start
#         is restored completely.
from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Any

import msgspec

from idunno.base.errors import Conflict, Corrupt, DecodeError, IdunnoError, InvalidArgument
from idunno.base.ids import BlockId, check_file_name, check_label
from idunno.base.os_errors import exists, is_dir
from idunno.base.times import iso_time
from idunno.coordinator import backup_file as b
from idunno.coordinator.backup_contents import NAMED_MAX, contents_of, users_of
from idunno.coordinator.owners import left_out_access
from idunno.coordinator.refounding import what_is_there
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.state import snapshot as snapshots
from idunno.features.secrets.core.sealing import KEY_FILE
from idunno.node.admin import identity_switch, new_cluster
from idunno.node.admin.init_and_join import new_record
from idunno.node.admin.new_cluster import Founder
from idunno.node.admin.recover import ROWS_SHOWN_MAX, examine, finished, locked, lost_versions
from idunno.node.admin.restore_blocks import BlockSource, fill
from idunno.node.admin.survivors import add_smalls, blocks_of, small_missing, small_wanted
from idunno.node.directory.config import NodeConfig, load_config
from idunno.node.directory.identity import FOLDERS, IDENTITY_FILE, UP_FILE
from idunno.node.system.disk import replace_file
from idunno.sdfs.core.block_id import check_block_id


@dataclass(slots=True)
class Backup:
    """The content of a backup file that was read to its end."""

    head: b.Head
    machine: ClusterStateMachine
    authority: b.Keys | None
    smalls: set[BlockId] = field(default_factory=set)


def read_backup(path: Path, passphrase: str | None, what: str = "") -> Backup:
    """Read and check a whole backup. Messages call it `what`, or by its path.

    Raises Corrupt, Incompatible, Unauthenticated (a wrong passphrase), InvalidArgument (the backup
    has no keys), OSError.
    """
    what = what or str(path)
    head, authority, smalls = None, None, set[BlockId]()
    reader = snapshots.Reader()
    try:
        with open(path, "rb") as file:
            for kind, payload in b.records(file.read, what):
                if kind == b.HEAD:
                    head = b.decode_head(payload, what)
                    if passphrase is not None and not head.keys:
                        raise InvalidArgument(f"{what} has no keys: restore it without --with-keys")
                elif kind == b.MACHINE:
                    reader.feed(payload)
                elif kind == b.SMALL:
                    smalls.update(small.block for small in b.decode_smalls(payload, what))
                elif passphrase is not None and head is not None:
                    authority = b.open_keys(payload, passphrase, head, what)
        machine = ClusterStateMachine.restored(reader)
        _check_names(machine)
    except (DecodeError, LookupError, ValueError) as error:
        if isinstance(error, IdunnoError) and not isinstance(error, DecodeError):
            raise
        raise Corrupt(f"{what} has invalid metadata: {error}") from None
    if head is None or machine.roster.cluster != head.cluster or machine.index != head.index:
        raise Corrupt(f"{what} has metadata that does not match its header")
    if passphrase is not None and authority is None:
        raise Corrupt(f"{what} should have keys, but has none")
    return Backup(head, machine, authority, smalls)


def _check_names(machine: ClusterStateMachine) -> None:
    """Check all names, because some of them become paths. Raises DecodeError.

    Normally the commands check them, but a backup did not come through commands.
    """
    names = {name for name, _ in machine.namespace.each()}
    names |= {entry.name for entry in machine.namespace.trash.entries.values()}
    try:
        for name in names:
            check_file_name(name, system=True)
        for block in (*machine.references, *small_wanted(machine)):
            check_block_id(block)
        for model in machine.registry.models():
            check_label("model", model.model)
        for job in machine.ledger.jobs():
            check_label("job", job.job)
        for user in machine.roster.users():
            check_label("user", user.name)
    except InvalidArgument as error:
        raise DecodeError(str(error)) from None


def smalls_in(file: IO[bytes], what: str) -> Iterator[list[tuple[BlockId, bytes]]]:
    """The small contents in a backup, one record at a time."""
    for kind, payload in b.records(file.read, what):
        if kind == b.SMALL:
            yield [(small.block, small.content) for small in b.decode_smalls(payload, what)]


def restore(
    path: Path,
    directories: Sequence[Path],
    *,
    new: NodeConfig | None = None,
    passphrase: str | None = None,
    blocks: BlockSource | None = None,
    step: identity_switch.Step = identity_switch.quiet,
) -> dict[str, Any]:
    """Restore the backup at `path` into the directories of stopped nodes.

    They must be all nodes of their cluster. With `new`, one directory is given, and becomes the
    first node of a new cluster. `blocks`: of a backup with file contents. Do not call this in an
    event loop.

    Returns {restored, cluster, nodes, token, from, files, versions_lost, lost, jobs_cancelled,
    users, names_reserved, logins_missing, keys_missing, has_users, machine_version, aside, domain,
    certificate_missing}, and with `blocks` also {backup, block_bytes, blocks_lost}.
    Raises Conflict, and what read_backup and `fill` raise.
    """
    if new is not None:
        (directory,) = directories
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    else:
        _check_given(directories)
    with locked(directories):
        begun = new_cluster.unfinished(directories, again=False)
        if begun is not None:
            new_cluster.carry_out(begun.directories, step)
            return {"restored": True, **finished(begun)}
        backup = read_backup(path, passphrase, blocks.backup if blocks is not None else "")
        founders, term = _founders(directories, new)
        filled = _fill(path, founders, blocks) if blocks is not None else {}
        return _carry_out(path, backup, founders, term, step) | filled


def _fill(path: Path, founders: list[Founder], source: BlockSource) -> dict[str, Any]:
    """Raises Corrupt if blocks are missing or corrupt, unless that is allowed."""
    sizes = contents_of(path).blocks
    nodes = {founder.directory: founder.config or load_config(founder.directory) for founder in founders}
    faults = asyncio.run(fill(nodes, sizes, source))
    if faults and not source.allow_missing:
        named = ", ".join(f"{source.url_of(block)} is {faults[block]}" for block in sorted(faults)[:NAMED_MAX])
        raise Corrupt(
            f"the backup lacks {len(faults):,} of its {len(sizes):,} blocks, which {users_of(path, faults)} "
            f"need: {named}; name another backup, or give --allow-missing to restore the rest"
        )
    lost = [{"block": source.url_of(block), "fault": faults[block]} for block in sorted(faults)[:ROWS_SHOWN_MAX]]
    size = sum(size for block, size in sizes.items() if block not in faults)
    return {"backup": source.backup, "block_bytes": size, "blocks_lost": lost}


def _check_given(directories: Sequence[Path]) -> None:
    """Raises InvalidArgument if one of these is not a node's directory, and suggests what to
    use."""
    for directory in directories:
        if not is_dir(directory):
            raise InvalidArgument(
                f"{directory} is not a directory: specify the directories of a stopped cluster, or "
                "make a new node there with --listen HOST:PORT"
            )
        if exists(directory / UP_FILE):
            nodes = " ".join(
                f"--dir {directory / name}" for name in sorted(path.name for path in directory.glob("n[0-9]*"))
            )
            raise InvalidArgument(f"{directory} contains several nodes: specify the directory of each, {nodes}")


def _founders(directories: Sequence[Path], new: NodeConfig | None) -> tuple[list[Founder], int]:
    """The future first nodes, and the highest term that they know."""
    if new is not None:
        (directory,) = directories
        _check_fresh(directory)
        for name in FOLDERS:
            (directory / name).mkdir(mode=0o700, exist_ok=True)
        return [Founder(directory, new_record(new), config=new)], 0
    survey = asyncio.run(examine(directories))
    machine = survey.machine
    if missing := survey.report.gone:
        raise Conflict(
            f"{', '.join(missing)} of this cluster {'is' if len(missing) == 1 else 'are'} "
            "missing: restore needs all directories of the cluster, or a new one "
            "(`--dir DIR --listen HOST:PORT`)"
        )
    there = what_is_there(machine)
    if there:
        raise Conflict(
            f"cluster {machine.roster.cluster[:8]} is not empty: it has {there}; restore into a "
            "new one (`--dir DIR --listen HOST:PORT`)"
        )
    return survey.founders(), survey.term


def _check_fresh(directory: Path) -> None:
    """Raises Conflict if the directory belongs to a node.

    It may hold old blocks, and what an interrupted restore left.
    """
    if exists(directory / IDENTITY_FILE):
        raise Conflict(
            f"{directory} is a node's directory already: restore into it without --listen, or choose another"
        )


def _carry_out(
    path: Path, backup: Backup, founders: list[Founder], term: int, step: identity_switch.Step
) -> dict[str, Any]:
    machine, head = backup.machine, backup.head
    directories = [founder.directory for founder in founders]
    held = {block for directory in directories for block, _ in blocks_of(directory)}
    has_users = bool(machine.roster.users())
    left_out = (
        left_out_access(machine)
        if backup.authority is None
        else {"logins_missing": [], "keys_missing": [], "ci_missing": []}
    )
    new = new_cluster.create_identity("restore", founders, machine, backup.authority, keep_jobs=False)
    wanted = small_wanted(machine)  # without the inputs of the jobs that were just cancelled
    lacking = asyncio.run(small_missing(directories, (block for block in wanted if block not in backup.smalls)))
    lost = list(lost_versions(machine, held, lacking))
    step("add small contents")
    for directory in directories:
        with open(path, "rb") as file:
            asyncio.run(add_smalls(directory, smalls_in(file, str(path))))
        if new.authority.secrets_key:  # an empty cluster has no use for its own
            replace_file(str(directory / KEY_FILE), new.authority.secrets_key)
    plans = new_cluster.prepare(founders, new, machine, term + 1, step)
    new_cluster.carry_out(directories, step)
    domain = machine.domain.active
    return {
        "restored": True,
        "cluster": new.cluster,
        "nodes": [node.name for node in new.nodes],
        "token": new.token,
        "from": {
            "cluster": head.cluster,
            "index": head.index,
            "time": iso_time(head.at_ms),
            "release": head.software,
        },
        "files": machine.namespace.files,
        "versions_lost": len(lost),
        "lost": msgspec.to_builtins(lost[:ROWS_SHOWN_MAX]),
        "jobs_cancelled": new.jobs_cancelled,
        "users": [user.name for user in backup.authority.users] if backup.authority is not None else [],
        "names_reserved": [user.name for user in machine.roster.users()] if backup.authority is None else [],
        **left_out,
        "has_users": has_users,
        "machine_version": machine.roster.machine_version,
        "aside": plans[0].aside,
        "domain": domain.name if domain else "",
        "certificate_missing": domain is not None and domain.source == "files" and backup.authority is None,
        "unfinished": [],
    }
