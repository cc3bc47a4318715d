# The requests that wait for the processes of one version of a model.
#
# Rule 1: nothing waits for a batch to fill. As soon as a process is idle, it gets the queued
#         requests, up to about BATCH_S of work.
# Rule 2: clients are served round robin, so that one with many requests does not delay the others.
#         A request of many rows is split into parts, and others come in between.
# Rule 3: requests that can share a batch share a subqueue: rows packed by the same signature, or
#         files of one kind, with the same options and form of output.
# Rule 4: what comes from another node is already a batch, and is sent on unchanged.
# Rule 5: a request from a process that died or hangs is retried first, and alone.
# Rule 6: requests that may not share a call are sent one by one, so that none waits for another's
#         call. Only very quick ones go together, which saves their round trips.
from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Hashable, Iterator
from typing import Final

from idunno.base.errors import Exhausted
from idunno.gateway.inference.core.parts import RequestPart, SplitRequest
from idunno.gateway.inference.core.request import Body, InferenceRequest, PackedRows, Relayed, StreamStep
from idunno.ipc.chunk_size import ChunkSize
from idunno.models.signature import Signature, may_need_one_call

WAITING_MAX: Final = 65_536
"""The limit on queued rows and files. A model that needs a queue cannot serve more in time."""
BATCH_S: Final = 0.02
"""The target duration of a batch. Longer ones gain little throughput, and delay other requests."""
BATCH_ROWS: Final = 256
BATCH_BYTES: Final = 8 * 1024 * 1024
SPLIT_S: Final = 0.001
"""Work that takes longer than this is divided among the idle processes."""
SUBQUEUES_KEPT: Final = 16
RELAYED: Final = "relayed"
STREAMS: Final = "streams"
ALONE: Final = "alone"

type Key = tuple[bool, str, bytes]


class Subqueue:
    """Requests that can share a batch, by client."""

    __slots__ = ("clients", "key", "sizer")

    def __init__(self, key: Key) -> None:
        self.key, self.sizer = key, ChunkSize()
        self.clients: OrderedDict[Hashable, deque[InferenceRequest]] = OrderedDict()

    def batch_rows(self) -> int:
        return 1 if self.key[1] == ALONE else min(BATCH_ROWS, self.sizer.rows(BATCH_S))

    def prune(self) -> None:
        for client in [client for client, waiting in self.clients.items() if not all(map(_is_wanted, waiting))]:
            if kept := deque(filter(_is_wanted, self.clients[client])):
                self.clients[client] = kept
            else:
                del self.clients[client]


