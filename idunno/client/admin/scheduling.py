# The client's methods that report what the scheduler does.
from __future__ import annotations

import msgspec

from idunno.client.connection.base import Base
from idunno.coordinator.api import STATUS, Status
from idunno.scheduler.api.calls import (
    ASSIGNMENTS,
    EXPLAIN,
    RATES,
    TIMES,
    ByModel,
    Explain,
    Explanation,
    ListAssignments,
    Rates,
    Times,
    WorkerRow,
)
from idunno.wire.calls import Empty


class SchedulerReports(Base):
    """The rates, times and assignments of models, and the reasons for them."""

    async def rates(self) -> Rates:
        """Return each model's queries per second over the last 10 s.

        While models take turns in memory, their rates are over `window_s`, up to a minute.

        >>> {row.model: row.rate for row in (await cluster.rates()).models}
        """
        return await self._call(RATES, Empty())

    async def times(self, model: str) -> Times:
        """Return the seconds that a model takes per row: mean, median and percentiles.

        >>> (await cluster.times("digits")).p95
        """
        return await self._call(TIMES, ByModel(model))

    async def assignments(self) -> list[WorkerRow]:
        """List the workers by name, with their models and the task that each works on.

        >>> await cluster.assignments()
        """
        found: list[WorkerRow] = []
        while True:
            response = await self._call(ASSIGNMENTS, ListAssignments(found[-1].node if found else ""))
            found += response.workers
            if not response.more or not response.workers:
                return found

    async def explain(self, what: str) -> Explanation:
        """Return the recent decisions about a model, job or node, its problems, and what it awaits.

        `what` is its name or id. Raises NotFound.

        >>> (await cluster.explain("digits")).waits_for
        """
        explanation = await self._call(EXPLAIN, Explain(what))
        problems = (await self._call(STATUS, Status(every_problem=True))).attention
        return msgspec.structs.replace(
            explanation, attention=[one for one in problems if what in (one.model, one.node)]
        )
