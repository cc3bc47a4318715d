# Client methods about applications (docs/reference/applications.md).
from __future__ import annotations

import json
import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, NotFound
from idunno.base.ids import application_named
from idunno.base.text import some_of
from idunno.client.connection.base import Base, new_request
from idunno.client.serving.stage_notation import read_stage
from idunno.features.schedules.api import SCHEDULES
from idunno.scheduler.api.applications import (
    APPLICATION_STATS,
    APPLICATIONS,
    REMOVE_APPLICATION,
    SET_APPLICATION,
    Application,
    ApplicationStats,
    ByApplication,
    DeleteApplication,
    ListApplications,
    PutApplication,
    Stage,
)
from idunno.scheduler.api.calls import MODELS, ListModels
from idunno.wire.calls import Empty

log = logging.getLogger("idunno.client")


class Applications(Base):
    async def set_application(
        self,
        name: str,
        stages: Sequence[str | Stage],
        *,
        latency_ms: float = 0.0,
        default: Any = None,
        input_type: str = "",
        cache_s: int = 0,
        durable: bool = False,
        labels: Mapping[str, str] | None = None,
    ) -> bool:
        """Create or replace the application `name`, and return whether anything changed.

        Call it with `predict`, like a model. Each stage's output is the next stage's input. A stage
        is a Stage or a string: "digits", "digits@1=90,digits@2=10", "a,b=shadow", "a+b" (joined),
        "cat:a,else:b" (routed by the previous output), "a/label" (one field of the output),
        "vote:a,b,c" (the majority's class), "mean:a=0.7,b=0.3" (of numbers or probabilities).
        `default` is returned after `latency_ms`, and while a model is unavailable. `input_type`
        rejects other inputs, `cache_s` caches responses, `durable` stores each request, and
        `labels` are your own metadata. Raises InvalidArgument, NotFound (a model or version).

        >>> await cluster.set_application("reader", ["digits/label"], latency_ms=20, default=0)
        """
        listed = [stages] if isinstance(stages, (str, Stage)) else stages
        found = [read_stage(stage) if isinstance(stage, str) else stage for stage in listed]
        labelled = dict(labels or {})
        return await self.put_application(
            Application(name, found, labelled, input_type, latency_ms, default, cache_s, durable)
        )

    async def put_application(
        self, application: Application, *, only_new: bool = False, missing_models: bool = False
    ) -> bool:
        """Like `set_application`, for an Application such as `applications` returns.

        With `only_new`, raises Conflict if it exists. With `missing_models` it may name models that
        are not deployed yet, and keeps awaiting those in `awaited`.

        >>> reader = await cluster.application("reader")
        >>> await cluster.put_application(reader)
        """
        try:
            json.dumps(application.default, allow_nan=False)
        except (TypeError, ValueError) as error:
            raise InvalidArgument(f"the default of {application.name} is not a JSON value: {error}") from None
        request = PutApplication(application, new_request(), only_new, missing_models)
        return (await self._change_routes(SET_APPLICATION, request)).changed

    async def applications(self, name: str = "") -> list[Application]:
        """List the applications and model rollouts, sorted by name, or only those called `name`.

        >>> [one.name for one in await cluster.applications()]
        """
        return await list_applications(self, ListApplications(name=name))

    async def application(self, name: str) -> Application:
        """Return the application `name`, or else the rollout of that model. Raises NotFound.

        >>> (await cluster.application("reader")).stages
        """
        found = await self.applications(name) if name else []
        if not found:
            raise NotFound(
                f"there is no application {name[:80]!r}, and no rollout of such a model; see `idunno app ls`, or "
                "for web apps `idunno models`"
            )
        return found[0]

    async def application_stats(self, application: str | Application) -> ApplicationStats:
        """Return each variant's request counts on all nodes, and how often its outputs differed.

        Only canaries and shadows are compared. Raises NotFound.

        >>> (await cluster.application_stats("reader")).variants
        """
        found = await self.application(application) if isinstance(application, str) else application
        return await self._call(APPLICATION_STATS, ByApplication(found.name, found.trial))

    async def remove_application(self, name: str, *, told: Callable[[str], None] | None = None) -> None:
        """Remove an application, with its accuracy. Its models stay deployed.

        `told` gets a warning about schedules that use it, which is logged by default. Raises
        NotFound.

        >>> await cluster.remove_application("reader")
        """
        schedules = (await self._call(SCHEDULES, Empty())).schedules
        models = {info.model for info in (await self._call(MODELS, ListModels())).models} if schedules else ()
        scheduled = [info.name for info in schedules if application_named(info.dataset.model, models, [name]) == name]
        await self._change_routes(REMOVE_APPLICATION, DeleteApplication(name, new_request()))
        if scheduled:
            (told or log.warning)(
                f"the schedule{'s' * (len(scheduled) > 1)} {some_of(scheduled)} will now fail: see `idunno schedule ls`"
            )


async def list_applications(client: Base, request: ListApplications) -> list[Application]:
    found: list[Application] = []
    while True:
        response = await client._call(APPLICATIONS, replace(request, skip=len(found)))
        found += response.applications
        if not response.more or not response.applications:
            return found


async def applications_calling(client: Base, model: str) -> list[Application]:
    """The applications that name the model."""
    found = await list_applications(client, ListApplications(model=model))
    return [one for one in found if not one.trial and any(used.model == model for used in one.variants())]
