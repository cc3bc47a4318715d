# What waits for a model: who is next, and what is asked together.
from __future__ import annotations

import pytest

from idunno.base.errors import Exhausted, IdunnoError, InvalidArgument, ModelFailed
from idunno.gateway.inference.core import queue as queueing
from idunno.gateway.inference.core.parts import SplitRequest
from idunno.gateway.inference.core.queue import Queue
from idunno.gateway.inference.core.request import Body, InferenceRequest, Outputs, PackedRows, Tensor
from idunno.models.signature import Signature


def rows(
    client: str, count: int = 1, digest: str = "d", *, values: bool = True, deadline: float = 30.0
) -> InferenceRequest:
    content = PackedRows((bytes(4 * count),), count, digest)
    return InferenceRequest("m", content, client=client, deadline=deadline, values=values)


def file(client: str, kind: str) -> InferenceRequest:
    return InferenceRequest("m", Body(b"content", kind), client=client, deadline=30.0)


def drained(queue: Queue) -> list[list[InferenceRequest]]:
    batches = []
    while batch := queue.take()[0]:
        batches.append(batch)
    assert not queue
    return batches


def test_the_queue_goes_round_by_client(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queueing, "BATCH_ROWS", 2)
    queue = Queue()
    for prediction in (many := [rows("a") for _ in range(4)]) + (few := [rows("b"), rows("c")]):
        queue.put(prediction)
    assert drained(queue) == [[many[0], few[0]], [few[1], many[1]], many[2:]]


@pytest.mark.parametrize(("merged", "sizes"), [(True, [3]), (None, [3]), (False, [1, 1, 1])])
def test_requests_that_may_not_share_a_call_are_asked_one_by_one(merged: bool | None, sizes: list[int]) -> None:
    queue = Queue()
    queue.signature = Signature("python", (), (), merged=merged)
    for client in "abc":
        queue.put(rows(client))
    assert list(map(len, drained(queue))) == sizes


@pytest.mark.parametrize(("took_s", "size"), [(0.0001, 3), (0.005, 1)])
def test_they_travel_together_only_if_they_are_very_quick(took_s: float, size: int) -> None:
    queue = Queue()
    queue.signature = Signature("python", (), (), merged=False)
    for client in "abcd":
        queue.put(rows(client))
    _, line = queue.take()
    assert line is not None
    line.sizer.took(1, took_s)
    assert len(queue.take()[0]) == size


def test_a_request_for_table_code_is_not_cut() -> None:
    queue, request = Queue(), rows("a", 1000)
    queue.signature = Signature("python", (), (), merged=False, whole=True)
    queue.put(request)
    assert drained(queue) == [[request]]


def test_only_what_is_read_and_answered_alike_is_asked_together() -> None:
    queue = Queue()
    sent = [
        rows("a"),
        rows("b", digest="other"),
        file("c", "json"),
        file("d", "csv"),
        rows("e", values=False),
        rows("f"),
    ]
    for prediction in sent:
        queue.put(prediction)
    assert drained(queue) == [[sent[0], sent[5]], [sent[1]], [sent[2]], [sent[3]], [sent[4]]]


def test_a_batch_takes_about_the_time_that_it_should() -> None:
    queue = Queue()
    for at in range(40):
        queue.put(rows(f"client {at}"))
    first, line = queue.take()
    assert line is not None
    line.sizer.took(len(first), len(first) * queueing.BATCH_S / 2)
    assert [len(batch) for batch in drained(queue)][:3] == [2, 2, 2]


def test_what_was_in_a_process_that_died_goes_first_and_alone() -> None:
    queue = Queue()
    others, poison = [rows("a"), rows("b")], rows("c")
    poison.failed_attempts = 1
    for prediction in (*others, poison):
        queue.put(prediction)
    assert drained(queue) == [[poison], others]


class Large(InferenceRequest):
    """40 rows, the numbers from 0 on."""

    def __init__(self, *, values: bool = True) -> None:
        numbers = PackedRows((bytes(range(40)), bytes(range(80))), 40, "d")
        super().__init__("m", numbers, client="large", deadline=30.0, values=values)
        self.answer: Outputs | None = None
        self.error: IdunnoError | None = None

    def done(self, answer: Outputs) -> None:
        self.answer = answer

    def failed(self, error: IdunnoError) -> None:
        assert self.error is None
        self.error = error


