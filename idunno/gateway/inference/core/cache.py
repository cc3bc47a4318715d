# Answers that are kept for those who ask for old ones.
#
# Rule 1: a request says how old its answer may be. Only such requests are answered from here, and
#         only their answers are kept.
# Rule 2: equal requests at the same time are one. It ends when the last client has left.
# Rule 3: an answer belongs to one version of a model: a new version answers everything anew.
from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Callable
from typing import Final, NamedTuple

from idunno.base.errors import DeadlineExceeded, IdunnoError
from idunno.gateway.inference.core.request import Backend, InferenceRequest, Outputs, digest

BYTES_MAX: Final = 64 * 1024 * 1024
ANSWER_BYTES_MAX: Final = BYTES_MAX // 16
OVERHEAD_BYTES: Final = 500
"""Of an answer, beside its values."""
_max_age: Final = re.compile(rb"(?:^|[,\s])max-age=(\d{1,9})(?:$|[,\s])", re.IGNORECASE).search


def max_age(header: bytes) -> int:
    """The seconds in a header `Cache-Control` of a request; 0 if no old answer is wanted."""
    found = _max_age(header)
    return 0 if found is None or b"no-" in header.lower() else int(found[1])


class _Kept(NamedTuple):
    outputs: Outputs
    asked: float
    size: int


class _Joined(InferenceRequest):
    """Equal requests, asked as one."""

    __slots__ = ("_cache", "key", "members", "started")

    def __init__(self, cache: Cache, key: bytes, first: InferenceRequest, now: float) -> None:
        super().__init__(
            first.model,
            first.content,
            client=first.client,
            deadline=first.deadline,
            version=first.version,
            values=first.values,
        )
        self._cache, self.key, self.members, self.started = cache, key, [first], now

    def done(self, answer: Outputs) -> None:
        self._cache.answered(self, answer)

    def failed(self, error: IdunnoError) -> None:
        self._cache.failed(self, error)


class Cache:
    """`clock`: the loop's time."""

    def __init__(self, predictions: Backend, clock: Callable[[], float]) -> None:
        self._predictions, self._clock = predictions, clock
        self._kept: OrderedDict[bytes, _Kept] = OrderedDict()  # the one that was not used for longest comes first
        self._size = 0
        self._asked: dict[bytes, _Joined] = {}

    def submit(self, prediction: InferenceRequest, version: int, max_age_s: float) -> None:
        """`version`: the one that serves."""
        key, now = digest(prediction, version), self._clock()
        kept = self._kept.get(key)
        if kept is not None and now - kept.asked <= max_age_s:
            self._kept.move_to_end(key)
            prediction.over = True
            prediction.done(kept.outputs)
            return
        joined = self._asked.get(key)
        if joined is not None and joined.deadline <= prediction.deadline:
            joined.members.append(prediction)
            return
        joined = self._asked[key] = _Joined(self, key, prediction, now)
        self._predictions.submit(joined)

    def cancel(self, prediction: InferenceRequest) -> None:
        """The client left. Its request may have gone past this cache."""
        self._predictions.cancel(prediction)
        prediction.over = True
        for joined in [one for one in self._asked.values() if prediction in one.members]:
            if all(member.over for member in joined.members):
                self._forget(joined)
                self._predictions.cancel(joined)

    def answered(self, joined: _Joined, answer: Outputs) -> None:
        self._forget(joined)
        self._keep(joined, answer)
        for member in joined.members:
            if not member.over:
                member.over, member.trip = True, joined.trip
                member.done(answer)

    def failed(self, joined: _Joined, error: IdunnoError) -> None:
        """Errors are not kept. Who has time left is asked for again."""
        self._forget(joined)
        now = self._clock()
        for member in joined.members:
            if member.over:
                continue
            if isinstance(error, DeadlineExceeded) and member.deadline > max(now, joined.deadline):
                self._predictions.submit(member)
            else:
                member.over, member.trip = True, joined.trip
                member.failed(error)

    # -- inside ------------------------------------------------------------------------------------

    def _forget(self, joined: _Joined) -> None:
        if self._asked.get(joined.key) is joined:
            del self._asked[joined.key]

    def _keep(self, joined: _Joined, answer: Outputs) -> None:
        size = OVERHEAD_BYTES + sum(map(len, answer.values)) + sum(len(one.data) for one in answer.tensors)
        if size > ANSWER_BYTES_MAX:
            return
        # A new version may have answered.
        key = digest(joined, answer.version)
        before = self._kept.pop(key, None)
        self._size += size - (before.size if before is not None else 0)
        self._kept[key] = _Kept(answer.without_wait(), joined.started, size)
        while self._size > BYTES_MAX:
            _, oldest = self._kept.popitem(last=False)
            self._size -= oldest.size
