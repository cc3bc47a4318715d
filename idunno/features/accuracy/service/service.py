# Serves the RPCs of api.py, and expires old predictions while this node leads.
#
# Rule 1: every call is for the model's owner and for admins.
# Rule 2: a node has no timer for this while no model has files.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any, Final

from msgspec.structs import replace

from idunno.base.errors import IdunnoError, InvalidArgument, NotFound, PermissionDenied
from idunno.base.ids import APPLICATION_PREFIX, Index
from idunno.base.tasks import Tasks, is_set_within
from idunno.base.times import iso_time
from idunno.coordinator.state_machine import reading
from idunno.coordinator.state_machine.schema.effects import (
    ApplicationChanged,
    Effect,
    FileDeleted,
    RosterChanged,
    VersionMade,
)
from idunno.coordinator.state_machine.schema.names import ACCURACY, tracking_name
from idunno.features.accuracy import api
from idunno.features.accuracy.api import Accuracy, AccuracyDay, Scored, Segments
from idunno.features.accuracy.core import sheets, subjects
from idunno.features.accuracy.core.sheets import DAY_MS, JOB_ROWS, JOBS, REQUESTS, Expired, State, Sums
from idunno.features.accuracy.service.segments import SegmentWriter
from idunno.features.accuracy.service.store import PREDICTIONS, Store, folder
from idunno.features.audit.service import record_change
from idunno.features.dashboard.api import METRICS_MODELS_MAX, Metric, Metrics
from idunno.node.gateway.serving import Serving
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.calls import ByModel
from idunno.wire.calls import Call, Empty, Method, Role, left_s, send_all
from idunno.wire.http_keys import is_limited

log = logging.getLogger("idunno.node")

EXPIRE_PAUSE_S: Final = 5.0
"""The shortest time between rounds of expiry. A model exceeds its size by what it adds in that."""
EXPIRE_S: Final = 600.0
"""The longest."""
FLUSH_S: Final = 5.0
METRICS_DAYS: Final = 7

FLUSH: Final = Method("accuracy.flush", ByModel, Empty, Role.NODE, provisional=True)


