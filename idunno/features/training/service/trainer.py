# Claims trainings for this worker, one at a time, and runs each to completion.
#
# Rule 1: a worker claims a training by changing its record (records.py). Workers try in the order
#         of turns.py, a moment apart, so that they rarely collide.
# Rule 2: a script that fails ends the training. If its worker fails, another one restarts it,
#         up to ATTEMPTS_MAX times in all. A model that is stored is not trained again.
# Rule 3: the model is deployed on behalf of the training's owner, with the rights that the owner
#         has then. A conversion ends with its stored files instead.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from idunno.base import tasks
from idunno.base.errors import Conflict, IdunnoError, InvalidArgument, ModelFailed, NotFound, PermissionDenied
from idunno.base.ids import NodeId
from idunno.base.text import one_line
from idunno.coordinator.state_machine.permissions import present_actor
from idunno.features.training.service import turns
from idunno.features.training.service.attempt import Attempts
from idunno.features.training.service.output import OutputBuffer
from idunno.features.training.service.records import Records, Training
from idunno.models.hosted.web import WEB
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.calls import DEPLOY, GET_MODEL, DeployModel, GetModel, ModelInfo, unanswered_replay
from idunno.wire.calls import Actor
from idunno.worker.hosting.model_code import LacksPython

log = logging.getLogger("idunno.worker")

ATTEMPTS_MAX: Final = 5
TURN_S: Final = 0.2
TURNS_MAX: Final = 10
CHECK_S: Final = 5.0
"""The poll interval while a training is unfinished, because pauses and grace periods expire without
an event."""
CALL_S: Final = 60.0
POLL_S: Final = 10.0
FINAL: Final = (ModelFailed, InvalidArgument, PermissionDenied, NotFound)
"""The errors that no other attempt would fix."""


