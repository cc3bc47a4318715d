"""The request statistics of a web app by route, since the gateway started."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

import msgspec

from idunno.models.hosted.routes import ANY, Route

ROUTES_MAX: Final = 64
OTHER: Final = Route(ANY, "(other)")
"""Stands for paths that the app has only rejected, and for routes that do not fit the table."""


class RouteStats(msgspec.Struct, gc=False):
    """The counters of one route. Its name holds no data of a caller."""

    method: str
    route: str  # such as /users/*/orders
    requests: int = 0
    errors: int = 0  # those with a status of 500 or more, or without a response
    seconds: float = 0.0  # the total latency of all requests
    is_failing: bool = False  # it is listed as a problem
    rejected: int = 0  # requests with a status from 400 to 499

    def include(self, other: RouteStats) -> None:
        self.requests += other.requests
        self.errors += other.errors
        self.rejected += other.rejected
        self.seconds += other.seconds


class RouteTable:
    """At most ROUTES_MAX routes. One that fails always gets a row."""

    def __init__(self) -> None:
        self._rows: dict[Route, RouteStats] = {}
        self._other = RouteStats(OTHER.method, OTHER.pattern)

    def add(self, route: Route, status: int, seconds: float) -> None:
        row = self._rows.get(route) or self._new_row(route, status)
        row.requests += 1
        row.seconds += seconds
        if status >= 500:
            row.errors += 1
        elif status >= 400:
            row.rejected += 1

    def rows(self, failing: Collection[Route]) -> list[RouteStats]:
        """One row for each name, the busiest first."""
        by_name: dict[str, RouteStats] = {}
        for route, row in self._rows.items():
            shown = by_name.setdefault(str(route), RouteStats(row.method, row.route))
            shown.include(row)
            shown.is_failing |= route in failing
        rows = sorted(by_name.values(), key=lambda row: -row.requests)
        return [*rows, self._other] if self._other.requests else rows

    def _new_row(self, route: Route, status: int) -> RouteStats:
        is_full = len(self._rows) >= ROUTES_MAX
        if status < 500 and (is_full or status >= 400):
            return self._other
        if is_full:
            rarest = min(self._rows, key=lambda one: (self._rows[one].errors, self._rows[one].requests))
            self._other.include(self._rows.pop(rarest))
        row = self._rows[route] = RouteStats(route.method, route.pattern)
        return row