def test_others_are_served_between_the_parts_of_a_large_request() -> None:
    queue, large, small = Queue(), Large(), rows("small")
    queue.put(large)
    queue.put(small)
    batches = drained(queue)
    assert small in batches[1]
    parts = [part for batch in batches for part in batch if part is not small]
    for part in reversed(parts):
        assert isinstance(part.content, PackedRows)
        first, second = part.content.inputs
        assert second == bytes(range(2 * first[0], 2 * first[0] + 2 * len(first)))
        part.done(Outputs(1, tuple(b"%d" % number for number in first)))
    assert large.answer == Outputs(1, tuple(b"%d" % number for number in range(40)))


def test_the_tensors_of_parts_are_one_tensor() -> None:
    queue, large = Queue(), Large(values=False)
    queue.put(large)
    for (part,) in drained(queue):
        assert isinstance(part.content, PackedRows)
        first, count = part.content.inputs[0], part.content.rows
        texts = b"[" + b",".join(b'"%d"' % number for number in first) + b"]"
        part.done(Outputs(1, (), (Tensor("x", "uint8", (count, 1), first), Tensor("t", "text", (count,), texts))))
    assert large.answer is not None
    number, text = large.answer.tensors
    assert (number.shape, number.data) == ((40, 1), bytes(range(40)))
    assert (text.shape, text.data) == ((40,), b"[" + b",".join(b'"%d"' % number for number in range(40)) + b"]")


@pytest.mark.parametrize(
    ("size", "said", "told"), [(8, ModelFailed.of_row(3, "no"), "row 19: no"), (1, ModelFailed("no"), "row 2: no")]
)
def test_a_rejected_row_has_its_number_in_the_whole_request(size: int, said: ModelFailed, told: str) -> None:
    large = Large()
    assert isinstance(large.content, PackedRows)
    SplitRequest(large, large.content, size).parts[2].failed(said)
    assert str(large.error) == told


def test_a_large_request_ends_with_its_first_error_and_when_its_client_leaves() -> None:
    queue, large, left = Queue(), Large(), Large()
    queue.put(large)
    batch, _ = queue.take()
    batch[0].failed(InvalidArgument("no"))
    assert str(large.error) == "no"
    assert drained(queue) == []
    queue.put(left)
    left.finished = True
    assert drained(queue) == []
    queue.put(mixed := Large())
    first, second, *_ = [batch[0] for batch in drained(queue)]
    first.done(Outputs(1))
    second.done(Outputs(2))
    assert "the model was replaced by a new version between two rows" in str(mixed.error)


def test_what_its_client_gave_up_is_skipped_and_a_full_queue_refuses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queueing, "WAITING_MAX", 3)
    queue = Queue()
    kept, left = rows("a", deadline=1.0), rows("a", 2)
    queue.put(kept)
    queue.put(left)
    with pytest.raises(Exhausted, match="3 rows wait for model m already"):
        queue.put(rows("b"))
    left.finished = True
    assert queue.expired(0.5) == []
    assert queue.expired(1.0) == [kept]
    assert drained(queue) == [[kept]]


class Answerless(InferenceRequest):
    """Keeps why it failed."""

    error: IdunnoError | None = None

    def failed(self, error: IdunnoError) -> None:
        assert self.error is None
        self.error = error


def test_a_response_in_parts_has_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("idunno.gateway.inference.core.parts.RESPONSE_BYTES_MAX", 10)
    content = PackedRows((bytes(16),), 4, "d")
    prediction = Answerless("m", content, client="a", deadline=30.0)
    first, second, third, _ = SplitRequest(prediction, content, 1).parts
    first.done(Outputs(1, (b"123456",)))
    assert not prediction.finished
    second.done(Outputs(1, (b"123456",)))
    third.done(Outputs(1, (b"1",)))
    assert "send fewer rows" in str(prediction.error)
