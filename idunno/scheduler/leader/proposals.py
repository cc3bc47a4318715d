# The scheduler's own commands on their way into the log.
#
# Rule 1: Only one proposal about the same thing is in flight at a time.
# Rule 2: One that fails is logged and not repeated here: the next tick decides again.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Hashable, KeysView
from typing import Any

from idunno.base.errors import IdunnoError
from idunno.base.ids import NodeId
from idunno.base.tasks import abandon
from idunno.coordinator.ports import Cluster
from idunno.coordinator.state_machine.schema.commands import Assign, Command, Reserve, SetPresence, Unassign
from idunno.scheduler.core.common.decisions import Decisions
from idunno.wire.calls import Actor, Role

log = logging.getLogger("idunno.scheduler")

type Subject = tuple[Hashable, ...]


class Proposals:
    def __init__(self, cluster: Cluster, me: NodeId, decisions: Decisions, *, timeout_s: float) -> None:
        self._cluster, self._decisions, self._timeout_s = cluster, decisions, timeout_s
        self._actor = Actor(me, Role.NODE)
        self._tasks: dict[Subject, asyncio.Task[bool]] = {}
        self._stopped = False

    @property
    def in_flight(self) -> KeysView[Subject]:
        return self._tasks.keys()

    def begin(
        self, subject: Subject, work: Coroutine[Any, Any, bool], on_done: Callable[[bool], None] = lambda changed: None
    ) -> None:
        """Run `work` unless one with this subject is in flight. `on_done` gets whether it changed
        anything."""
        if subject in self._tasks or self._stopped:
            work.close()
            return

        def finish(task: asyncio.Task[bool]) -> None:
            del self._tasks[subject]
            if task.cancelled():
                return
            error = task.exception()
            if isinstance(error, IdunnoError):
                fields = {"what": str(subject), "error": str(error), "code": error.code}
                log.warning("scheduler's command failed", extra=fields)
            elif error is not None:
                fields = {"what": str(subject)}
                log.error("scheduler's command failed with an internal error", extra=fields, exc_info=error)
            on_done(error is None and task.result())

        self._tasks[subject] = asyncio.create_task(work)
        self._tasks[subject].add_done_callback(finish)

    async def write(self, command: Command) -> Any:
        """Returns the command's result."""
        result, _ = await self._cluster.propose(command, actor=self._actor, timeout_s=self._timeout_s)
        return result

    async def write_decision(self, command: SetPresence | Assign | Unassign) -> bool:
        """Record the command's reason for `explain`, and write it. Returns whether it changed
        anything."""
        about = [command.node] if isinstance(command, SetPresence) else [command.model, command.node]
        what = type(command).__struct_config__.tag
        state = f" {command.presence}" if isinstance(command, SetPresence) else f" {command.model} v{command.version}"
        why = f"{what}{state} {self._cluster.machine.roster.name(command.node)}: {command.reason}"
        self._decisions.record(why, *about)
        log.info("scheduler decided", extra={"what": str(what), "node": command.node, "reason": why})
        return bool((await self.write(command)).changed)

    async def write_replicas(self, command: Reserve) -> bool:
        """As `write_decision`."""
        self._decisions.record(f"replicas of {command.model}: {command.reason}", command.model)
        log.info("scheduler decided", extra={"what": "reserve", "model": command.model, "reason": command.reason})
        return bool((await self.write(command)).changed)

    async def stop(self) -> None:
        self._stopped = True
        await abandon(*self._tasks.values())
