# The leader proposes which versions expire, and which entries leave the trash.
#
# Rule 1: commands name explicit versions and entries, so a leader that is deposed in the middle has
#         proposed nothing wrong.
# Rule 2: state machine time stands still while there are no commands, so the stamp of the next one
#         decides what is due. Ages do not grow while the cluster is off, nor when a clock is set
#         (leaps.py).
# Rule 3: a file that was put for a job or a model is removed a day later if neither holds it.
#         Nothing else would ever free it. The same holds for the signature of a model's version
#         that is gone, and for packages that no kept version needs.
# Rule 4: a finished job is removed when its time is over, whether or not its results were fetched.
#         That takes several commands, because a job may have a million files.
# Rule 5: a look is bounded: so many proposals, and so many names in one turn of the loop. The next
#         look goes on after the file where it ended, so that a user who writes fast does not keep
#         it from other users' files.
from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterable
from functools import cache, partial
from itertools import takewhile
from typing import Any, Final

from idunno.base import tasks
from idunno.base.errors import IdunnoError
from idunno.base.ids import NodeId
from idunno.coordinator.ports import Coordination
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.commands import Command, DeleteFile, Expire, ExpireJob, Purge, RemoveOrphan
from idunno.coordinator.state_machine.schema.names import (
    JOBS,
    MODELS,
    SYSTEM,
    behind,
    job_directory,
    job_of,
    tracking_name,
)
from idunno.coordinator.state_machine.state.ledger import FINISHED, JOBS_MAX
from idunno.coordinator.state_machine.state.trash import TrashEntry, expired
from idunno.models.signature import SIGNATURES
from idunno.sdfs.core.batch_records import record_beside
from idunno.sdfs.core.config import SdfsConfig
from idunno.sdfs.core.environment_names import ENVIRONMENTS, WHEEL_LISTS, environment_folder
from idunno.sdfs.core.training_names import record_of
from idunno.wire.calls import Actor, Role

log = logging.getLogger("idunno.sdfs")

PROPOSALS_MAX: Final = 1_000
"""In one look. They take about a second of the log's time."""
VERSIONS_MAX: Final = 1_000
"""In one command."""
NAMES_SLICE: Final = 200
PROPOSE_S: Final = 10.0
ORPHAN_MS: Final = 86_400_000
"""The put of an input or a model is followed by its submit or deploy within moments, never a
day."""
FILES_MAX: Final = 500
"""Of a job, in one command: 5 ms on every node."""
TRACKED_VERSIONS: Final = 1_000
JOBS_S: Final = 3_600.0
"""Between looks for orphans. Each look passes every job: 100,000 take 2 s of CPU
time, in slices."""


