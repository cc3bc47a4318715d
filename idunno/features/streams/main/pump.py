# Takes the messages of a stream from its source through its model to its target (decision 34).
#
# Rule 1: a message is committed only after the broker has acknowledged its output or dead letter.
# Rule 2: messages leave in the order in which they came. An outcome waits for all earlier ones.
# Rule 3: a step that fails is repeated in place, so an outage adds no duplicates.
# Rule 4: no step begins without a lease.
from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent import futures
from itertools import accumulate, takewhile
from typing import TYPE_CHECKING, Final, Protocol

from msgspec.structs import replace

from idunno.base.errors import DecodeError, IdunnoError, ModelFailed, TooLarge, Unavailable
from idunno.features.streams.api import BATCH_BYTES, BATCH_MESSAGES_MAX, Input, Outcome, Progress, StreamSpec
from idunno.features.streams.core.brokers import Message
from idunno.features.streams.core.messages import ERROR, OWN_FAULTS, dead_letter_of, output_of, request_of, stub_of
from idunno.formats.detection import framing_fault

if TYPE_CHECKING:
    from idunno.plugins.connectors.registry import Consumer, Producer

POLL_S: Final = 0.5
LAG_S: Final = 1.0
BATCH_S: Final = 3.0
"""How long a batch's predictions should take. The outputs of a slow model appear this often."""
SLOW_S: Final = 15.0
PAUSE_S: Final = 0.1
PAUSE_MAX_S: Final = 2.0
DRAINING_LETTERS: Final = 10
"""So many dead letters in a row suggest that the model can read nothing in the topic."""
_TOMBSTONE: Final = Outcome(b"")


def _outcome_without_model(message: Message) -> Outcome | None:
    if message.fault:
        return Outcome(message.fault.encode(), DecodeError.code)
    return _TOMBSTONE if message.value is None else None


class Host(Protocol):
    """The process around a pump."""

    progress: Progress

    def now(self) -> float: ...

    def pause(self, seconds: float) -> None:
        """Wait. Raises LeaseLost, and Stopped if the process must end."""
        ...

    def check_lease(self) -> None:
        """Raises LeaseLost."""
        ...

    def predict(self, inputs: Sequence[Input]) -> futures.Future[list[Outcome]]: ...


