# Client methods about applications and trials
# (docs/applications.md).
from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from idunno.base.errors import InvalidArgument, NotFound
from idunno.client.connection.base import DEPLOY_S, new_request
from idunno.client.serving.models import Models
from idunno.client.serving.stage_notation import read_stage
from idunno.scheduler.api.applications import (
    APPLICATION_FIGURES,
    APPLICATIONS,
    CONFIGURE,
    PROMOTE,
    REMOVE_APPLICATION,
    SET_APPLICATION,
    STORED_MODEL,
    Application,
    ApplicationStats,
    ByApplication,
    ByVersion,
    ConfigureModel,
    DeleteApplication,
    ListApplications,
    ModelSettings,
    PromoteVersion,
    PutApplication,
    Stage,
)
from idunno.scheduler.api.calls import ModelInfo


class Applications(Models):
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
        """Make or replace the application `name`, and tell whether anything changed.

        `predict` asks it like a model. The answer of each stage is the input of the next. A stage
        is a Stage, or a text: "digits", "digits@1=90,digits@2=10", "a,b=shadow", "a+b" (joined),
        "cat:a,else:b" (chosen by the stage before), "a/label" (a part of the answer). `default` is
        the answer after `latency_ms`, and while a model is away. Raises InvalidArgument, NotFound
        (a model or version).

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
        """The same as `set_application`, for an Application as `applications` gives them.

        With `only_new` one that exists is a Conflict. With `missing_models` it may name models that
        are not deployed yet.

        >>> reader = await cluster.application("reader")
        >>> await cluster.put_application(reader)
        """
        try:
            json.dumps(application.default, allow_nan=False)
        except (TypeError, ValueError) as error:
            raise InvalidArgument(f"the default of {application.name} is no JSON value: {error}") from None
        request = PutApplication(application, new_request(), only_new, missing_models)
        return (await self._change_routes(SET_APPLICATION, request)).changed

    async def applications(self, name: str = "") -> list[Application]:
        """List the applications and the trials of models by name, or those called `name`.

        >>> [one.name for one in await cluster.applications()]
        """
        found: list[Application] = []
        while True:
            answer = await self._ask(APPLICATIONS, ListApplications(len(found), name))
            found += answer.applications
            if not answer.more or not answer.applications:
                return found

    async def application(self, name: str) -> Application:
        """The application `name`, or else the trial of that model. Raises NotFound.

        >>> (await cluster.application("reader")).stages
        """
        found = await self.applications(name) if name else []
        if not found:
            raise NotFound(f"there is no application {name[:80]!r}, and no trial of such a model; see `idunno app ls`")
        return found[0]

    async def application_stats(self, application: str | Application) -> ApplicationStats:
        """Tell how often each variant has answered on all nodes, and how often otherwise.

        Only canaries and shadows are compared. Raises NotFound.

        >>> (await cluster.application_stats("reader")).variants
        """
        found = await self.application(application) if isinstance(application, str) else application
        return await self._ask(APPLICATION_FIGURES, ByApplication(found.name, found.trial))

    application_figures = application_stats  # the name of earlier releases

    async def remove_application(self, name: str) -> None:
        """Remove an application. Its models stay. Raises NotFound.

        >>> await cluster.remove_application("reader")
        """
        await self._change_routes(REMOVE_APPLICATION, DeleteApplication(name, new_request()))

    async def promote(self, model: str, percent: int = 100) -> ModelInfo:
        """Let the version on trial serve, or give it `percent` of the requests.

        With 0 it is a shadow. `rollback` gives it up. Raises NotFound (there is no trial), Conflict
        (it has failed).

        >>> await cluster.deploy("digits", "digits.onnx", canary=10)
        >>> await cluster.promote("digits")
        """
        deadline = self._deadline(DEPLOY_S)
        info = await self._ask(PROMOTE, PromoteVersion(model, percent, new_request()), deadline)
        return await self._deployed(info, deadline, None)

    async def model_settings(self, model: str, version: int = 0) -> ModelSettings:
        """Tell workers, batch size and weight of a version. Raises NotFound.

        Version 0 is the one that serves.

        >>> (await cluster.model_settings("digits")).workers
        """
        return (await self._ask(STORED_MODEL, ByVersion(model, version))).settings

    async def configure(self, settings: ModelSettings) -> bool:
        """Change the settings of a version without a deploy. Returns whether anything changed.

        >>> await cluster.configure(idunno.ModelSettings("digits", version=1, workers=2))
        """
        return (await self._ask(CONFIGURE, ConfigureModel(settings, new_request()))).changed