class Expiry:
    def __init__(self, me: NodeId, coordinator: Coordination, *, config: SdfsConfig) -> None:
        self._actor, self._coordinator, self._config = Actor(me, Role.NODE), coordinator, config
        self._ended_at = ""  # the file at which the last look reached its limit
        self._jobs_from_s = 0.0  # when orphans are looked for again
        self._wake = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def start(self, leads: Callable[[], bool]) -> None:
        self._task = tasks.begin(self._run(leads), "expiry")

    async def stop(self) -> None:
        await tasks.end(self._task)
        self._task = None

    def wake(self) -> None:
        """A rule has changed: look now."""
        self._wake.set()

    async def _run(self, leads: Callable[[], bool]) -> None:
        while True:
            try:
                async with asyncio.timeout(self._config.retain_s):
                    await self._wake.wait()
            except TimeoutError:
                pass
            self._wake.clear()
            if not leads():
                continue
            try:
                await self.look()
            except IdunnoError as error:  # the next look, or another leader, goes on
                log.warning("versions could not be expired", extra={"code": error.code, "error": str(error)})

    async def look(self) -> None:
        """Propose what is due. Raises IdunnoError."""
        machine = await self._coordinator.read(PROPOSE_S)
        left = PROPOSALS_MAX
        while left > 0 and (entries := _due(machine, self._since(machine, self._config.trash_ms))):
            await self._propose(Purge(entries))
            log.info("trash purged", extra={"entries": len(entries)})
            left -= 1
        if left > 0:
            begin, self._ended_at = self._ended_at, ""
            left -= await self._look_at_files(machine, begin, "", left)
            if begin:
                left -= await self._look_at_files(machine, "", begin, left)
            left -= await self._look_at_jobs(machine, left)
        if left <= 0:  # there may be more
            self._wake.set()

    async def _look_at_files(self, machine: ClusterStateMachine, after: str, last: str, limit: int) -> int:
        """Expire versions by the rules in the files after `after`, up to `last` ("" all). Returns
        the number of proposals."""
        proposed = 0
        for prefix in machine.namespace.retention.roots():
            more = limit > 0
            while more:
                # A snapshot may take the namespace's place while others have their turn.
                names, more = machine.namespace.names(prefix, after, NAMES_SLICE)
                for name in names:
                    if last and name > last:
                        return proposed
                    proposed += await self._expire(machine, name, limit - proposed)
                    if proposed == limit:
                        self._ended_at = name
                        return proposed
                after = names[-1] if names else after
                await asyncio.sleep(0)
        return proposed

    async def _expire(self, machine: ClusterStateMachine, name: str, limit: int) -> int:
        """Expire the versions of one file that are due. Returns the number of proposals."""
        for proposed in range(limit):
            namespace = machine.namespace
            versions = namespace.history(name)
            rule = namespace.retention.rule_for(name, versions[-1].owner) if len(versions) > 1 else None
            if rule is None or name.startswith(SYSTEM):
                return proposed
            gone = expired(versions, rule, self._since(machine, rule.age_ms), VERSIONS_MAX)
            if gone:
                await self._propose(Expire(name, gone))
                log.info("versions expired", extra={"file": name, "versions": len(gone)})
            if len(gone) < VERSIONS_MAX:
                return proposed + bool(gone)
        return limit

    async def _look_at_jobs(self, machine: ClusterStateMachine, limit: int) -> int:
        """Remove old jobs, and files that no job or model holds. Returns the number of
        proposals."""
        now_s, proposed = asyncio.get_running_loop().time(), 0
        if limit <= 0:
            return 0
        async for job, until_ms in _old_jobs(machine, cache(partial(self._since, machine))):
            log.info("removing a job that is too old", extra={"job": job})
            more = True
            while more:
                if proposed == limit:
                    return proposed  # the rest of its files are orphans now
                done, _ = await self._propose(ExpireJob(job, FILES_MAX, until_ms))
                more = done.changed
                proposed += 1
        if now_s < self._jobs_from_s:
            return proposed
        before_ms = self._since(machine, ORPHAN_MS)
        for orphans in (
            _orphans(machine, lambda age_ms: self._since(machine, age_ms)),
            _signatures(machine, before_ms),
            _environments(machine, before_ms),
        ):
            async for orphan in orphans:
                if proposed == limit:
                    return proposed
                await self._propose(orphan)
                log.info("removed a file that belongs to no job or model", extra={"file": orphan.name})
                proposed += 1
        self._jobs_from_s = now_s + JOBS_S
        return proposed

    def _since(self, machine: ClusterStateMachine, age_ms: int) -> int:
        """The state machine time of `age_ms` ago: whatever happened before it is older than
        that."""
        return machine.since(age_ms, max(machine.now_ms, self._coordinator.now_ms()))

    async def _propose(self, command: Command) -> tuple[Any, int]:
        return await self._coordinator.propose(command, actor=self._actor, timeout_s=PROPOSE_S)


async def _old_jobs(machine: ClusterStateMachine, since: Callable[[int], int]) -> AsyncIterator[tuple[str, int]]:
    """The jobs whose time is over, and when each of them ended."""
    for at, job in enumerate(machine.ledger.newest(JOBS_MAX)):
        record = machine.ledger.find(job)
        is_bounded = record is not None and record.state in FINISHED and record.kept_ms
        if record is not None and is_bounded and record.finished_ms <= since(record.kept_ms):
            yield job, record.finished_ms
        if at % NAMES_SLICE == 0:
            await asyncio.sleep(0)


