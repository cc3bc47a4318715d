# The training RPCs. Any node serves them from the file store, and fetches the output of a running
# training from its worker.
#
# Rule 1: users see and cancel their own, and those of the models that they own or co-own.
from __future__ import annotations

import asyncio
import hashlib
import math
import re
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from idunno.base.errors import Conflict, Exhausted, IdunnoError, InvalidArgument, NotFound, PermissionDenied
from idunno.base.ids import check_file_name, check_label
from idunno.base.times import iso_time
from idunno.coordinator.state_machine.reading import check_read, owns
from idunno.coordinator.state_machine.schema.team_commands import USER
from idunno.features.audit.service import record_change
from idunno.features.training.api import (
    CANCEL_TRAINING,
    CONVERSION,
    CONVERSION_S,
    CONVERT,
    FILES_MAX,
    GET_TRAINING,
    PREFIX,
    TRAIN,
    TRAININGS,
    CancelTraining,
    GetTraining,
    ListTrainings,
    Printed,
    Train,
    TrainingInfo,
    TrainingResponse,
    Trainings,
)
from idunno.features.training.service.output import OutputBuffer, rest_of
from idunno.features.training.service.records import OPEN_MAX, Records, Training
from idunno.features.training.service.turns import GRACE_MS, awaits_start, worker_of
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Actor, Call, Method, Role, left_s

PRINTED: Final = Method("training.printed", GetTraining, Printed, Role.NODE, provisional=True)
WAIT_S: Final = 2.0
"""How long to wait for more output."""
AGAIN_S: Final = 0.3
"""The same for one that has no worker at the moment."""
REASON_S: Final = 0.5
"""The timeout for a worker to report why its training is slow."""
NO_TEXT: Final = 1 << 62
"""An offset beyond all that a script prints."""
CONVERTERS: Final = 3
"""Raise this when a converter makes other files, so that earlier results are not used again."""
WAITS_FOR: Final = (
    "it waits for a machine that runs no other {}, with a worker that is not paused, and has a sandbox "
    "unless the owner is an admin"
)


