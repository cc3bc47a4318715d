"""Chooses the port of a container's app, from what its open ports answer.

A server may open a helper's port first, and its own only after its model has loaded. So only an
expected port is taken at once. Any other choice, and any refusal, waits until the container is
quiet: it uses little CPU time, and its ports do not change.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from enum import Enum
from itertools import count
from typing import Final

from idunno.base.text import some_of
from idunno.models.hosted.containers import Container
from idunno.runner.interface import timeouts

DEFAULT_PORT: Final = 8000
USUAL_PORTS: Final = frozenset((80, 3000, 5000, 7860, 8000, 8080, 8501))
RANDOM_PORTS: Final = range(32768, 61000)
"""Those that Linux gives to a server that asks for any, as the helpers of libraries do."""
LIKELY_S: Final = 2.0
"""The quiet time before a named or usual port is taken."""
UNLIKELY_S: Final = 10.0
HOPELESS_S: Final = 30.0
"""The quiet time before a container with only wrong ports is refused."""


class Answer(Enum):
    """What a port has answered. The value completes "port N ..."."""

    READY = "answers HTTP"
    METRICS = "serves metrics"
    SILENT = "accepts connections, but does not respond"
    LOADING = "responds with 502 or 503"
    OTHER = "does not answer in plain HTTP/1.1"


def port_variable(container: Container, avoided: Collection[int] = ()) -> int:
    """The value of $PORT, unless the user sets it."""
    free = (port for port in sorted(container.exposed) or count(DEFAULT_PORT) if port not in avoided)
    return container.port or container.port_variable or next(free, 0) or min(container.exposed)


@dataclass(frozen=True, slots=True)
class PortChoice:
    """What is known of the port before a start. 0 stands for none."""

    given: int = 0  # by `--port`
    exposed: tuple[int, ...] = ()
    variable: int = 0  # $PORT, if the user or the image sets it
    earlier: int = 0  # the choice of the version's first start

    @property
    def expected(self) -> list[int]:
        return [self.given] if self.given else sorted({*self._named, self.earlier} - {0})

    def choose(self, answers: Mapping[int, Answer], quiet_s: float) -> int:
        """The app's port; 0: wait."""
        if self.given:
            return self.given if answers.get(self.given) in (Answer.READY, Answer.METRICS) else 0
        if answers.get(self.earlier) is Answer.READY:
            return self.earlier
        candidates = self._candidates(answers)
        if len(candidates) != 1 or answers[port := candidates[0]] is not Answer.READY:
            return 0
        return port if quiet_s >= self._patience_s(port, answers) else 0

    def is_hopeless(self, answers: Mapping[int, Answer], quiet_s: float) -> bool:
        """A container without a port, or one that says that it loads, may only be sleeping."""
        may_be_loading = Answer.SILENT in answers.values() or Answer.LOADING in answers.values()
        if may_be_loading or self.earlier or set(answers.values()) <= {Answer.METRICS}:
            return False
        is_ambiguous = not self.given and len(self._candidates(answers)) > 1
        return quiet_s >= (UNLIKELY_S if is_ambiguous else HOPELESS_S)

    def failure(self, answers: Mapping[int, Answer], waited_s: float, path: str) -> str:
        """Why no port was chosen, and what to do. `path`: the one that was requested."""
        longer = f"if it needs more than {waited_s:.0f} s to start, {timeouts.advice('load_timeout')}"
        if not answers:
            return f"the container has opened no port: its command must start an HTTP server, as on $PORT; {longer}"
        if self.given and self.given not in answers:
            return (
                f"the container does not listen on port {self.given}, but on {_listed(answers)}: "
                f"correct `--port`; {longer}"
            )
        ports = [self.given] if self.given else self._candidates(answers) or sorted(answers)
        if len(ports) > 1 and all(answers[port] is Answer.READY for port in ports):
            return f"the container answers HTTP on the ports {_listed(ports)}: name the app's with `--port`"
        found = some_of([f"port {port} {answers[port].value}" for port in ports])
        if all(answers[port] is Answer.OTHER for port in ports):
            return f"the container's {found}: start an HTTP server, without TLS; {longer}"
        advice = "check `--port`, or name another path with `idunno config NAME --health PATH`"
        return f"for GET {path}, the container's {found}: {advice}; {longer}"

    @property
    def _named(self) -> set[int]:
        return {*self.exposed, self.variable} - {0} or {DEFAULT_PORT}

    def _candidates(self, answers: Mapping[int, Answer]) -> list[int]:
        """The open ports with the best claim. A named one keeps its claim while it loads."""
        possible = {port for port, answer in answers.items() if answer not in (Answer.OTHER, Answer.METRICS)}
        responding = {port for port in possible if answers[port] is not Answer.SILENT}
        exposed = possible.intersection(self.exposed)
        ranks = (
            possible & {self.earlier},
            exposed & {self.variable},
            exposed & responding,
            exposed,
            possible & self._named,
            {port for port in responding if port not in RANDOM_PORTS},
            {port for port in possible if port not in RANDOM_PORTS},
            responding,
        )
        return sorted(next(filter(None, ranks), ()))

    def _patience_s(self, port: int, answers: Mapping[int, Answer]) -> float:
        awaited = {one for one in self._named - {port} if answers.get(one) not in (Answer.OTHER, Answer.METRICS)}
        if port in self._named and not awaited:
            return 0.0
        if port == self.variable and port in self.exposed:
            return 0.0
        if self.earlier and self.earlier not in RANDOM_PORTS and port != self.variable:
            return HOPELESS_S
        if Answer.SILENT in answers.values():
            return HOPELESS_S
        is_usual = port in USUAL_PORTS and (port in self.exposed or not self.exposed)
        return LIKELY_S if is_usual or port == self.variable else UNLIKELY_S


def _listed(ports: Iterable[int]) -> str:
    return some_of([str(port) for port in sorted(ports)])