async def _orphans(machine: ClusterStateMachine, since: Callable[[int], int]) -> AsyncIterator[RemoveOrphan]:
    """Files that were put for a job or a model a day ago, and that neither holds. Those of the
    OpenAI API have a lifetime of their own."""
    for prefix in (JOBS, MODELS):
        after, looks = "", 0
        while names := machine.namespace.names(prefix, after, 1)[0]:
            name, current = names[0], machine.namespace.find(names[0])
            job = job_of(name)
            # An existing job holds everything below its name, up to a million outputs, so go on
            # after them.
            after = behind(job_directory(job)) if job is not None and not machine.is_orphan(name) else name
            if (record := record_beside(machine.namespace, name)) is not None:
                is_old = record.written_ms <= since(record.kept_ms)
            else:
                is_old = current is not None and current.created_ms <= since(ORPHAN_MS)
            is_of_training = machine.namespace.find(record_of(name)) is not None
            if current is not None and is_old and machine.is_orphan(name) and not is_of_training:
                yield RemoveOrphan(name, current.version)
            looks += 1
            if looks % NAMES_SLICE == 0:
                await asyncio.sleep(0)


async def _signatures(machine: ClusterStateMachine, before_ms: int) -> AsyncIterator[DeleteFile]:
    """The signatures that were written up to `before_ms` for versions of models that are gone. A
    tracked model keeps some, because late labels need the classes that they declare."""
    after, more = "", True
    while more:
        names, more = machine.namespace.names(SIGNATURES, after, NAMES_SLICE)
        for name in names:
            model, _, version = name.removeprefix(SIGNATURES).removesuffix(".json").rpartition("/")
            current = machine.namespace.find(name)
            kept = [record.version for record in machine.registry.versions(model)]
            gone = version not in map(str, kept)
            if gone and kept and version.isdecimal() and machine.namespace.find(tracking_name(model)) is not None:
                gone = int(version) < max(kept) - TRACKED_VERSIONS
            if gone and current is not None and current.created_ms <= before_ms:
                yield DeleteFile(name)
        after = names[-1] if names else after
        await asyncio.sleep(0)


async def _environments(machine: ClusterStateMachine, before_ms: int) -> AsyncIterator[DeleteFile]:
    """The files of environments that were written up to `before_ms`, and that no version needs."""
    after, more = "", bool(machine.namespace.names(ENVIRONMENTS, "", 1)[0])
    needed: set[str] = set()
    for at, record in enumerate(list(machine.registry.all_versions()) if more else ()):
        needed.add(environment_folder(record.files))
        if at % NAMES_SLICE == 0:
            await asyncio.sleep(0)
    while more:
        names, more = machine.namespace.names(ENVIRONMENTS, after, NAMES_SLICE)
        for name in names:
            folder = ENVIRONMENTS + name.removeprefix(ENVIRONMENTS).partition("/")[0] + "/"
            # The list is written last and removed first, so it never names a wheel that is gone.
            current = machine.namespace.find(folder + WHEEL_LISTS) or machine.namespace.find(name)
            if folder not in needed and current is not None and current.created_ms <= before_ms:
                yield DeleteFile(name)
        after = names[-1] if names else after
        await asyncio.sleep(0)


def _due(machine: ClusterStateMachine, before_ms: int) -> tuple[int, ...]:
    """The oldest entries that were thrown away up to `before_ms`, for one command."""
    return for_one_command(takewhile(lambda entry: entry.at_ms <= before_ms, machine.namespace.trash.entries.values()))


def for_one_command(entries: Iterable[TrashEntry]) -> tuple[int, ...]:
    """The numbers of the first entries, with at most VERSIONS_MAX versions together, but at least
    one entry."""
    found: list[int] = []
    versions = 0
    for entry in entries:
        versions += len(entry.versions)
        if found and versions > VERSIONS_MAX:
            break
        found.append(entry.entry)
    return tuple(found)
