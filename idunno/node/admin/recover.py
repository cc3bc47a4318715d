# `idunno recover`: a cluster that lost its quorum continues as a new
# cluster, with the data that its surviving nodes have.
#
# Rule 1: the inspection writes nothing. The user sees what would be lost, and has to agree, before
#         anything is done (docs/guides/operations.md).
# Rule 2: if any node still responds as a member of this cluster, the cluster is not lost, and
#         nothing is done.
# Rule 3: the directories are locked from the inspection to the last rename.
from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import msgspec

from idunno.base.errors import Conflict, Incompatible, InvalidArgument
from idunno.base.ids import BlockId, NodeId
from idunno.base.os_errors import is_dir
from idunno.base.times import iso_time
from idunno.consensus.core.quorum import majority
from idunno.coordinator.api import HELLO, Hello, HelloResponse, Succession
from idunno.coordinator.owners import left_out_access, reserved_owners
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.records import COPIES_WANTED, NodeRecord, VersionRecord
from idunno.coordinator.state_machine.schema.volumes import VolumeRecord
from idunno.node.admin import identity_switch, new_cluster
from idunno.node.admin.new_cluster import Founder
from idunno.node.admin.survivors import Survivor, newest, read_survivor, share_smalls, small_missing, small_wanted
from idunno.node.directory.config import parse_address
from idunno.node.directory.identity import DirectoryLock, load_secrets
from idunno.node.members.recovered_cluster import is_verified, load_succession, signed
from idunno.sandbox.volumes.layout import VOLUMES
from idunno.wire.certificates import client_context, fingerprint
from idunno.wire.fan_out import ask_all
from idunno.wire.rpc import connect_tcp

ROWS_SHOWN_MAX: Final = 1_000
CALL_S: Final = 2.0
"""The time that a member has to respond. A live one takes milliseconds."""
CALLS_AT_ONCE: Final = 32


class LostVersion(msgspec.Struct, frozen=True):
    name: str
    version: int
    missing: int  # the number of missing blocks
    blocks: int


class SurvivorRow(msgspec.Struct, frozen=True):
    directory: str
    node: NodeId
    name: str
    term: int
    index: int
    blocks: int
    dropped: int  # entries that were never acknowledged, in a log that others have overtaken
    problem: str


class Entry(msgspec.Struct, frozen=True):
    index: int
    term: int
    time: str
    age_s: int


class Report(msgspec.Struct, frozen=True):
    """What a recovery would find, and what would be lost."""

    cluster: str
    survivors: list[SurvivorRow]
    last: Entry
    gone: list[str]  # names of the nodes that would not be in the new cluster
    logs_not_seen: list[str]
    acknowledged: str  # all-there | there-unless-cut-off | may-be-missing
    why: str
    files: int
    versions_lost: int
    lost: list[LostVersion]  # the first ROWS_TOLD_MAX
    blocks_unnamed: int  # nothing refers to them: deleted, never finished, or their entries are missing
    users: list[str]  # who must log in again, or needs a new key
    owners: list[str] = []  # the names that own something, and are not revoked
    volumes_gone: list[str] = []  # the models whose volumes are on no survivor


@dataclass(slots=True)
class Survey:
    report: Report
    survivors: list[Survivor]
    machine: ClusterStateMachine
    smalls: dict[BlockId, bytes]
    term: int  # the highest that any survivor knows

    def founders(self) -> list[Founder]:
        founders = []
        for survivor in self.survivors:
            old = self.machine.roster.node(survivor.identity.node)
            record = msgspec.structs.replace(old, address=survivor.address, boot=survivor.boot)
            founders.append(Founder(survivor.directory, record, survivor.identity.cluster))
        return founders


@contextmanager
def locked(directories: Sequence[Path]) -> Iterator[None]:
    """Lock these directories, so that no node can run in them. Raises Conflict, InvalidArgument."""
    if len({directory.resolve() for directory in directories}) != len(directories):
        raise InvalidArgument("a directory is given twice: specify each one once")
    with ExitStack() as stack:
        for directory in directories:
            if not is_dir(directory):
                raise InvalidArgument(f"{directory} is not a directory: specify those of the surviving nodes")
            lock = DirectoryLock(directory)
            lock.take()
            stack.callback(lock.release)
        yield


def recover(
    directories: Sequence[Path],
    agree: Callable[[Report], bool],
    *,
    again: bool = False,
    step: identity_switch.Step = identity_switch.quiet,
) -> dict[str, Any]:
    """Make a new cluster of the nodes in these directories, if `agree` accepts the report.

    Do not call this in an event loop. Returns {recovered, cluster, nodes, voters, token, aside,
    report, unfinished}. Raises Conflict, InvalidArgument, Corrupt.
    """
    with locked(directories):
        begun = new_cluster.unfinished(directories, again=again)
        if begun is not None:
            new_cluster.carry_out(begun.directories, step)
            return {"recovered": True, **finished(begun)}
        survey = asyncio.run(examine(directories))
        asyncio.run(check_gone(survey))
        if not agree(survey.report):
            return {"recovered": False, "report": msgspec.to_builtins(survey.report)}
        return _carry_out(survey, step)