class AccuracyService:
    """Stores the responses of tracked models, and serves the RPCs on their accuracy."""

    def __init__(self, node: NodeContext, serving: Serving) -> None:
        self._node, self._serving = node, serving
        self._store = Store(node.cluster, node.files, node.offload, node.rng)
        self._writer = SegmentWriter(self._store, node.now_ms)
        self._changed = asyncio.Event()
        serving.gateway.on_kept = self._writer.add
        node.applier.subscribe(self._follow, VersionMade, FileDeleted, RosterChanged)
        node.server.register(api.TRACK, self._track)
        node.server.register(api.ACCURACY, self._accuracy)
        node.server.register(api.ACCURACY_METRICS, self._metrics)
        node.server.register(api.SEGMENTS, self._segments)
        node.server.register(api.SEGMENT, self._segment)
        node.server.register(api.SCORE, self._score)
        node.server.register(FLUSH, self._flush)

    def start(self, tasks: Tasks) -> None:
        tasks.begin(self._writer.run(), "kept predictions")
        tasks.begin(self._keep_expiring(), "expiry of predictions")

    async def drain(self) -> None:
        """Store what the gateway has sent before it ended. Raises IdunnoError."""
        await self._writer.save()

    async def report(self, model: str) -> Accuracy:
        """Raises IdunnoError."""
        found = await self._store.sums(model)
        if found is None:
            return Accuracy(model)
        state, every, online = found
        stored = sum(self._store.sizes(f"{ACCURACY}{model}/{state.epoch}/").values())
        return Accuracy(model, state.tracking.task, _days(every), _days(online), state.tracking, stored)

    # -- calls -------------------------------------------------------------------------------------

    async def _check(self, call: Call[Any]) -> str:
        """Returns the subject. Raises NotFound, PermissionDenied."""
        machine = await self._node.cluster.read(left_s(call))
        subject = subjects.subject_of(machine, call.request.model)
        if (record := subjects.find_record(machine, subject)) and not reading.owns(machine, call.actor, subject):
            what = subject.replace(APPLICATION_PREFIX, "application ") if ":" in subject else f"model {subject}"
            raise PermissionDenied(
                f"the accuracy and labels of {what} are only for {record.owner} and admins: ask them"
            )
        return subject

    async def _record(self, call: Call[Any], subject: str, action: str, detail: str = "") -> None:
        name = subject.removeprefix(APPLICATION_PREFIX)
        record = subjects.find_record(self._node.machine, subject)
        kind = "model" if name == subject else "application"
        await record_change(self._node.cluster, call, f"{kind}.{action}", name, detail, record.owner if record else "")

    async def _tracked(self, call: Call[Any]) -> tuple[str, State]:
        model = await self._check(call)
        if (state := await self._store.state(model)) is None:
            name = call.request.model
            raise NotFound(
                f"{name} keeps no predictions: start with `idunno track {name} classification` or `regression`"
            )
        return model, state

    async def _track(self, call: Call[api.Track]) -> Empty:
        model, tracking = await self._check(call), call.request.tracking
        if tracking is None:
            if self._node.machine.namespace.find(tracking_name(model)) is not None:
                await self._record(call, model, "untrack")
            await self._store.delete(tracking_name(model))
            return Empty()
        machine, owner = self._node.machine, self._store.application_owner(model)
        sheets.check(tracking)
        oldest = min((record.version for record in machine.registry.versions(model)), default=0)
        epoch = f"{self._node.rng.getrandbits(48):012x}"
        new = State(tracking, epoch, dict.fromkeys((REQUESTS, JOBS), Expired()), oldest, owner)

        def change(state: State | None) -> State:
            if state is not None and state.tracking.task != tracking.task:
                raise InvalidArgument(
                    f"{model} is tracked as {state.tracking.task}: first delete that with `idunno track {model} off`"
                )
            return new if state is None else replace(state, tracking=tracking)

        if change(before := await self._store.state(model)) != before:
            await self._record(call, model, "track", tracking.task)
        await self._store.change_state(model, change)
        return Empty()

    async def _accuracy(self, call: Call[api.GetAccuracy]) -> Accuracy:
        return replace(await self.report(await self._check(call)), model=call.request.model)

    async def _metrics(self, call: Call[Empty]) -> Metrics:
        machine = self._node.machine
        existing = (model for model in self._store.models() if subjects.find_record(machine, model))
        models = [model for model in existing if reading.owns(machine, call.actor, model)][:METRICS_MODELS_MAX]
        return Metrics(list(_metrics(await asyncio.gather(*map(self.report, models)))))

    async def _segments(self, call: Call[api.ListSegments]) -> Segments:
        (model, state), unreachable = await self._tracked(call), []
        if call.request.flush:
            # A stopped node has stored everything. A failed one may be back, and serve requests,
            # before the roster says so.
            nodes = {one.node: one.name for one in self._node.machine.roster.nodes() if one.presence != "stopped"}
            _, silent = await self._node.call_all(nodes, FLUSH, ByModel(model), timeout_s=FLUSH_S)
            unreachable = [nodes[node] for node in silent]
            await self._node.cluster.read(left_s(call))
        below, after_ms = folder(model, state, PREDICTIONS), self._closed_ms(state, REQUESTS)
        names = [name.removeprefix(below) for name in self._store.sizes(below) if sheets.time_of(name) > after_ms]
        deciders = subjects.deciders_of(self._node.machine, model)
        return Segments(
            state.tracking,
            names,
            unreachable,
            model.startswith(APPLICATION_PREFIX),
            deciders,
            is_blind=is_limited(call.actor),
        )

    async def _flush(self, call: Call[ByModel]) -> Empty:
        await self._serving.stats.requests(limit=0)  # the gateway first sends what it has collected
        await self._writer.save(call.request.model)
        return Empty()

    async def _segment(self, call: Call[api.GetSegment]) -> Empty:
        model, state = await self._tracked(call)
        name = folder(model, state, PREDICTIONS) + call.request.name
        content = (await self._store.read(name))[0] if self._node.machine.namespace.find(name) else b""
        await send_all(call.send, content)
        return Empty()

    async def _score(self, call: Call[api.Score]) -> Scored:
        (model, state), request, machine = await self._tracked(call), call.request, self._node.machine
        if request.job:
            job = machine.ledger.find(request.job)
            if job is None or model != (APPLICATION_PREFIX + job.application.name if job.application else job.model):
                raise NotFound(f"model {model} has no job {request.job[:80]}: see `idunno jobs`")
            keys = chain(*request.errors.values(), *request.unanswered.values())
            part = min(keys, default=0) // JOB_ROWS
            source, sheet = JOBS, f"{job.submitted_ms}-{job.job}-{part}"
        elif machine.namespace.find(folder(model, state, PREDICTIONS) + request.segment) is not None:
            source, sheet = REQUESTS, request.segment
        else:
            return Scored(expired=True)
        is_open = sheets.time_of(sheet) > self._closed_ms(state, source)
        if is_open:
            count = sum(map(len, request.errors.values())) + sum(map(len, request.unanswered.values()))
            await self._record(call, model, "feedback", f"{count} label{'s' * (count != 1)}")
        return Scored(
            expired=not (
                is_open and await self._store.score(model, state, source, sheet, request.errors, request.unanswered)
            )
        )

    # -- expiry ------------------------------------------------------------------------------------

    def _closed_ms(self, state: State, source: str) -> int:
        return max(state.expired[source].closed_ms, sheets.too_old_ms(state.tracking, self._node.now_ms()))

    def _follow(self, index: Index, effect: Effect) -> None:
        if not isinstance(effect, VersionMade | FileDeleted):
            self._changed.set()  # the leader may be another one, or a snapshot has come
        elif effect.name.startswith(ACCURACY):
            self._changed.set()
            if effect.name == tracking_name(model := effect.name.split("/")[2]):
                if model.startswith(APPLICATION_PREFIX):
                    self._serving.gateway.follow(index, ApplicationChanged(model.removeprefix(APPLICATION_PREFIX)))
                else:
                    self._serving.gateway.route_changed(model)
                if isinstance(effect, FileDeleted):
                    self._writer.forget(model)
                    self._store.forget(model)

    async def _keep_expiring(self) -> None:
        while True:
            await is_set_within(self._changed, EXPIRE_S if self._store.models() else None)
            self._changed.clear()
            models = self._store.models()
            for model in models if self._node.cluster.driver.leader == self._node.id else ():
                try:
                    if subjects.find_record(self._node.machine, model) is None:  # removed while tracking began
                        await self._stop_if_undeployed(model)
                    await self._store.expire(model, self._node.now_ms())
                except IdunnoError as error:
                    log.warning("predictions not expired yet", extra={"model": model, "error": str(error)})
                    self._changed.set()
            if models:
                await asyncio.sleep(EXPIRE_PAUSE_S)

    async def _stop_if_undeployed(self, model: str) -> None:
        machine = await self._node.cluster.read(FLUSH_S)
        if subjects.find_record(machine, model) is None and machine.namespace.find(tracking_name(model)) is not None:
            await self._store.delete(tracking_name(model))