class Pump:
    """`topic`: the name of the source."""

    def __init__(
        self, spec: StreamSpec, topic: str, host: Host, source: Consumer, target: Producer, dead_letters: Producer
    ) -> None:
        self._spec, self._topic, self._host = spec, topic, host
        self._source, self._target, self._dead_letters = source, target, dead_letters
        self._messages: list[Message] = []  # polled, and not committed
        self._outcomes: list[Outcome | None] = []  # one for each
        self._limit = 1  # messages in the next batch; it grows while the model keeps up
        self._failures = 0  # of the model, since it last succeeded
        self._letters = 0  # dead letters since the last prediction that was delivered
        self._lag_due_s, self._lag_problem = 0.0, ""

    def step(self) -> None:
        """Move one batch. Raises what the host raises, and Conflict if the consumer is lost."""
        unreachable = self._measure_lag()
        if not self._messages:
            self._messages = self._persist(lambda: self._source.poll(self._limit, POLL_S))
            self._outcomes = [_outcome_without_model(message) for message in self._messages]
        problem = self._predict()
        count, held = self._finished()
        if count:
            self._deliver(self._messages[:count], [outcome for outcome in self._outcomes[:count] if outcome])
            del self._messages[:count], self._outcomes[:count]
        of_model = "" if count else held or problem
        is_local = bool(unreachable) and not (count or of_model)
        self._report(problem=unreachable if is_local else of_model, is_local=is_local, is_of_model=bool(of_model))
        if self._messages and not count:
            self._wait(PAUSE_MAX_S if held else 5 * PAUSE_S)

    def _predict(self) -> str:
        """Get outcomes for the oldest messages that have none. Returns why some still have none."""
        places = [at for at, outcome in enumerate(self._outcomes) if outcome is None][: self._limit]
        inputs = [request_of(self._messages[at]) for at in places]
        sizes = accumulate((len(one.content) for one in inputs), initial=0)
        del inputs[sum(size < BATCH_BYTES for size in sizes) :]
        if not inputs:
            return ""
        began_s, problem = self._host.now(), ""
        try:
            outcomes = self._await(self._host.predict(inputs), began_s)
        except IdunnoError as error:
            # Only a single message can be too large, and the others are not its fault.
            if not isinstance(error, TooLarge) or len(inputs) > 1:
                self._limit = max(1, len(inputs) // 2)
                return str(error)
            outcomes = [Outcome(str(error).encode(), error.code)]
        for at, outcome in zip(places, outcomes, strict=False):
            if not outcome.code or outcome.code in OWN_FAULTS:
                self._outcomes[at] = outcome
            else:
                problem = problem or outcome.body.decode()
        fits = int(len(inputs) * BATCH_S / max(self._host.now() - began_s, 1e-6))
        self._limit = max(1, min(fits, len(inputs) // 2 if problem else 4 * self._limit, BATCH_MESSAGES_MAX))
        return problem

    def _await(self, prediction: futures.Future[list[Outcome]], began_s: float) -> list[Outcome]:
        try:
            while not futures.wait([prediction], 1.0).done:
                self._wait(0)
                if (waited_s := self._host.now() - began_s) >= SLOW_S:
                    model = self._spec.model
                    self._report(
                        problem=f"{model} has not responded for {waited_s:.0f} s: see `idunno explain {model}`",
                        is_of_model=True,
                    )
            return prediction.result()
        finally:
            prediction.cancel()

    def _finished(self) -> tuple[int, str]:
        """How many messages may leave, and why the next one is held back although it has failed.

        A model that fails on everything is broken, and must not turn the topic into dead letters.
        """
        outcomes = list(takewhile(lambda outcome: outcome is not None, self._outcomes))
        for at, outcome in enumerate(outcomes):
            assert outcome is not None
            if outcome.code == ModelFailed.code and 0 < self._spec.max_failures <= self._failures:
                self._outcomes[at:] = [one if one and one.code != outcome.code else None for one in self._outcomes[at:]]
                self._limit = 1
                return at, (
                    f"{self._spec.model} has failed on {self._failures + 1} messages in a row: fix it, or add the "
                    "stream again with --max-failures 0; the dead letters have the reasons"
                )
            if outcome.code == ModelFailed.code:
                self._failures += 1
            elif not outcome.code and outcome is not _TOMBSTONE:
                self._failures = 0
        return len(outcomes), ""

    def _deliver(self, messages: Sequence[Message], outcomes: list[Outcome]) -> None:
        topic, good = self._topic, [at for at, outcome in enumerate(outcomes) if not outcome.code]
        outputs = [output_of(messages[at], topic, outcomes[at].body or None) for at in good]
        for at, reason in self._write(self._target, outputs).items():
            outcomes[good[at]] = Outcome(f"the broker refuses its output: {reason}".encode(), TooLarge.code)
        letters = [dead_letter_of(one, topic, why) for one, why in zip(messages, outcomes, strict=True) if why.code]
        stubs = [stub_of(letters[at]) for at in sorted(self._write(self._dead_letters, letters))]
        while refused := self._write(self._dead_letters, stubs):
            stubs = [stubs[at] for at in sorted(refused)]
            self._report(problem=f"the broker refuses a dead letter: {min(refused.values())}", is_of_model=False)
            self._wait(PAUSE_MAX_S)
        self._persist(lambda: self._source.commit(messages))
        before = self._host.progress
        self._report(succeeded=before.succeeded + len(messages) - len(letters), failed=before.failed + len(letters))
        self._report_draining(messages, outcomes)

    def _report_draining(self, messages: Sequence[Message], outcomes: Sequence[Outcome]) -> None:
        """The cluster stores this, and an error may quote its message. So none is repeated."""
        last = None
        for message, outcome in zip(messages, outcomes, strict=True):
            if outcome is not _TOMBSTONE:
                self._letters = self._letters + 1 if outcome.code else 0
                last = message.value
        if self._letters < DRAINING_LETTERS:
            self._report(draining="")
        elif last is not None:
            why = framing_fault(last) or f"their header {ERROR} has the reason"
            self._report(draining=f"its last {self._letters:,} messages became dead letters: {why}")

    def _write(self, producer: Producer, messages: Sequence[Message]) -> dict[int, str]:
        if not messages:
            return {}
        self._host.check_lease()
        producer.send(messages)
        return self._persist(producer.flush)

    def _persist[T](self, call: Callable[[], T]) -> T:
        """Repeat a call of a broker until it succeeds."""
        pause_s = PAUSE_S
        while True:
            self._host.check_lease()
            try:
                return call()
            except Unavailable as error:
                self._report(problem=str(error), is_local=True, is_of_model=False)
            self._wait(pause_s)
            pause_s = min(2 * pause_s, PAUSE_MAX_S)

    def _wait(self, seconds: float) -> None:
        self._host.pause(seconds)
        self._measure_lag()

    def _measure_lag(self) -> str:
        """Returns why that failed. The stream goes on, since other partitions may work."""
        if self._host.now() >= self._lag_due_s:
            try:
                self._source.keep_alive()
                lag, self._lag_problem = self._source.lag(), ""
            except Unavailable as error:
                lag, self._lag_problem = None, str(error)
            self._report(lag=lag)
            self._lag_due_s = self._host.now() + LAG_S
        return self._lag_problem

    def _report(self, **changes: object) -> None:
        self._host.progress = replace(self._host.progress, **changes)