def finished(begun: new_cluster.Unfinished) -> dict[str, Any]:
    plan = begun.plan
    return {
        "cluster": plan.cluster,
        "nodes": [party.name for party in plan.parties],
        "aside": plan.aside,
        "finished": plan.what,
        "unfinished": begun.elsewhere,
    }


# -- inspecting ------------------------------------------------------------------------------------


async def examine(directories: Sequence[Path]) -> Survey:
    survivors = [await read_survivor(directory) for directory in directories]
    clusters = {survivor.identity.cluster: survivor for survivor in survivors}
    if len(clusters) > 1:
        shown = ", ".join(f"{found.directory} belongs to {cluster[:8]}" for cluster, found in clusters.items())
        raise InvalidArgument(f"these are nodes of {len(clusters)} clusters: {shown}; specify the nodes of one cluster")
    by_node: dict[NodeId, Survivor] = {}
    for survivor in survivors:
        other = by_node.setdefault(survivor.identity.node, survivor)
        if other is not survivor:
            raise Conflict(
                f"{other.directory} and {survivor.directory} belong to the same node: specify the newer one only"
            )
    best, machine, smalls = await newest(survivors)
    if machine.roster.cluster != best.identity.cluster:
        raise Conflict(
            f"{best.directory} belongs to cluster {best.identity.cluster[:8]}, but its log to "
            f"{machine.roster.cluster[:8]}"
        )
    for survivor in survivors:
        if machine.roster.find(survivor.identity.node) is None:
            raise Conflict(
                f"{survivor.name} ({survivor.directory}) is not in the roster as of entry {machine.index}: leave it out, and "
                "`idunno join --adopt` it afterwards"
            )
    report = await _report(survivors, best, machine, smalls)
    return Survey(report, survivors, machine, smalls, max(survivor.term for survivor in survivors))


async def _report(
    survivors: Sequence[Survivor], best: Survivor, machine: ClusterStateMachine, smalls: dict[BlockId, bytes]
) -> Report:
    seen = {survivor.identity.node for survivor in survivors if survivor.use_log and not survivor.is_old}
    given = {survivor.identity.node for survivor in survivors}
    roster = machine.roster.nodes()
    held = {block for survivor in survivors for block in survivor.blocks}
    wanted = small_wanted(machine)
    lost_smalls = await small_missing(
        [found.directory for found in survivors], (block for block in wanted if block not in smalls)
    )
    lost = list(lost_versions(machine, held, lost_smalls))
    age_s = max(0, new_cluster.now_ms() - machine.now_ms) // 1000
    acknowledged, why = judge(roster, seen, best, survivors)
    return Report(
        cluster=machine.roster.cluster,
        survivors=[
            SurvivorRow(
                str(found.directory),
                found.identity.node,
                found.name,
                *found.position,
                len(found.blocks),
                _dropped(found, best),
                found.problem,
            )
            for found in survivors
        ],
        last=Entry(int(machine.index), best.position[0], iso_time(machine.now_ms), age_s),
        gone=[node.name for node in roster if node.node not in given],
        logs_not_seen=[node.name for node in roster if node.node not in seen],
        acknowledged=acknowledged,
        why=why,
        files=machine.namespace.files,
        versions_lost=len(lost),
        lost=lost[:ROWS_SHOWN_MAX],
        blocks_unnamed=sum(block not in machine.references for block in held),
        users=[user.name for user in machine.roster.users() if user.fingerprint],
        owners=[user.name for user in reserved_owners(machine)],
        volumes_gone=[one.model for one in machine.volumes.records() if await _is_gone(one, survivors)],
    )


async def _is_gone(volume: VolumeRecord, survivors: Sequence[Survivor]) -> bool:
    """A secondary takes over only if its node was stopped in order."""
    from idunno.worker.secondaries.folders import SecondaryFolder  # few clusters need them
    from idunno.worker.volumes.folders import Epoch

    directories = {found.identity.node: found.directory for found in survivors}
    if not volume.is_written or volume.holder in directories:
        return False
    if volume.secondary is None or volume.secondary not in directories:
        return True
    folder = SecondaryFolder(directories[volume.secondary] / VOLUMES, Epoch(volume.model, volume.id, volume.epoch))
    return not await folder.is_sealed(volume.pairing)


def judge(
    roster: Sequence[NodeRecord], seen: set[NodeId], best: Survivor, survivors: Sequence[Survivor]
) -> tuple[str, str]:
    """Whether an acknowledged entry may be missing from all of these logs, and why."""
    voters = [node.node for node in roster if node.voter]
    unseen_voters = sum(node not in seen for node in voters)
    unseen = sum(node.node not in seen for node in roster)
    present = sum(node.presence == "present" for node in roster)
    copies = max(1, min(COPIES_WANTED, present))
    if unseen_voters < majority(len(voters)):
        return (
            "all-there",
            f"{len(voters) - unseen_voters} of {len(voters)} voters' logs are here: a majority holds every entry",
        )
    newer = max(survivor.term for survivor in survivors)
    about = f"{unseen} logs were not seen, and an acknowledged entry is on {copies} nodes"
    if newer > best.position[0]:
        about += f"; a later term has begun ({newer}, the last entry is of {best.position[0]})"
    if unseen >= copies:
        return "may-be-missing", f"{about}: the last entries may be only on lost nodes"
    return (
        "there-unless-cut-off",
        f"{about}: at least one copy of each entry is here, unless the survivors were cut off "
        "from the others before these were lost",
    )


