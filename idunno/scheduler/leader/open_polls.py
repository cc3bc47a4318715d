# The workers' open long polls, and their responses.
#
# Rule 1: A node has one open poll. An older one came over a broken connection or from an older
#         process.
# Rule 2: A poll returns as soon as the models that the worker should hold or keep have changed.
from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import msgspec

from idunno.base.errors import NotLeader
from idunno.base.ids import NodeId, Term
from idunno.coordinator.ports import Cluster
from idunno.coordinator.state_machine.state.ledger import FINISHED
from idunno.models.signature import RULES
from idunno.scheduler.core.common.messages import Lease as LeaseMessage
from idunno.scheduler.core.common.messages import Poll, PollResponse
from idunno.scheduler.core.dispatch.dispatch import Dispatch
from idunno.scheduler.core.dispatch.leases import Lease, PollResult
from idunno.scheduler.core.dispatch.queues import PLAN
from idunno.scheduler.core.placement.assignments import Assigned
from idunno.wire.calls import HEADER_BYTES_MAX

RESPONSE_BYTES_MAX: Final = HEADER_BYTES_MAX - 64 * 1024
"""The limit for a poll's leases and assignments: a lease names up to 2,000 blocks, and a worker
with many slots asks for many leases."""


class OpenPoll(msgspec.Struct, frozen=True):
    request: Poll
    future: asyncio.Future[PollResult]


class OpenPolls:
    def __init__(self, cluster: Cluster, term: Term, dispatch: Dispatch, assigned: Assigned) -> None:
        self._cluster, self._term, self._dispatch, self._assigned = cluster, term, dispatch, assigned
        self._open: dict[NodeId, OpenPoll] = {}

    def __len__(self) -> int:
        return len(self._open)

    @contextmanager
    def opened(self, request: Poll) -> Iterator[OpenPoll]:
        self._end_early(request.node)
        poll = self._open[request.node] = OpenPoll(request, asyncio.get_running_loop().create_future())
        try:
            yield poll
        finally:
            if self._open.get(request.node) is poll:
                del self._open[request.node]
                self._dispatch.close_poll(request.node)

    async def respond(self, poll: OpenPoll, limit_s: float) -> PollResponse:
        """Wait at most `limit_s` until there is something to send. Raises NotLeader."""
        result = PollResult(poll.request.node)
        if poll.request.full_models is not None:
            limit_s = min(limit_s, self._dispatch.progress.report_s(len(self._dispatch.workers)))
        if poll.future.done():
            result = poll.future.result()
        elif not self._has_changes(poll.request):
            try:
                async with asyncio.timeout(max(0.0, limit_s)):
                    result = await poll.future
            except TimeoutError:
                # The timeout and the response may come in the same turn of the loop. A response
                # with leases must not get lost.
                if poll.future.done() and not poll.future.cancelled():
                    result = poll.future.result()
        return self._response(poll.request, result)

    def complete(self, result: PollResult) -> None:
        poll = self._open.pop(result.node, None)
        if poll is not None and not poll.future.done():
            poll.future.set_result(result)

    def send_changes(self) -> None:
        for node, poll in list(self._open.items()):
            if not poll.future.done() and self._has_changes(poll.request):
                self._end_early(node)

    def close(self) -> None:
        for poll in self._open.values():
            if not poll.future.done():
                poll.future.set_exception(NotLeader("this node is not the leader any more"))
        self._open.clear()

    # -- inside ------------------------------------------------------------------------------------

    def _has_changes(self, request: Poll) -> bool:
        mark, _ = self._assigned.of(request.node)
        return mark != request.assignments_seen or self._dispatch.kept.of(request.node) != request.kept

    def _end_early(self, node: NodeId) -> None:
        poll = self._open.pop(node, None)
        if poll is not None and not poll.future.done():
            self._dispatch.close_poll(node)
            poll.future.set_result(PollResult(node))

    def _response(self, request: Poll, result: PollResult) -> PollResponse:
        mark, assignments = self._assigned.of(request.node)
        changed = assignments if mark != request.assignments_seen else None
        # A worker that was just lost keeps what it has, which its next poll tells again.
        keep = self._dispatch.kept.of(request.node) if request.node in self._dispatch.workers else request.kept
        shares = self._dispatch.shares(request.node)
        left_bytes = RESPONSE_BYTES_MAX - len(msgspec.msgpack.encode((changed, keep, shares)))
        leases: list[LeaseMessage] = []
        for lease, version in result.leases:
            message = self._message(lease, version)
            if message is None:
                continue
            left_bytes -= len(msgspec.msgpack.encode(message))
            if left_bytes < 0 and leases:
                # The worker's next poll does not name the other leases, so it gets them again, as
                # after a lost response.
                break
            leases.append(message)
        return PollResponse(
            term=self._term,
            leases=leases,
            assignments_mark=mark,
            assignments=changed,
            drop=list(result.drop),
            keep=keep,
            shares=shares,
        )

    def _message(self, lease: Lease, version: int) -> LeaseMessage | None:
        """The lease as the worker needs it, or None when its job has just ended."""
        machine = self._cluster.machine
        record = machine.ledger.find(lease.head.job)
        if record is None or record.state in FINISHED:
            return None
        first = last = 0
        if lease.task != PLAN:
            task = machine.ledger.task(record.job, lease.task)
            first, last = task.first, task.last
        else:
            record = msgspec.structs.replace(record, rules=RULES)
        return LeaseMessage(
            job=record.job,
            task=lease.task,
            attempt=lease.attempt,
            model=record.model,
            model_version=version,
            first=first,
            last=last,
            input_kind=record.input_kind,
            input_size=record.input_size,
            input_blocks=list(record.input_blocks),
            input_name=record.input_name,
            input_version=record.input_version,
            rules=record.rules,
            poison=self._dispatch.poison.of(record.job, lease.task),
            options=record.options,
            plan=record.plan,
            may_plan=True,
            is_dataset=record.dataset is not None,
            pipeline=None if record.application is None or record.application.is_plain else record.application,
        )