def _days(sums: Iterable[Sums]) -> list[AccuracyDay]:
    return [
        AccuracyDay(
            iso_time(one.day * DAY_MS)[:10],
            one.version,
            one.rows,
            one.correct,
            one.absolute,
            one.squared,
            one.unanswered,
        )
        for one in sheets.added(sums)
    ]


def _metrics(reports: Iterable[Accuracy]) -> Iterator[Metric]:
    """Of each model's newest days with labels."""
    shown = []
    for report in reports:
        days = list(dict.fromkeys(one.day for one in report.days))[:METRICS_DAYS]
        shown += [(report, one) for one in report.days if one.day in days]
    for name, task, field, help_ in (
        ("labelled_rows", "", "rows", "Predictions of the day that have a label."),
        ("unanswered_rows", api.REGRESSION, "unanswered", "Labelled rows of the day that have no prediction."),
        ("accuracy", api.CLASSIFICATION, "accuracy", "Share of the labelled predictions that are correct."),
        ("mean_absolute_error", api.REGRESSION, "mae", "MAE of the labelled predictions."),
        ("root_mean_squared_error", api.REGRESSION, "rmse", "RMSE of the labelled predictions."),
    ):
        samples = [
            ({"model": report.model, "version": str(one.version), "day": one.day}, float(getattr(one, field)))
            for report, one in shown
            if task in ("", report.task)
        ]
        if samples:
            yield Metric(f"idunno_{name}", "gauge", help_, samples)