class TrainingService:
    """Serves the RPCs on trainings. `output`: of a training that this node runs."""

    def __init__(self, node: NodeContext, records: Records, output: Callable[[str], OutputBuffer | None]) -> None:
        self._node, self._records, self._output = node, records, output
        node.server.register(TRAIN, partial(self._submit, PREFIX))
        node.server.register(CONVERT, partial(self._submit, CONVERSION))
        node.server.register(GET_TRAINING, self._get)
        node.server.register(TRAININGS, self._list)
        node.server.register(CANCEL_TRAINING, self._cancel)
        node.server.register(PRINTED, self._printed_here)

    async def _submit(self, prefix: str, call: Call[Train]) -> TrainingInfo:
        request, actor = call.request, call.actor
        _check(request, prefix)
        machine = await self._node.cluster.read(left_s(call))
        others = await self._records.all(prefix)
        if all(one.training != request.training for one in others):
            if sum(not one.has_ended for one in others) >= OPEN_MAX:
                raise Exhausted(f"{OPEN_MAX} {_noun(prefix)}s are unfinished, which is the limit: wait, or cancel one")
            model = machine.registry.find(request.model)
            if model is not None and not owns(machine, actor, model.model):
                raise PermissionDenied(f"model {model.model} belongs to {model.owner}; choose another name")
            machine.registry.check_not_stopped(request.model)
            for file in request.files:
                check_read(file.name, actor, machine)
                machine.namespace.version(file.name, file.version)
            if prefix != CONVERSION:  # which is part of a deploy
                await record_change(self._node.cluster, call, "model.train", request.model, request.training)
        new = Training(
            training=request.training,
            model=request.model,
            owner=actor.name,
            script=request.script,
            files=request.files,
            limit_s=request.limit_s,
            keep_owner=request.keep_owner,
            yes=request.yes,
            http_key=actor.key,
            submitted_ms=self._node.now_ms(),
        )
        try:
            if new.is_conversion:  # a worker runs one at a time, and at normal priority
                new = msgspec.structs.replace(new, limit_s=min(new.limit_s or CONVERSION_S, CONVERSION_S))
            if new.is_conversion and all(one.training != new.training for one in others):
                new = msgspec.structs.replace(new, digest=self._digest(new))
                if (earlier := next((one for one in others if self._has_result(one, new)), None)) is not None:
                    new = msgspec.structs.replace(new, made=earlier.made)
                    return self._info(await self._records.end(new, "success", new.submitted_ms))
            return self._info(await self._records.change(new))
        except Conflict:  # this is a retry
            return self._info(await self._read(request.training, actor))

    def _digest(self, one: Training) -> str:
        namespace = self._node.machine.namespace
        files = sorted(
            (file.path, [block.block for block in namespace.version(file.name, file.version).blocks])
            for file in one.files
        )
        return hashlib.sha256(msgspec.json.encode([CONVERTERS, one.owner, one.model, one.script, files])).hexdigest()

    def _has_result(self, earlier: Training, wanted: Training) -> bool:
        """Whether it has made the files of the conversion `wanted`, and they are still stored."""
        find = self._node.machine.namespace.find
        is_same = earlier.state == "success" and earlier.digest == wanted.digest
        return is_same and all(find(file.name) is not None for file in earlier.made)

    async def _get(self, call: Call[GetTraining]) -> TrainingResponse:
        request = call.request
        training = await self._read(request.training, call.actor)
        if request.offset < 0:
            return TrainingResponse(await self._present_info(training))
        if training.has_ended:
            printed = await self._records.printed(training.training)
            rest = rest_of(printed, request.attempt, request.offset)
            return TrainingResponse(self._info(training), rest, training.made)
        heard = await self._ask_worker(training, request, 2 * WAIT_S)
        if heard is None:  # the record will show what happened
            await asyncio.sleep(min(AGAIN_S, request.wait_s))
            heard = Printed(request.attempt, request.offset)
        return TrainingResponse(self._info(training, heard.reason), heard)

    async def _present_info(self, training: Training) -> TrainingInfo:
        heard = await self._ask_worker(training, GetTraining(training.training, training.attempt, NO_TEXT), REASON_S)
        return self._info(training, heard.reason if heard is not None else "")

    async def _ask_worker(self, training: Training, request: GetTraining, timeout_s: float) -> Printed | None:
        """None: it has no worker that responds."""
        worker = worker_of(training, self._node.machine.roster, self._node.now_ms())
        try:
            return (
                await self._node.peers.to(worker.node).call(PRINTED, request, timeout_s=timeout_s) if worker else None
            )
        except IdunnoError:
            return None

    async def _printed_here(self, call: Call[GetTraining]) -> Printed:
        request = call.request
        output = self._output(request.training)
        if output is None:
            raise NotFound(f"training {request.training} does not run here")
        return await output.after(request.attempt, request.offset, min(WAIT_S, request.wait_s))

    async def _list(self, call: Call[ListTrainings]) -> Trainings:
        await self._node.cluster.read(left_s(call))
        seen = [one for one in await self._records.all(PREFIX) if self._may_see(call.actor, one)]
        wanted = [one for one in seen if one.owner == call.actor.name or not call.request.own]
        return Trainings(list(await asyncio.gather(*map(self._present_info, wanted))))

    async def _cancel(self, call: Call[CancelTraining]) -> TrainingInfo:
        training = await self._read(call.request.training, call.actor)
        while not training.has_ended:
            if training.made:
                raise Conflict(f"the model is trained, and is being deployed: `idunno rollback {training.model}`")
            await record_change(
                self._node.cluster, call, "training.cancel", training.training, training.model, training.owner
            )
            try:
                why = f"{call.actor.name} has cancelled it"
                training = await self._records.end(training, "cancelled", self._node.now_ms(), reason=why)
            except Conflict:  # a worker has changed it meanwhile
                training = await self._records.read(training.training)
        return self._info(training)

    async def _read(self, training: str, actor: Actor) -> Training:
        found = await self._records.read(_check_id(training))
        if not self._may_see(actor, found):
            raise PermissionDenied(f"training {training} belongs to {found.owner}; see your own: `idunno trainings`")
        return found

    def _may_see(self, actor: Actor, one: Training) -> bool:
        machine = self._node.machine
        if actor.role is not Role.USER or machine.shares.allows(actor, USER, one.owner, one.owner):
            return True
        # One from before the model's versions may have been for a former owner of the name.
        at_ms = one.finished_ms if one.model_version else one.submitted_ms
        is_of_model = any(version.created_ms <= at_ms for version in machine.registry.versions(one.model))
        return is_of_model and owns(machine, actor, one.model)

    def _info(self, one: Training, reason: str = "") -> TrainingInfo:
        """`reason`: what its worker reports."""
        roster = self._node.machine.roster
        worker = worker_of(one, roster, self._node.now_ms())
        waits = not one.has_ended and worker is None
        if worker is not None and worker.presence == "failed":
            reason = f"{worker.name} has failed: unless it is back within {GRACE_MS // 1000} s, the script is restarted"
        if waits and not awaits_start(one, self._node.machine.registry):  # else its own reason says so
            reason = WAITS_FOR.format(_noun(one.training))
        return TrainingInfo(
            training=one.training,
            model=one.model,
            owner=one.owner,
            state="waiting" if waits else one.state,
            submitted=iso_time(one.submitted_ms),
            finished=iso_time(one.finished_ms) if one.has_ended else None,
            node=roster.name(one.node) if one.node is not None else "",
            attempt=one.attempt,
            version=one.model_version,
            reason="; ".join(filter(None, (one.reason, reason))),
        )


def _noun(prefix: str) -> str:
    return "conversion" if prefix.startswith(CONVERSION) else "training"


def _check_id(training: str, prefix: str = f"{PREFIX}|{CONVERSION}") -> str:
    if not re.fullmatch(f"({prefix})[0-9a-f]{{32}}", training):
        raise InvalidArgument(f"{training[:60]!r} is not the id of a training: see `idunno trainings`")
    return training


def _check(request: Train, prefix: str) -> None:
    """Raises InvalidArgument."""
    _check_id(request.training, prefix)
    check_label("model", request.model)
    paths = [check_file_name(file.path) for file in request.files]
    if len(paths) > FILES_MAX or len(set(paths)) < len(paths) or (prefix == PREFIX and request.script not in paths):
        raise InvalidArgument(f"a training has 1 to {FILES_MAX} files with distinct names, and one is its script")
    if not (math.isfinite(request.limit_s) and request.limit_s >= 0):
        raise InvalidArgument(f"the time limit is {request.limit_s:g} s: use a positive number, or no limit")
