"""The failed requests that a gateway reports to its node, for their models' logs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

import msgspec

from idunno.features.model_logs.core.errors import Kind, kind_of, without_ids

REPORT_S: Final = 0.1
ROUTE_LINES_MAX: Final = 64
STATUS_LINES_MAX: Final = 128
"""Of one model in one report. Further requests are only counted, so a flood costs little."""
PATH_CHARACTERS_MAX: Final = 200
UNMASKED_BYTES_MAX: Final = 2_000
"""Of a path. It is cut further after masking, because the mask does not find half a secret."""


class FailedRequest(msgspec.Struct):
    """A request that got an error, or whose client left."""

    model: str
    version: int
    method: str  # "": it did not come over HTTP
    path: str  # without the query
    pattern: str  # of a web app's path, such as /users/*
    status: int
    seconds: float
    error: str
    request: str  # its id, if it has one
    others: int = 0  # later ones with this status, which get no line
    caller: str = ""  # its user, or else its address

    @property
    def route(self) -> str:
        return f"{self.method} {self.pattern}"

    def masked(self, mask: Callable[[str], str]) -> FailedRequest:
        """The request as a log may have it. A webhook's path may hold a secret."""
        return msgspec.structs.replace(self, path=mask(self.path)[:PATH_CHARACTERS_MAX])

    def kind(self) -> Kind:
        return kind_of(b"%d" % self.status, self.route.encode(), without_ids(self.path.encode()))

    def text(self) -> str:
        """Its line."""
        what = f"{self.method} {self.path}" if self.method else "predict"
        text = f"failed request: {what} {self.status} in {1000 * self.seconds:.0f} ms"
        if self.caller:
            text += f", from {self.caller}"
        if self.request:
            text += f", id {self.request}"
        if self.others:
            text += f" (and {self.others} more with this status)"
        return f"{text}: {self.error}" if self.error else text


def has_status(kind: Kind, status: int) -> bool:
    """Whether the failed requests of this kind have that status."""
    return kind[0] == kind_of(b"%d" % status, b"", b"")[0]


class FailureReports:
    """Collects a gateway's failed requests, and passes them to `send` in batches."""

    def __init__(self, later: Callable[[float, Callable[[], None]], object]) -> None:
        self.send: Callable[[list[FailedRequest]], None] | None = None
        self._later = later
        self._by_status: dict[tuple[str, int], list[FailedRequest]] = {}
        self._by_route = Counter[tuple[str, int, str]]()

    def add(self, failed: FailedRequest) -> None:
        if self.send is None:
            return
        if not self._by_status:
            self._later(REPORT_S, self.flush)
        alike = self._by_status.setdefault((failed.model, failed.status), [])
        route = failed.model, failed.status, failed.route
        if len(alike) >= STATUS_LINES_MAX or self._by_route[route] >= ROUTE_LINES_MAX:
            alike[-1].others += 1
        else:
            alike.append(failed)
            self._by_route[route] += 1

    def flush(self) -> None:
        batches, self._by_status = self._by_status, {}
        self._by_route.clear()
        if self.send is not None:
            for batch in batches.values():
                self.send(batch)