class Queue:
    def __init__(self) -> None:
        self._subqueues: OrderedDict[Key, Subqueue] = OrderedDict()  # the one whose turn it is comes first
        self._retries: deque[InferenceRequest] = deque()
        self.rows = 0  # that wait; a file counts as one
        self.signature: Signature | None = None  # None: not known here, and left to the process

    def __bool__(self) -> bool:
        return self.rows > 0

    def put(self, request: InferenceRequest) -> None:
        """Raises Exhausted."""
        content = request.content
        if isinstance(content, PackedRows):
            key, rows = (request.values, content.digest, content.options), content.rows
        elif isinstance(content, StreamStep):
            key, rows = (True, STREAMS, b""), 1
        elif isinstance(content, Body):
            key, rows = (request.values, ALONE if request.row_errors else f"file {content.kind}", content.options), 1
        else:
            key, rows = (request.values, RELAYED, b""), _rows(request)
        if self.rows + rows > WAITING_MAX:
            raise Exhausted(f"{self.rows} rows wait for model {request.model} already: try again later")
        self.rows += rows
        if request.failed_attempts:
            self._retries.append(request)
            return
        subqueue = self._subqueues.get(key)
        if subqueue is None:
            subqueue = self._add_subqueue(key)
        may_split = (
            rows > 1 and request.count == 1 and (self.signature is None or not may_need_one_call(self.signature))
        )
        if may_split and isinstance(content, PackedRows) and rows > (limit := subqueue.batch_rows()):
            parts: deque[InferenceRequest] = deque(SplitRequest(request, content, limit).parts)
        else:
            parts = deque((request,))
        waiting = subqueue.clients.get(request.client)
        if waiting is None:
            subqueue.clients[request.client] = parts
        else:
            waiting.extend(parts)

    def take(self, idle: int = 1, *, is_remote: bool = False) -> tuple[list[InferenceRequest], Subqueue | None]:
        """The next batch, for one of `idle` idle processes or for another node. The caller reports
        its duration to the subqueue's sizer."""
        while self._retries:
            request = self._retries.popleft()
            self.rows -= _rows(request)
            if not request.finished:
                return [request], None
        for key, subqueue in self._subqueues.items():
            if subqueue.clients and not (is_remote and key[1] == RELAYED) and (batch := self._gather(subqueue, idle)):
                self._subqueues.move_to_end(key)
                return batch, subqueue
        return [], None

    def requests(self) -> int:
        """The number of queued requests. Each part of a split request counts."""
        return sum(one.count for one in self._all_requests() if not one.finished)

    def prune(self) -> list[InferenceRequest]:
        """Remove the requests for which nobody waits, and return the others. Call this while none
        gets its turn, or they would keep their bodies and their room."""
        every = list(self._all_requests())
        wanted = list(filter(_is_wanted, every))
        if len(wanted) < len(every):
            self._retries = deque(filter(_is_wanted, self._retries))
            for subqueue in self._subqueues.values():
                subqueue.prune()
            self.rows = sum(map(_rows, wanted))
        return wanted

    def clear(self) -> list[InferenceRequest]:
        """Remove all requests, and return the unfinished ones."""
        unfinished = [one for one in self._all_requests() if not one.finished]
        for subqueue in self._subqueues.values():
            subqueue.clients.clear()
        self._retries.clear()
        self.rows = 0
        return unfinished

    def expired(self, now: float) -> list[InferenceRequest]:
        """The requests past their deadline. They leave the queue when their turn comes."""
        return [one for one in self._all_requests() if not one.finished and one.deadline <= now]

    def _add_subqueue(self, key: Key) -> Subqueue:
        """A new subqueue. Empty ones are kept for a while, for their sizer's measurements."""
        idle = [one for one, subqueue in self._subqueues.items() if not subqueue.clients]
        if len(idle) >= SUBQUEUES_KEPT:
            del self._subqueues[idle[0]]
        subqueue = self._subqueues[key] = Subqueue(key)
        return subqueue

    def _gather(self, subqueue: Subqueue, idle: int) -> list[InferenceRequest]:
        clients, batch = subqueue.clients, list[InferenceRequest]()
        is_unmerged = self.signature is not None and self.signature.batching.merged is False
        limit = 1 if is_unmerged and not subqueue.sizer.is_quicker_than(SPLIT_S) else subqueue.batch_rows()
        if idle > 1:
            limit = min(limit, max(subqueue.sizer.rows(SPLIT_S), -(-self.rows // idle)))
        rows = size = 0
        while clients and rows < limit and size < BATCH_BYTES:
            client, waiting = clients.popitem(False)
            request = waiting.popleft()
            content = request.content
            count = content.rows if type(content) is PackedRows else _rows(request)
            if batch and rows + count > limit and not request.finished:
                waiting.appendleft(request)
                clients[client] = waiting
                clients.move_to_end(client, last=False)
                break
            if waiting:
                clients[client] = waiting
            self.rows -= count
            if not request.finished and (not isinstance(request, RequestPart) or request.is_wanted):
                batch.append(request)
                if isinstance(content, PackedRows):
                    size += sum(map(len, content.inputs))
                elif type(content) is Body:
                    size += len(content.content)
                else:  # a relayed batch, or the first step of a stream
                    break
                rows += count
        return batch

    def _all_requests(self) -> Iterator[InferenceRequest]:
        yield from self._retries
        for subqueue in self._subqueues.values():
            for waiting in subqueue.clients.values():
                yield from waiting


def _is_wanted(request: InferenceRequest) -> bool:
    return not request.finished and (type(request) is not RequestPart or request.is_wanted)


def _rows(request: InferenceRequest) -> int:
    content = request.content
    if isinstance(content, PackedRows):
        return content.rows
    return len(content.batch.sizes) if isinstance(content, Relayed) else 1
