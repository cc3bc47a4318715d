# What waits for the processes of one version of a model.
#
# Rule 1: nothing waits for a batch to fill. As soon as a process is idle, it gets what has come by
#         then, as far as that takes about BATCH_S.
# Rule 2: the queue goes round by client, so that one with many requests does not hold up the
#         others. A request of many rows is asked in parts, and others come in between.
# Rule 3: what can be asked together stands in one line: rows by the same contract, or files of one
#         kind, with answers of one form.
# Rule 4: what comes from another node is a batch already, and is asked here as it is.
# Rule 5: what was in a process that died or hangs goes first, and alone.
# Rule 6: requests that may not share a call are asked one by one, so that none waits for another's
#         call. Only very quick ones go together, which saves their round trips.
from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Hashable, Iterator
from typing import Final, TypeAlias

from idunno.base.errors import Exhausted
from idunno.gateway.inference.core.parts import Part, Whole
from idunno.gateway.inference.core.request import Body, InferenceRequest, PackedRows, Relayed, StreamStep
from idunno.ipc.chunk_size import ChunkSize
from idunno.models.signature import Signature

WAITING_MAX: Final = 65_536
"""Rows and files. More cannot be answered in time by any model that this queue is needed for."""
BATCH_S: Final = 0.02
"""Longer batches make no model much faster, and the next requests would wait for them."""
BATCH_ROWS: Final = 256
BATCH_BYTES: Final = 8 * 1024 * 1024
SHARED_S: Final = 0.001
"""What takes longer than this is divided among the processes that are idle."""
LINES_KEPT: Final = 16
RELAYED: Final = "relayed"
STREAMS: Final = "streams"

Key: TypeAlias = tuple[bool, str]


class Line:
    """Predictions that can be asked together, by their clients."""

    __slots__ = ("clients", "key", "speed")

    def __init__(self, key: Key) -> None:
        self.key, self.speed = key, ChunkSize()
        self.clients: OrderedDict[Hashable, deque[InferenceRequest]] = OrderedDict()

    def most_rows(self) -> int:
        """In one batch."""
        return min(BATCH_ROWS, self.speed.rows(BATCH_S))


class Queue:
    def __init__(self) -> None:
        self._lines: OrderedDict[Key, Line] = OrderedDict()  # the one whose turn it is comes first
        self._alone: deque[InferenceRequest] = deque()
        self._rows = 0
        self.signature: Signature | None = None  # None: not known here, and left to the process

    def __bool__(self) -> bool:
        return self._rows > 0

    @property
    def rows(self) -> int:
        """That wait. A file counts as one."""
        return self._rows

    def put(self, prediction: InferenceRequest) -> None:
        """Raises Exhausted."""
        content = prediction.content
        if isinstance(content, PackedRows):
            key, rows = (prediction.values, content.digest), content.rows
        elif isinstance(content, StreamStep):
            key, rows = (True, STREAMS), 1
        else:
            rows = _rows(prediction)
            key = prediction.values, f"file {content.kind}" if isinstance(content, Body) else RELAYED
        if self._rows + rows > WAITING_MAX:
            raise Exhausted(f"{self._rows} rows wait for model {prediction.model} already: try again later")
        self._rows += rows
        if prediction.deaths:
            self._alone.append(prediction)
            return
        line = self._lines.get(key)
        if line is None:
            line = self._add(key)
        is_whole = self.signature is not None and self.signature.whole
        if rows > 1 and isinstance(content, PackedRows) and not is_whole and rows > (most := line.most_rows()):
            parts: deque[InferenceRequest] = deque(Whole(prediction, content, most).parts)
        else:
            parts = deque((prediction,))
        waiting = line.clients.get(prediction.client)
        if waiting is None:
            line.clients[prediction.client] = parts
        else:
            waiting.extend(parts)

    def take(self, idle: int = 1, *, is_for_others: bool = False) -> tuple[list[InferenceRequest], Line | None]:
        """The next predictions to be asked together, for one of so many idle processes or for
        another node. Give the line the time that they took."""
        while self._alone:
            prediction = self._alone.popleft()
            self._rows -= _rows(prediction)
            if not prediction.over:
                return [prediction], None
        for key, line in self._lines.items():
            if line.clients and not (is_for_others and key[1] == RELAYED) and (batch := self._batch(line, idle)):
                self._lines.move_to_end(key)
                return batch, line
        return [], None

    def requests(self) -> int:
        """How many wait. A request of many rows counts once for each of its parts."""
        return sum(not one.over for one in self._each())

    def clear(self) -> list[InferenceRequest]:
        """Take all that is left."""
        left = [one for one in self._each() if not one.over]
        for line in self._lines.values():
            line.clients.clear()
        self._alone.clear()
        self._rows = 0
        return left

    def late(self, now: float) -> list[InferenceRequest]:
        """Those whose time is over. They leave the queue when their turn comes."""
        return [one for one in self._each() if not one.over and one.deadline <= now]

    def _add(self, key: Key) -> Line:
        """A new line. Those in which nobody stands are kept for a while, because they know how fast
        they are."""
        idle = [one for one, line in self._lines.items() if not line.clients]
        if len(idle) >= LINES_KEPT:
            del self._lines[idle[0]]
        line = self._lines[key] = Line(key)
        return line

    def _batch(self, line: Line, idle: int) -> list[InferenceRequest]:
        clients, batch = line.clients, list[InferenceRequest]()
        is_unmerged = self.signature is not None and self.signature.merged is False
        most = 1 if is_unmerged and not line.speed.is_quicker_than(SHARED_S) else line.most_rows()
        if idle > 1:
            most = min(most, max(line.speed.rows(SHARED_S), -(-self._rows // idle)))
        rows = size = 0
        while clients and rows < most and size < BATCH_BYTES:
            client, waiting = clients.popitem(False)
            prediction = waiting.popleft()
            content = prediction.content
            count = content.rows if type(content) is PackedRows else _rows(prediction)
            if batch and rows + count > most and not prediction.over:
                waiting.appendleft(prediction)
                clients[client] = waiting
                clients.move_to_end(client, last=False)
                break
            if waiting:
                clients[client] = waiting
            self._rows -= count
            if not prediction.over and (not isinstance(prediction, Part) or prediction.is_wanted):
                batch.append(prediction)
                if isinstance(content, PackedRows):
                    size += sum(map(len, content.inputs))
                elif type(content) is Body:
                    size += len(content.content)
                else:  # a relayed batch, or the first step of a stream
                    break
                rows += count
        return batch

    def _each(self) -> Iterator[InferenceRequest]:
        yield from self._alone
        for line in self._lines.values():
            for waiting in line.clients.values():
                yield from waiting


def _rows(prediction: InferenceRequest) -> int:
    content = prediction.content
    if isinstance(content, PackedRows):
        return content.rows
    return len(content.question.sizes) if isinstance(content, Relayed) else 1