class Trainer:
    """Claims trainings, and runs them. `prefix`: of the ids that it claims. `eligible`: the worker
    nodes. `takes`: whether this node runs the code of that owner."""

    def __init__(
        self,
        node: NodeContext,
        records: Records,
        attempts: Attempts,
        *,
        prefix: str,
        eligible: Callable[[], Sequence[NodeId]],
        takes: Callable[[str], bool],
    ) -> None:
        self._node, self._here = node, node.peers.to(node.id)
        self._records, self._attempts, self._eligible, self._takes = records, attempts, eligible, takes
        self._prefix = prefix
        self._changed = asyncio.Event()
        self._tasks = tasks.Tasks()
        self._work: asyncio.Task[None] | None = None
        self._mine: Training | None = None
        self._output = OutputBuffer(0)
        self._left_ms: dict[str, int] = {}  # by training: since when this worker leaves it to free ones

    def start(self) -> None:
        self._tasks.begin(self._watch(), "trainings")

    async def stop(self) -> None:
        await self._tasks.end()

    def wake(self) -> None:
        """A record or the roster has changed."""
        self._changed.set()

    def output(self, training: str) -> OutputBuffer | None:
        """Of the training that this worker has, or had last."""
        return self._output if self._mine is not None and self._mine.training == training else None

    async def _watch(self) -> None:
        while True:
            self._changed.clear()
            try:
                is_quiet = await self._check()
            except IdunnoError as error:
                log.info("trainings could not be checked", extra={"error": str(error)})
                is_quiet = False
            await tasks.is_set_within(self._changed, None if is_quiet else CHECK_S)

    async def _check(self) -> bool:
        """Returns whether all trainings have ended."""
        unfinished = [one for one in await self._records.all(self._prefix) if not one.has_ended]
        if self._work is not None and self._mine is not None and not self._work.done():
            now = await self._records.read(self._mine.training)
            if now.state == "cancelled" or now.attempt != self._mine.attempt:
                await tasks.end(self._work)
                if now.state == "cancelled":
                    await self._records.keep_printed(now.training, self._output.whole())
                self.wake()
        elif unfinished:
            await self._node.cluster.read(CALL_S)
            await self._take_one()
        return not unfinished

    async def _take_one(self) -> None:
        roster, now_ms = self._node.machine.roster, self._node.now_ms()
        trainings = [self._as_it_is(one) for one in await self._records.all(self._prefix) if not one.has_ended]
        left_ms, self._left_ms = self._left_ms, {}
        for one in trainings:
            if turns.worker_of(one, roster, now_ms) is not None or turns.awaits_start(one, self._node.machine.registry):
                continue
            free = turns.free_workers(one, trainings, self._eligible(), roster, now_ms)
            if self._node.id not in free or not self._takes(one.owner):
                continue
            if turns.leaves_to_others(self._node.id, one, free):
                self._left_ms[one.training] = left_ms.get(one.training, now_ms)
                if now_ms < self._left_ms[one.training] + turns.GRACE_MS:
                    continue
            if await tasks.is_set_within(self._changed, min(free.index(self._node.id), TURNS_MAX) * TURN_S):
                return
            with suppress(Conflict):  # another worker was faster, or it was cancelled
                await self._take(one, now_ms)
            return

    def _as_it_is(self, training: Training) -> Training:
        """This worker runs nothing now, whatever a record claims."""
        return msgspec.structs.replace(training, state="waiting") if training.node == self._node.id else training

    async def _take(self, training: Training, now_ms: int) -> None:
        if training.attempt >= ATTEMPTS_MAX + len(training.lacks_python):
            why = training.reason or "its worker was lost"
            await self._records.end(
                training, "failed", now_ms, reason=f"it was started {ATTEMPTS_MAX} times; last error: {why}"
            )
            return
        state, attempt = "deploying" if training.made else "running", training.attempt + 1
        self._mine = await self._records.change(
            training, state=state, node=self._node.id, boot=self._node.boot, attempt=attempt, reason=""
        )
        self._output = OutputBuffer(attempt)
        self._work = self._tasks.begin(self._run(self._mine), f"training {training.training}")
        self._work.add_done_callback(self._work_ended)

    def _work_ended(self, work: asyncio.Task[None]) -> None:
        self._output.wake()
        self.wake()

    async def _run(self, training: Training) -> None:
        fields = {"training": training.training, "model": training.model, "attempt": training.attempt}
        log.info("training began", extra=fields)
        version, failure = 0, None
        try:
            try:
                if training.is_conversion:
                    made = await self._attempts.convert(training, self._output)
                    training = msgspec.structs.replace(training, made=made)
                else:
                    if not training.made:
                        kind, made = await self._attempts.train(training, self._output)
                        training = await self._records.change(training, state="deploying", kind=kind, made=made)
                    self._output.say(f"deploying {training.model}")
                    version = await self._deploy(training)
            except IdunnoError as error:
                failure = error
            why = one_line(str(failure or ""), characters_max=1000)
            await self._records.keep_printed(training.training, self._output.whole())
            if isinstance(failure, LacksPython) and self._node.id not in training.lacks_python:
                tried = [*training.lacks_python, self._node.id]
                await self._records.change(training, state="waiting", reason=why, lacks_python=tried)
            elif failure is None or isinstance(failure, FINAL):
                state = "success" if failure is None else "failed"
                await self._records.end(training, state, self._node.now_ms(), reason=why, model_version=version)
            else:
                await self._records.change(training, state="waiting", reason=why)
            log.info("training ended", extra={**fields, "version": version, "code": failure.code if failure else ""})
        except IdunnoError as error:  # it was cancelled or taken over, or it will be taken again
            log.info("end of a training not written", extra={**fields, "error": str(error)})

    async def _deploy(self, training: Training) -> int:
        """Returns the version once it is serving. It inherits the previous version's settings."""
        machine, settings = self._node.machine, await self._records.settings(training)
        if (needed := settings.machine_version) > machine.roster.machine_version:
            raise ModelFailed(f"its model.toml needs state machine version {needed}: run `idunno upgrade`")
        request = DeployModel(
            training.model,
            training.kind,
            training.made,
            request=training.training,
            keep_owner=training.keep_owner,
            must_answer=not training.yes,
            accepts_conflicts=training.yes,
            needs=settings.needs,
            knows_fetched=True,
        )
        if (old := machine.registry.find(training.model)) is not None:
            if old.runtime == WEB:
                raise ModelFailed(f"{training.model} is a web app, which a training never replaces: use another name")
            request = msgspec.structs.replace(
                request,
                workers=old.workers_wanted,
                batch_size=old.batch_size,
                weight=old.weight / 1000,
                workers_min=old.workers_min,
                workers_max=old.workers_max,
            )
        owner = Actor(training.owner, present_actor(machine.roster, training.owner).role, training.http_key)

        async def here(timeout_s: float) -> ModelInfo:
            return await self._here.call(DEPLOY, request, timeout_s=timeout_s, actor=owner)

        info = await self._node.cluster.ask_leader(DEPLOY, request, here, timeout_s=CALL_S, actor=owner, again=True)
        version = info.version
        while info.version == version and info.state not in ("deployed", "failed") and not info.stopped:
            info = await self._here.call(GET_MODEL, GetModel(training.model, POLL_S, info), timeout_s=CALL_S)
        if info.version == version and info.state == "failed":
            error = ModelFailed(f"its model is stored as version {version}, which failed: {info.reason}")
            raise ModelFailed(f"{error}; with --yes it does") if unanswered_replay(info) else error
        return version