def _dropped(found: Survivor, best: Survivor) -> int:
    """The number of entries in this log that the newest log does not have."""
    last = int(found.terms.last)
    agreed = min(last, int(best.terms.last))
    while agreed > 0:
        mine, theirs = found.terms.term(agreed), best.terms.term(agreed)
        if mine is None or theirs is None or mine == theirs:
            break  # a snapshot holds only committed entries
        agreed -= 1
    return last - agreed if found is not best else 0


def lost_versions(machine: ClusterStateMachine, held: set[BlockId], lost_smalls: set[BlockId]) -> Iterator[LostVersion]:
    def missing(record: VersionRecord) -> int:
        if record.small:
            return sum(block.block in lost_smalls for block in record.blocks)
        return sum(block.block not in held for block in record.blocks)

    for name, record in machine.namespace.each():
        count = missing(record)
        if count:
            yield LostVersion(name, record.version, count, len(record.blocks))


async def check_gone(survey: Survey) -> None:
    """Ask every node of the roster whether it runs. Raises Conflict if one does.

    The nodes of the given directories are asked too, because a directory may be a copy of one whose
    node runs.
    """
    given = {survivor.identity.node for survivor in survey.survivors}
    others = {record.node: record for record in survey.machine.roster.nodes()}
    context = client_context(None, None, None)

    async def ask(node: NodeId) -> HelloResponse:
        async with await connect_tcp(*parse_address(others[node].address), context, timeout_s=CALL_S) as connection:
            return await connection.call(HELLO, Hello(), timeout_s=CALL_S)

    cluster = survey.report.cluster
    ca_pem = load_secrets(survey.survivors[0].directory).ca_pem
    running, errors = await ask_all(others, ask, at_once=CALLS_AT_ONCE)
    for node_id, error in errors.items():
        if isinstance(error, Incompatible):  # any other error means that the node is gone, as expected
            node = others[node_id]
            raise Conflict(
                f"a node of another release is running at {node.address}, the address of {node.name}, so this "
                "cluster may still be alive: stop that node, and specify its directory as well"
            )
    for node_id, response in running.items():
        node = others[node_id]
        if response.cluster == cluster and node.node in given:
            raise Conflict(
                f"{node.name} is running at {node.address}, so its directory that was given here "
                "is a copy: stop it, and copy it again"
            )
        if response.cluster == cluster:
            raise Conflict(
                f"{node.name} at {node.address} is running as a node of this cluster: start the others too, or, if too many are "
                "lost, stop it and specify its directory as well"
            )
        if any(found.cluster == cluster and is_verified(found, ca_pem) for found in response.succeeds):
            raise Conflict(
                f"this cluster was already recovered as {response.cluster[:8]}, and {node.name} at "
                f"{node.address} is part of that; "
                f"`idunno join {node.address} --adopt --token TOKEN --dir DIR` brings these nodes "
                "in"
            )


# -- recovering ------------------------------------------------------------------------------------


def _carry_out(survey: Survey, step: identity_switch.Step) -> dict[str, Any]:
    machine, report = survey.machine, survey.report
    founders = survey.founders()
    directories, left_out = [survivor.directory for survivor in survey.survivors], left_out_access(machine)
    wanted = small_wanted(machine)
    new = new_cluster.create_identity("recover", founders, machine, None, keep_jobs=True)
    new.past = _past(survey, new)
    step("share small contents")
    asyncio.run(share_smalls(directories, wanted, survey.smalls))
    plans = new_cluster.prepare(founders, new, machine, survey.term + 1, step)
    new_cluster.carry_out(directories, step)
    return {
        "recovered": True,
        "cluster": new.cluster,
        "nodes": [node.name for node in new.nodes],
        "voters": [node.name for node in new.nodes if node.voter],
        "token": new.token,
        "aside": plans[0].aside,
        "unfinished": [],
        **left_out,
        "names_reserved": [user.name for user in machine.roster.users()],
        "machine_version": machine.roster.machine_version,
        "report": msgspec.to_builtins(report),
    }


def _past(survey: Survey, new: new_cluster.NewCluster) -> tuple[Succession, ...]:
    """The signed records of all recoveries so far, for nodes of the old clusters."""
    before = {found for survivor in survey.survivors for found in load_succession(survivor.directory)}
    held = [load_secrets(survivor.directory) for survivor in survey.survivors]
    ca_key_pem = next((secrets.ca_key_pem for secrets in held if secrets.ca_key_pem is not None), None)
    latest = Succession(
        survey.report.cluster,
        new.cluster,
        fingerprint(new.authority.ca_pem),
        survey.report.last.index,
        survey.report.last.term,
        new.at_ms,
    )
    return (*sorted(before, key=lambda found: found.at_ms), signed(latest, ca_key_pem))
